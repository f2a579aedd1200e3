//! Updates `metadata.managedFields` in the write path.

use std::borrow::Cow;

use api::field::{Error, Path};
use api::table::Sub;
use api::{ApiError, ErrorList, meta};
use apiserver_admission::dynamic::{self, TransientRequest};
use apiserver_model::catalog::Kind;
use apiserver_model::http::body;
use apiserver_model::object_schema::ObjectSchema;
use apiserver_model::options::{MAX_MANAGER_LENGTH, check_manager};
use apiserver_model::scale;
use apiserver_model::webhook::WebhookTransport;
use apiserver_request::request::{Request, Writer, conversions};
use schema::apply::{self, FieldSet, ManagedFields};
use schema::{Gvk, Node};
use serde_json::{Map, Value, json};

pub(crate) const APPLY: &str = "application/apply-patch+yaml";
/// The manager of a request without a field manager or user agent.
const UNKNOWN_MANAGER: &str = "unknown";
/// The manager of the existing fields, when an object without `managedFields` is first applied to. Unlike upstream's,
/// its entry names no subresource, even if the apply is to one.
const FIRST_APPLY_MANAGER: &str = "before-first-apply";
const SERVER_MANAGER: &str = "kube-apiserver";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The size limit of all annotations of an object together.
const MAX_ANNOTATIONS_BYTES: usize = 256 << 10;
const MAX_SUBRESOURCE_LENGTH: usize = 256;

/// Returns the request's `fieldManager`, or else the first word of its user agent.
pub fn manager(request: &Request) -> Cow<'_, str> {
    if let Some(given) = request.query.non_empty("fieldManager") {
        return given.into();
    }
    user_agent_prefix(request.header("user-agent")).into()
}

/// Returns whether the write is made for a server-side apply.
pub(super) fn is_apply(writer: &Writer<'_>) -> bool {
    writer.request.is_some_and(|request| request.info.verb == "patch" && body::media_type(&request.headers) == APPLY)
}

fn user_agent_prefix(header: &str) -> String {
    let agent = header.split('/').next().unwrap_or_default();
    let mut name = String::new();
    for letter in agent.chars().filter(|c| !c.is_control()) {
        if name.len() + letter.len_utf8() > MAX_MANAGER_LENGTH {
            break;
        }
        name.push(letter);
    }
    if name.is_empty() { UNKNOWN_MANAGER.to_owned() } else { name }
}

/// Converts an object to another API version, and returns it with that version's schema.
type VersionConverter<'a> = dyn Fn(&str, &Value) -> Option<(Value, Node)> + Sync + 'a;

/// Converts without defaulting or pruning, which would look like a manager's change.
fn in_version(kind: &Kind, request: Option<&Request>, api_version: &str, object: &Value) -> Option<(Value, Node)> {
    let to = kind.in_api_version(api_version)?;
    let mut object = match object["apiVersion"].as_str().filter(|own| *own != api_version) {
        Some(_) if to.converter.is_some() => request?.conversions.get(object, &to)?,
        Some(own) if to.custom.is_none() => to.served(kind.in_api_version(own)?.to_storage(object.clone())),
        _ => object.clone(),
    };
    to.row.set_type(&mut object);
    Some((object, to.object_schema().ownership_schema()?.clone()))
}

/// The inputs of field management for one write.
struct ManagedWrite<'a> {
    manager: Cow<'a, str>,
    api_version: String,
    now: String,
    subresource: &'a str,
    reset: &'a FieldSet,
    node: &'a Node,
    convert: Box<VersionConverter<'a>>,
}

