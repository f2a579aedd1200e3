//! The `serviceaccounts/token` subresource, which handles TokenRequests.

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use apiserver_admission::operation::Operation;
use apiserver_admission::{chain as admission, dynamic};
use apiserver_auth::authn::service_account::{BoundObjectRef, Private};
use apiserver_model::http::reply::Reply;
use apiserver_model::object::strings;
use apiserver_model::object_schema::ObjectSchema;
use apiserver_model::options::WriteOptions;
use apiserver_request::request::Writer;
use apiserver_storage::cache::Entry;
use http::StatusCode;
use jiff::SignedDuration;
use serde_json::{Value, json};

use crate::call::Call;
use crate::decode;
use crate::write::managed_fields;

const GROUP: &str = "authentication.k8s.io";
const MIN_SECONDS: i64 = 600;
const MAX_SECONDS: i64 = 1 << 32;
const DEFAULT_SECONDS: i64 = 3600;

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let info = &request.info;
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let (group, version, name) = api::table::Sub::Token.kind(&kind.row);
    let row = api::table::Resource { group, version, kind: name, ..(*kind.row).clone() };
    let mut token = decode::object(request, ObjectSchema::builtin(&row), options.field_validation).await?;
    let given = meta::name(&token);
    if !given.is_empty() && given != info.name {
        let why = "must match the service account name if specified";
        let errors = ErrorList::from_iter([Error::invalid(&Path::new("metadata.name"), given, why)]);
        return Err(ApiError::invalid(GROUP, "TokenRequest", &info.name, &errors));
    }
    if token["spec"]["expirationSeconds"].is_null() {
        token["spec"]["expirationSeconds"] = DEFAULT_SECONDS.into();
        request.audit(|audit_context| audit_context.record_decoded_object(&token));
    }
    managed_fields::track_transient(&call.transient(), ObjectSchema::builtin(&row), &mut token).await?;
    meta::set_text(&mut token, "name", &info.name);
    let writer = Writer::of(request, options.dry_run);
    admission::admit_subresource_post(call.api, call.kind, &request.info, &writer).await?;
    let mut token = dynamic::mutate_transient(&call.transient(), Operation::Create, token, options.dry_run).await?;
    match request.latest {
        // Authorization has already read the store's revision for this request.
        Some(revision) => api.caches().wait_for_committed(revision).await?,
        None => _ = api.caches().wait_until_fresh().await?,
    }
    admission::admit_token(api, kind, &writer, info, &token)?;
    let seconds = token["spec"]["expirationSeconds"].as_i64().unwrap_or(DEFAULT_SECONDS);
    validate_expiration(seconds)?;
    let account = api
        .cached("serviceaccounts")
        .find(&kind.key(&info.namespace, &info.name))?
        .ok_or_else(|| ApiError::not_found(kind.row.group_resource(), &info.name))?;
    check_uid(&token, &account.uid)?;
    let mut audiences = strings(&token["spec"]["audiences"]);
    if audiences.is_empty() {
        audiences = api.tokens().audiences().to_vec();
    }
    token["spec"]["audiences"] = audiences.clone().into();
    meta::set_text(&mut token, "uid", &account.uid);
    meta::set_text(&mut token, "creationTimestamp", &meta::format_time(request.now));
    dynamic::validate_transient(&call.transient(), Operation::Create, &token, options.dry_run).await?;
    let private = bound_claims(call, &account, &token["spec"]["boundObjectRef"])?;
    let (signed, seconds) = issue(call, private, audiences, seconds).await?;
    let expires = request.now + SignedDuration::from_secs(seconds);
    token["spec"]["expirationSeconds"] = seconds.into();
    set_response_metadata(&mut token, &info.namespace, &info.name, &account.uid);
    meta::set_text(&mut token, "creationTimestamp", &meta::format_time(request.now));
    let shown = if options.dry_run { "" } else { signed.as_str() };
    token["status"] = json!({"token": shown, "expirationTimestamp": meta::format_time(expires)});
    Ok(Reply::json(StatusCode::CREATED, &token))
}

/// Sets the response's name and UID to those of the ServiceAccount, keeping the client's labels and annotations.
fn set_response_metadata(token: &mut Value, namespace: &str, name: &str, uid: &str) {
    let mut metadata = json!({"name": name, "namespace": namespace, "uid": uid});
    for field in ["annotations", "labels"] {
        meta::copy_field(&mut metadata, &token["metadata"], field);
    }
    token["metadata"] = metadata;
}