impl<'a> ManagedWrite<'a> {
    /// Returns `None` for a kind without a schema, which has no field managers.
    fn new(kind: &'a Kind, writer: &Writer<'a>, subresource: &'a str) -> Option<Self> {
        let (row, request) = (&kind.row, writer.request);
        Some(Self {
            manager: writer.request.map_or(SERVER_MANAGER.into(), manager),
            api_version: row.api_version(),
            now: meta::format_time(writer.now),
            subresource,
            reset: kind.resets.for_subresource(subresource),
            node: kind.object_schema().ownership_schema()?,
            convert: Box::new(move |version, object| in_version(kind, request, version, object)),
        })
    }

    fn request(&self) -> apply::Request<'_> {
        apply::Request {
            manager: &self.manager,
            subresource: self.subresource,
            api_version: &self.api_version,
            now: &self.now,
            reset: self.reset,
            node: self.node,
            convert: &*self.convert,
        }
    }
}

/// Makes the creator the manager of all fields of a new object.
pub fn track_create(kind: &Kind, writer: &Writer<'_>, object: &mut Value) {
    record_changed_fields(kind, writer, "", &json!({}), object);
}

/// Gives `managedFields` to an object that is admitted but not stored, if a webhook or policy may see it.
pub(crate) async fn track_transient(
    call: &TransientRequest<'_>,
    schema: ObjectSchema<'_>,
    object: &mut Value,
) -> Result<(), ApiError> {
    let Some(node) = schema.ownership_schema() else { return Ok(()) };
    if !dynamic::has_transient_rules(call, object).await? {
        return Ok(());
    }
    let writing = ManagedWrite {
        manager: manager(call.request),
        api_version: schema.row.api_version(),
        now: meta::format_time(call.request.now),
        subresource: &call.request.info.subresource,
        reset: &FieldSet::default(),
        node,
        convert: Box::new(|_, _| None),
    };
    meta::metadata_mut(object).remove("managedFields");
    apply::update(&json!({}), object, ManagedFields::default(), writing.request()).write(object);
    Ok(())
}

/// Makes the writer the manager of the fields that it changes. If a conversion webhook fails, the update succeeds, and
/// a manager in another version is compared by the paths of the written version. An apply fails instead.
pub async fn updated(
    api: &dyn WebhookTransport,
    kind: &Kind,
    writer: &Writer<'_>,
    subresource: &str,
    old: &Value,
    new: &mut Value,
) {
    if kind.converter.is_some() {
        let trial = || record_changed_fields(kind, writer, subresource, old, &mut new.clone());
        // A failure to track field managers does not fail the update.
        if let Err(error) = conversions::resolve(api, writer, trial).await {
            tracing::warn!(
                %error,
                "failed to convert custom resource for managedFields; ownership in other versions may be stale"
            );
        }
    }
    record_changed_fields(kind, writer, subresource, old, new);
}

fn record_changed_fields(kind: &Kind, writer: &Writer<'_>, subresource: &str, old: &Value, new: &mut Value) {
    let managed = sent_or_stored_managers(old, new, subresource);
    let metadata = meta::metadata_mut(new);
    metadata.remove("managedFields");
    // An object without managers gets none until its first apply. For a Scale, only the managers of the replicas count.
    let is_scale = subresource == Sub::Scale.name();
    let has_owners = managed.0.iter().any(|owner| !is_scale || scale::is_owned_by(kind, owner));
    if !has_owners && !meta::uid(old).is_empty() {
        return managed.write(new);
    }
    let Some(writing) = ManagedWrite::new(kind, writer, subresource) else { return };
    let scaled = is_scale.then(|| scale::without_zero_replicas(&kind.row, old, new)).flatten();
    apply::update(old, scaled.as_ref().unwrap_or(new), managed, writing.request()).write(new);
}

/// Validates the names of the managers, unless the stored object already has invalid ones.
pub fn validate(new: &Value, old: Option<&Value>) -> ErrorList {
    let mut errors = ErrorList::new();
    for (at, entry) in new["metadata"]["managedFields"].as_array().into_iter().flatten().enumerate() {
        let path = |field: &str| Path::new("metadata.managedFields").index(at).child(field);
        check_manager(entry["manager"].as_str().unwrap_or_default(), || path("manager"), &mut errors);
        if entry["subresource"].as_str().is_some_and(|name| name.len() > MAX_SUBRESOURCE_LENGTH) {
            errors.push(Error::too_long(&path("subresource"), MAX_SUBRESOURCE_LENGTH));
        }
    }
    if errors.is_empty() || old.is_none_or(|old| validate(old, None).is_empty()) { errors } else { ErrorList::new() }
}

/// Returns the managers that the client sent, since it may change them, or else the stored ones.
fn sent_or_stored_managers(old: &Value, new: &Value, subresource: &str) -> ManagedFields {
    let before = || ManagedFields::of(old).unwrap_or_default();
    if !subresource.is_empty() {
        return before();
    }
    let sent = new["metadata"].get("managedFields").and_then(Value::as_array);
    let is_reset = |list: &Vec<Value>| match &list[..] {
        [] => true,
        [one] => one.as_object().is_some_and(Map::is_empty),
        _ => false,
    };
    if sent.is_some_and(is_reset) {
        return ManagedFields::default();
    }
    // Missing or invalid `managedFields` from a client leave the stored ones in place.
    ManagedFields::of(new).ok().filter(|managed| !managed.0.is_empty()).map_or_else(before, ManagedFields::distinct)
}

/// Applies a configuration to `live`, which is `None` if the object does not exist yet.
pub fn applied(
    kind: &Kind,
    writer: &Writer<'_>,
    subresource: &str,
    live: Option<&Value>,
    config: &Value,
    force: bool,
) -> Result<Value, ApiError> {
    let row = &kind.row;
    let own = Gvk::new(&row.group, &row.version, &row.kind);
    let text = |field: &str| config.get(field).and_then(Value::as_str).unwrap_or_default();
    let claimed = Gvk::from_type(text("apiVersion"), text("kind"));
    if claimed != own {
        let Gvk { group, version, kind } = claimed;
        return Err(ApiError::bad_request(format!("invalid object type: {group}/{version}, Kind={kind}")));
    }
    if config["metadata"].get("managedFields").is_some_and(|list| !list.is_null()) {
        return Err(ApiError::bad_request("metadata.managedFields must be nil"));
    }
    let writing = ManagedWrite::new(kind, writer, subresource)
        .ok_or_else(|| ApiError::internal(format!("{} has no schema", row.kind)))?;
    let empty = json!({});
    let live = live.unwrap_or(&empty);
    let request = writing.request();
    let attempt = |force: bool| {
        let mut managed = ManagedFields::of(live)
            .map_err(|error| ApiError::new(500, "", format!("failed to decode managed fields: {error}")))?;
        if managed.0.is_empty() && !meta::uid(live).is_empty() {
            managed = apply::update(
                &empty,
                live,
                managed,
                apply::Request { manager: FIRST_APPLY_MANAGER, subresource: "", ..request },
            );
        }
        Ok::<_, ApiError>(apply::apply(live, config, managed, request, force))
    };
    let mut outcome = attempt(force)?;
    // A configuration applied to a Scale is not a manifest of the object.
    let migrates = &*writing.manager == "kubectl" && subresource != Sub::Scale.name();
    if let (Err(apply::ApplyError::Conflicts(conflicts)), true) = (&outcome, migrates) {
        outcome = match remaining_conflicts(live, conflicts, request) {
            Some(conflicts) if conflicts.is_empty() => attempt(true)?,
            Some(conflicts) => Err(apply::ApplyError::Conflicts(conflicts)),
            None => outcome,
        };
    }
    let name =
        format!("{}/{}; {}, Kind={}", meta::namespace(config), meta::name(config), writing.api_version, row.kind);
    let (mut object, mut managed) = outcome.map_err(|error| error.into_api_error(&name))?;
    super::rollout_strategy::drop_defaulted_parameters(
        (&row.group, &row.kind),
        (&writing.manager, config),
        &mut object,
        &mut managed,
    );
    if migrates {
        update_last_applied(&mut object, config);
    }
    meta::metadata_mut(&mut object);
    managed.write(&mut object);
    Ok(object)
}