/// Issues the token, and returns it with the lifetime in seconds that is reported to the client.
async fn issue(
    call: &Call<'_>,
    mut private: Private,
    audiences: Vec<String>,
    asked: i64,
) -> Result<(String, i64), ApiError> {
    let Call { api, request, .. } = *call;
    let granted = api.rest_options().accounts.granted_seconds(asked);
    if granted < asked {
        request.warn(format!("requested expiration of {asked} seconds shortened to {granted} seconds"));
    }
    // Extend only tokens for this server, because other audiences may not check that the pod still exists.
    let is_bound_to_pod = private.pod.is_some() && audiences.iter().all(|one| api.tokens().audiences().contains(one));
    let extended = api.rest_options().accounts.extended_seconds(granted).filter(|_| is_bound_to_pod);
    private.warnafter = extended.map(|_| request.now.as_second() + granted);
    let signed = api.tokens().issue(private, audiences, request.now, extended.unwrap_or(granted)).await;
    let (signed, id) = signed.map_err(ApiError::internal)?;
    // The ID lets later requests with this token be found in the audit log.
    request.audit(|audit_context| {
        audit_context.annotate("authentication.kubernetes.io/issued-credential-id".into(), format!("JTI={id}"))
    });
    Ok((signed, granted))
}

/// If the request names a UID, rejects a ServiceAccount that has been recreated under the same name.
fn check_uid(token: &Value, uid: &str) -> Result<(), ApiError> {
    let given = meta::uid(token);
    if given.is_empty() || given == uid {
        return Ok(());
    }
    let why = format!("the UID in the token request ({given}) does not match the UID of the service account ({uid})");
    Err(ApiError::conflict(
        api::status::GroupResource { group: GROUP, resource: "TokenRequest" },
        meta::name(token),
        &why,
    ))
}

fn validate_expiration(seconds: i64) -> Result<(), ApiError> {
    let path = Path::new("spec").child("expirationSeconds");
    let why = match seconds {
        s if s < MIN_SECONDS => "may not specify a duration less than 10 minutes",
        s if s > MAX_SECONDS => "may not specify a duration larger than 2^32 seconds",
        _ => return Ok(()),
    };
    let errors = ErrorList::from_iter([Error::invalid(&path, seconds, why)]);
    Err(ApiError::invalid(GROUP, "TokenRequest", "", &errors))
}

/// Returns the claims that bind the token to its objects.
fn bound_claims(call: &Call<'_>, account: &Entry, reference: &Value) -> Result<Private, ApiError> {
    let Call { api, request, .. } = *call;
    let namespace = &request.info.namespace;
    let by_entry = |e: &Entry| BoundObjectRef { name: e.name().to_owned(), uid: e.uid.to_string() };
    let mut private = Private { namespace: namespace.clone(), serviceaccount: by_entry(account), ..Private::default() };
    if reference.is_null() {
        return Ok(private);
    }
    let text = |field: &str| reference[field].as_str().unwrap_or_default();
    let (kind, name, uid) = (text("kind"), text("name"), text("uid"));
    let (group, version) = text("apiVersion").split_once('/').unwrap_or(("", text("apiVersion")));
    let (path, plural, key) = match (group, kind) {
        ("", "Pod") => ("pods", "pods", format!("{namespace}/{name}")),
        ("", "Secret") => ("secrets", "secrets", format!("{namespace}/{name}")),
        ("", "Node") => ("minions", "nodes", name.to_owned()),
        _ => {
            let why = format!("cannot bind token to object of type {group}/{version}, Kind={kind}");
            return Err(ApiError::bad_request(why));
        }
    };
    let gr = api::status::GroupResource { group: "", resource: plural };
    let found = api.cached(path).get(&key).ok_or_else(|| ApiError::not_found(gr, name))?;
    if !uid.is_empty() && uid != &*found.uid {
        let why = format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        );
        return Err(ApiError::conflict(gr, name, &why));
    }
    let reference = Some(by_entry(&found));
    match kind {
        "Pod" => {
            check_pod(call, account, &found, &mut private)?;
            private.pod = reference;
        }
        "Secret" => private.secret = reference,
        _ => private.node = reference,
    }
    Ok(private)
}

/// A pod's token must be for the pod's own ServiceAccount, and a kubelet may request it only for pods on its node.
fn check_pod(call: &Call<'_>, account: &Entry, pod: &Entry, private: &mut Private) -> Result<(), ApiError> {
    let selectable = &call.api.kind("", "v1", "pods").row.selectable;
    let field = |name: &str| selectable.iter().position(|(own, _)| *own == name).map_or("", |at| &*pod.fields[at]);
    let runs_as = field("spec.serviceAccountName");
    if runs_as != account.name() {
        return Err(ApiError::bad_request(format!(
            "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
            account.name()
        )));
    }
    let node = field("spec.nodeName");
    if let Some(asking) = call.request.user.node_name().filter(|n| *n != node) {
        let why = format!("node {asking:?} can only request tokens for pods scheduled on itself");
        return Err(ApiError::forbidden(call.kind.row.group_resource(), account.name(), &why));
    }
    if !node.is_empty() {
        let uid = call.api.cached("minions").get(node).map(|n| n.uid.to_string()).unwrap_or_default();
        private.node = Some(BoundObjectRef { name: node.to_owned(), uid });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_has_the_accounts_uid_and_the_clients_labels() {
        let mut token = json!({"metadata": {"labels": {"a": "b"}, "selfLink": "x"}});
        set_response_metadata(&mut token, "n", "a", "u");
        assert_eq!(token["metadata"], json!({"name": "a", "namespace": "n", "uid": "u", "labels": {"a": "b"}}));
    }
}