/// Returns the conflicts that remain after ignoring fields set by client-side apply, or `None` if the object was not
/// applied that way.
fn remaining_conflicts(
    live: &Value,
    conflicts: &[apply::Conflict],
    request: apply::Request<'_>,
) -> Option<Vec<apply::Conflict>> {
    let text = meta::annotation(live, LAST_APPLIED).filter(|text| !text.is_empty())?;
    let last: Value = serde_json::from_str(text).ok()?;
    if last["apiVersion"] != request.api_version {
        return None;
    }
    let kept = apply::unchanged_fields(&last, live, request.node)?;
    Some(conflicts.iter().filter(|conflict| !kept.has(&conflict.path)).cloned().collect())
}

/// Updates an existing last-applied annotation, so that client-side apply keeps working.
fn update_last_applied(object: &mut Value, config: &Value) {
    if meta::annotation(object, LAST_APPLIED).is_none_or(str::is_empty) {
        return;
    }
    let mut config = config.clone();
    if let Some(annotations) = config.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(LAST_APPLIED);
    }
    let Some(annotations) = object["metadata"]["annotations"].as_object_mut() else { return };
    annotations.insert(LAST_APPLIED.to_owned(), format!("{}\n", protobuf::escape_like_go(&config.to_string())).into());
    let sizes = annotations.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len));
    if sizes.sum::<usize>() > MAX_ANNOTATIONS_BYTES {
        annotations.remove(LAST_APPLIED);
    }
}

/// Restores the managers' timestamps if nothing else has changed, so that the write is a no-op.
pub fn restore_times_if_unchanged(old: &Value, new: &mut Value) {
    let (before, after) = (&old["metadata"], &new["metadata"]);
    let same_owners = || match (before["managedFields"].as_array(), after["managedFields"].as_array()) {
        (Some(one), Some(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| equal_except(one, other, "time"))
        }
        _ => false,
    };
    if before["managedFields"] != after["managedFields"]
        && same_owners()
        && equal_except(before, after, "managedFields")
        && equal_except(old, new, "metadata")
    {
        new["metadata"]["managedFields"] = before["managedFields"].clone();
    }
}

/// Returns whether two objects are equal except for `member`.
fn equal_except(one: &Value, other: &Value, member: &str) -> bool {
    let (Some(one), Some(other)) = (one.as_object(), other.as_object()) else { return one == other };
    let others = |members: &Map<String, Value>| members.len() - usize::from(members.contains_key(member));
    others(one) == others(other)
        && one.iter().filter(|(name, _)| *name != member).all(|(name, value)| other.get(name) == Some(value))
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::user::User;

    use super::*;

    #[test]
    fn managers_in_other_versions_conflict_too() {
        let catalog = Catalog::builtin();
        let of = |version: &str| catalog.find("autoscaling", version, "horizontalpodautoscalers").expect("built in");
        let (user, now) = (User::loopback(), "2026-01-01T00:00:00Z".parse().expect("a time"));
        let writer = Writer { user: &user, now, dry_run: false, request: None };
        let config = |version: &str, spec: Value| {
            let mut spec = spec;
            spec["scaleTargetRef"] = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
            spec["maxReplicas"] = 3.into();
            json!({"apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler",
                "metadata": {"name": "a"}, "spec": spec})
        };
        let target = json!({"type": "Utilization", "averageUtilization": 50});
        let metrics = json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]);
        let mut live =
            applied(of("v2"), &writer, "", None, &config("v2", json!({"metrics": metrics})), false).expect("new");
        live["metadata"]["uid"] = "u".into();
        live["metadata"]["managedFields"][0]["manager"] = "other".into();
        let in_v1 = of("v1").served(live);
        let apply = |percent: i64| {
            let config = config("v1", json!({"targetCPUUtilizationPercentage": percent}));
            applied(of("v1"), &writer, "", Some(&in_v1), &config, false)
        };
        assert!(apply(50).is_ok(), "what is the same is no conflict");
        let refused = apply(70).expect_err("a conflict").to_string();
        assert!(refused.contains("other") && refused.contains(".spec.metrics"), "{refused}");

        let first = config("v1", json!({"targetCPUUtilizationPercentage": 70}));
        let live = of("v1").to_storage(applied(of("v1"), &writer, "", None, &first, false).expect("new"));
        let moved = applied(of("v2"), &writer, "", Some(&live), &config("v2", json!({})), false).expect("its own");
        assert_eq!(moved["spec"], config("v2", json!({}))["spec"], "what was applied in another version is taken back");
    }

    #[test]
    fn existing_fields_go_to_before_first_apply() {
        let catalog = Catalog::builtin();
        let kind = catalog.find("", "v1", "configmaps").expect("built in");
        let (user, now) = (User::loopback(), "2026-01-01T00:00:00Z".parse().expect("a time"));
        let writer = Writer { user: &user, now, dry_run: false, request: None };
        let object = |data: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "uid": "u"}, "data": {"a": data}});
        let (live, mut changed) = (object("1"), object("2"));
        super::record_changed_fields(kind, &writer, "", &live, &mut changed);
        assert_eq!(changed["metadata"]["managedFields"], Value::Null, "an update owns nothing there");
        let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"a": "3"}});
        let refused = applied(kind, &writer, "", Some(&live), &config, false).expect_err("a conflict");
        assert!(
            refused.status().message.as_deref().is_some_and(|words| words.contains(FIRST_APPLY_MANAGER)),
            "{refused}"
        );
        assert!(applied(kind, &writer, "", Some(&live), &config, true).is_ok());
    }

    #[test]
    fn what_was_last_applied_is_noted_as_kubectl_writes_it() {
        for (before, after) in [("", ""), ("{}", "{\"a\":\"\\u0026\"}\n")] {
            let mut object = json!({"metadata": {"annotations": {LAST_APPLIED: before}}});
            update_last_applied(&mut object, &json!({"a": "&"}));
            assert_eq!(meta::annotation(&object, LAST_APPLIED), Some(after));
        }
    }

    #[test]
    fn managers_by_their_agents() {
        let check = |header: &str, expected: &str| assert_eq!(user_agent_prefix(header), expected, "{header}");
        check("kubectl/v1.36.0 (linux/amd64) kubernetes/abc", "kubectl");
        check("kubelet", "kubelet");
        check("", UNKNOWN_MANAGER);
        check("a\tb/1", "ab");
        check(&"é".repeat(100), &"é".repeat(64));
    }

    #[test]
    fn manager_times_change_only_with_the_object() {
        let owners = |time: &str| json!({"metadata": {"managedFields": [{"manager": "a", "time": time}]}, "data": 1});
        let mut new = owners("2");
        restore_times_if_unchanged(&owners("1"), &mut new);
        assert_eq!(new, owners("1"));
        let mut changed = owners("2");
        changed["data"] = 2.into();
        let before = changed.clone();
        restore_times_if_unchanged(&owners("1"), &mut changed);
        assert_eq!(changed, before);
    }

    #[test]
    fn the_names_of_owners_are_short_and_printable() {
        for (manager, bytes, faults) in [("a".repeat(128), 256, 0), ("\t".repeat(129), 257, 3)] {
            let owner = json!({"manager": manager, "subresource": "s".repeat(bytes)});
            let object = json!({"metadata": {"managedFields": [owner]}});
            assert_eq!(validate(&object, Some(&json!({}))).len(), faults);
            assert!(validate(&object, Some(&object)).is_empty());
        }
    }
}
