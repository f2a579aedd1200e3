//! PATCH: JSON patch, merge patch, strategic merge patch and server-side apply, each applied to the current object.

use api::field::{Error, Path};
use api::table::Sub;
use api::{ApiError, ErrorList, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::http::query::Query;
use apiserver_model::http::reply::Reply;
use apiserver_model::http::{body, yaml};
use apiserver_model::object_schema::ObjectSchema;
use apiserver_model::options::WriteOptions;
use apiserver_model::patch_operations::{self, PatchError, apply_patch};
use apiserver_model::{object, validation};
use apiserver_request::request::{Request, Writer};
use apiserver_storage::conversion;
use bytes::Bytes;
use http::StatusCode;
use registry::{Changed, Draft};
use schema::{DecodeError, FieldValidation};
use serde_json::Value;

use super::{patch_errors, patch_fields};
use crate::call::Call;
use crate::response;
use crate::write::abridged::AbridgedObject;
use crate::write::deps::WriteDeps;
use crate::write::managed_fields::APPLY;
use crate::write::update::{self, DraftMutation, Ownership, Rules, Target};
use crate::write::{crd, create, defaulted, managed_fields};

const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
/// How often an apply is tried. It creates a missing object, which fails if another client creates it first.
const MAX_APPLY_ATTEMPTS: usize = 5;
/// Upstream's bound on the operations of one JSON patch.
const MAX_OPERATIONS: usize = 10_000;

enum Content {
    Json(json_patch::Patch),
    Merge(Value),
    Strategic(Value),
    /// A server-side apply configuration.
    Apply(Value),
}

pub struct Patch {
    content: Content,
    /// Unknown and duplicate fields in the patch itself.
    field_problems: Vec<String>,
}

impl Patch {
    pub fn parse(media_type: &str, bytes: &Bytes) -> Result<Self, ApiError> {
        let mut field_problems = Vec::new();
        let mut content = match media_type {
            JSON_PATCH => Content::Json(parse_json_patch(bytes)?),
            MERGE_PATCH => {
                let mut patch = parse_object(bytes)?;
                drop_nulls(&mut patch, false);
                Content::Merge(patch)
            }
            STRATEGIC if bytes.trim_ascii() == b"null" => Content::Strategic(Value::Null),
            STRATEGIC => Content::Strategic(parse_object(bytes)?),
            APPLY => Content::Apply(parse_apply_configuration(bytes, &mut field_problems)?),
            _ => {
                return Err(ApiError::new(415, "UnsupportedMediaType", "415: Unsupported Media Type").without_details());
            }
        };
        match content {
            Content::Json(_) => field_problems = patch_fields::of_json_patch(bytes),
            Content::Merge(_) | Content::Strategic(_) => field_problems = schema::duplicate_fields(bytes),
            Content::Apply(_) => {}
        }
        // Upstream decodes strategic and apply patches without a schema, which turns 2.0 into 2.
        if let Content::Strategic(value) | Content::Apply(value) = &mut content {
            meta::normalize_whole_floats(value);
        }
        Ok(Self { content, field_problems })
    }

    pub fn apply_configuration(&self) -> Option<&Value> {
        match &self.content {
            Content::Apply(config) => Some(config),
            _ => None,
        }
    }

    /// An apply updates `managedFields` itself.
    pub fn ownership(&self) -> Ownership {
        if self.apply_configuration().is_some() { Ownership::Tracked } else { Ownership::Changes }
    }

    pub fn options(&self, query: &Query) -> Result<WriteOptions, ApiError> {
        if self.apply_configuration().is_some() { WriteOptions::of_apply(query) } else { WriteOptions::of_patch(query) }
    }

    fn apply(&self, request: &Request, schema: ObjectSchema<'_>, old: &Value) -> Result<Value, ApiError> {
        let mut new = match &self.content {
            Content::Strategic(_) => Value::Null,
            Content::Merge(patch) if patch["metadata"].get("managedFields").is_none() => {
                object::without_managed_fields(old)
            }
            _ => old.clone(),
        };
        match &self.content {
            Content::Json(patch) => apply_patch(&mut new, patch).map_err(|error| match error {
                PatchError::Test(_) | PatchError::Path(_) => patch_errors::rejected(),
                PatchError::Copies | PatchError::Depth | PatchError::Shifts => ApiError::too_large(error.to_string()),
            })?,
            Content::Merge(patch) => json_patch::merge(&mut new, patch),
            Content::Strategic(patch) => new = strategic(request, schema, old, patch)?,
            Content::Apply(_) => return Err(ApiError::unsupported_media_type(&[JSON_PATCH, MERGE_PATCH, STRATEGIC])),
        }
        if !new.is_object() {
            return Err(ApiError::bad_request(format!("the result of the patch is not a {} object", schema.row.kind)));
        }
        Ok(new)
    }

    /// Applies the patch, and checks the result like an object that a client has sent.
    pub(crate) fn apply_and_validate(
        &self,
        request: &Request,
        schema: ObjectSchema<'_>,
        old: &Value,
        validation: FieldValidation,
    ) -> Result<Value, ApiError> {
        let mut new = self.apply(request, schema, old)?;
        // Omit unchanged `managedFields` to avoid decoding them again. Omitted ones are kept.
        if let Some(Value::Object(metadata)) = new.get_mut("metadata")
            && metadata.get("managedFields") == old["metadata"].get("managedFields")
        {
            metadata.remove("managedFields");
        }
        let is_strategic = matches!(self.content, Content::Strategic(_));
        // The error lists the unknown fields of the result after the problems of the patch.
        let is_refused = validation == FieldValidation::Strict && !self.field_problems.is_empty();
        match schema.decode_value(&new, if is_refused { FieldValidation::Warn } else { validation }) {
            Ok((_, unknown)) if is_refused => {
                let problems = [&self.field_problems[..], &unknown].concat().join(", ");
                Err(self.invalid_result(&new, &format!("strict decoding error: {problems}")))
            }
            Ok((mut object, warnings)) => {
                // Decoding drops empty lists, but `managedFields: []` must stay because it clears the managers.
                if new["metadata"]["managedFields"].as_array().is_some_and(Vec::is_empty) {
                    object["metadata"]["managedFields"] = Value::Array(Vec::new());
                }
                let field_problems =
                    self.field_problems.iter().filter(|_| validation == FieldValidation::Warn).cloned();
                field_problems.chain(warnings).for_each(|w| request.warn(w));
                Ok(object)
            }
            Err(error @ DecodeError::Unfit { .. }) if !is_strategic || new["kind"] == *schema.row.kind => {
                Err(self.invalid_result(&new, &error.cause()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether the patch has only status and metadata, like those of kubelets and those of labels or
    /// finalizers.
    fn keeps_spec(&self) -> bool {
        let (Content::Merge(patch) | Content::Strategic(patch)) = &self.content else { return false };
        patch.as_object().is_some_and(|parts| parts.keys().all(|part| part == "status" || part == "metadata"))
    }

    /// Returns whether this patch, other than an apply, names only the given top-level field.
    fn has_only_field(&self, field: &str) -> bool {
        match &self.content {
            Content::Json(patch) => {
                !patch.is_empty() && patch.iter().all(|step| step.path().as_str().split('/').nth(1) == Some(field))
            }
            Content::Merge(patch) | Content::Strategic(patch) => {
                patch.as_object().is_some_and(|fields| fields.len() == 1 && fields.contains_key(field))
            }
            Content::Apply(_) => false,
        }
    }

    /// Returns whether the patch specifies a resourceVersion.
    pub(crate) fn has_version(&self) -> bool {
        match &self.content {
            Content::Json(patch) => {
                patch.iter().any(|operation| operation.path().as_str() == "/metadata/resourceVersion")
            }
            Content::Merge(patch) | Content::Strategic(patch) | Content::Apply(patch) => object::has_version(patch),
        }
    }

    fn invalid_result(&self, new: &Value, why: &str) -> ApiError {
        match &self.content {
            Content::Strategic(patch) => {
                patch_errors::invalid(&patch_errors::go_text(patch), &patch_errors::converter_message(why))
            }
            Content::Json(_) | Content::Merge(_) | Content::Apply(_) => patch_errors::invalid(&new.to_string(), why),
        }
    }
}

/// Parses an apply configuration in YAML or JSON.
fn parse_apply_configuration(bytes: &[u8], field_problems: &mut Vec<String>) -> Result<Value, ApiError> {
    let value = match serde_json::from_slice(bytes) {
        Ok(value) => {
            field_problems.extend(patch_fields::of_json_configuration(bytes));
            value
        }
        Err(_) => {
            let (value, repeated) =
                yaml::read(bytes).map_err(|why| ApiError::bad_request(format!("error decoding YAML: {why}")))?;
            field_problems.extend(repeated);
            value
        }
    };
    match value {
        Value::Object(_) => Ok(value),
        _ => {
            let why = "error decoding YAML: json: cannot unmarshal into Go value of type map[string]interface {}";
            Err(ApiError::bad_request(why))
        }
    }
}

fn parse_object(bytes: &[u8]) -> Result<Value, ApiError> {
    let map = serde_json::from_slice(bytes).ok().filter(Value::is_object);
    map.ok_or_else(|| {
        ApiError::bad_request(format!("error decoding patch: {}", malformed(bytes, "map[string]interface {}")))
    })
}

/// Returns the message of Go's decoder for a patch that is invalid JSON or has the wrong type.
fn malformed(bytes: &[u8], wanted: &str) -> ApiError {
    let found = match serde_json::from_slice(bytes) {
        Ok(Value::Array(_)) => "array",
        Ok(Value::Object(_)) => "object",
        Ok(Value::String(_)) => "string",
        Ok(Value::Bool(_)) => "bool",
        _ => "number",
    };
    let unfit = || format!("json: cannot unmarshal {found} into Go value of type {wanted}");
    ApiError::bad_request(schema::syntax_error(bytes).unwrap_or_else(unfit))
}

fn parse_json_patch(bytes: &[u8]) -> Result<json_patch::Patch, ApiError> {
    let list: Value = serde_json::from_slice(bytes).map_err(|_| malformed(bytes, "jsonpatch.Patch"))?;
    let count =
        if list.is_null() { 0 } else { list.as_array().ok_or_else(|| malformed(bytes, "jsonpatch.Patch"))?.len() };
    if count > MAX_OPERATIONS {
        return Err(ApiError::too_large(format!(
            "The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {count}"
        )));
    }
    // An unknown operation gets the same error as one that cannot be applied.
    patch_operations::decode_patch(list).map_err(|_| patch_errors::rejected())
}

/// Drops null members from list items. RFC 7386 takes a list as it is, but upstream treats these nulls as absent, and
/// Helm charts rely on that.
fn drop_nulls(patch: &mut Value, in_list: bool) {
    match patch {
        Value::Array(items) => items.iter_mut().for_each(|item| drop_nulls(item, true)),
        Value::Object(members) => {
            members.retain(|_, member| !(in_list && member.is_null()));
            members.values_mut().for_each(|member| drop_nulls(member, in_list));
        }
        _ => {}
    }
}

fn is_client_side_apply(request: &Request) -> bool {
    request.query.get("fieldManager") == Some("kubectl-client-side-apply")
}

fn strategic(request: &Request, schema: ObjectSchema<'_>, old: &Value, patch: &Value) -> Result<Value, ApiError> {
    let node = schema.typed().ok_or_else(|| ApiError::unsupported_media_type(&[JSON_PATCH, MERGE_PATCH, APPLY]))?;
    let (mut new, warnings) = schema::strategic_merge(old, patch, node, is_client_side_apply(request))?;
    warnings.into_iter().for_each(|warning| request.warn(warning));
    // A patch that was made from an old manifest may name another version.
    schema.row.set_type(&mut new);
    Ok(new)
}

pub async fn patch(call: &Call<'_>, status: bool) -> Result<Reply, ApiError> {
    let (code, object) = patch_object(&WriteDeps::of(call.api, call.kind), call.kind, call.request, status).await?;
    response::object_reply(call, code, object)
}

/// Patches an object or its status. An apply creates an object that does not exist.
pub(super) async fn patch_object(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    request: &Request,
    status: bool,
) -> Result<(StatusCode, Bytes), ApiError> {
    let patch = read_patch(request).await?;
    let options = patch.options(&request.query)?;
    let info = &request.info;
    let rules = if status { Rules::Status } else { Rules::Main };
    let target =
        Target { conditional: patch.has_version(), ownership: patch.ownership(), ..Target::of(kind, info, rules) };
    let writer = Writer::of(request, options.dry_run);
    // Client-side apply gets no warning: it sends a status-only patch whenever the manifest includes a status.
    if !status
        && kind.row.has_subresource(Sub::Status)
        && patch.has_only_field("status")
        && !is_client_side_apply(request)
    {
        request.warn("status: ignored by this request; patch the status subresource (kubectl --subresource=status)");
    } else if status && patch.has_only_field("spec") {
        request.warn("spec: ignored by the status subresource; patch the main resource");
    }
    let makes = patch.apply_configuration().filter(|_| !status);
    let whole = |old: &Value| defaulted(kind, patched_object(kind, request, &patch, old, &options)?);
    let ignores_spec = status && (kind.custom.is_some() || kind.is(crd::GROUP, crd::PLURAL));
    let spares_spec = (ignores_spec || kind.strategy.flags().independent_status) && patch.keeps_spec();
    let change = |old: &Value| if spares_spec { apply_without_spec(old, status, &whole) } else { whole(old) };
    for _ in 0..MAX_APPLY_ATTEMPTS {
        let abridged = if spares_spec { AbridgedObject::of(deps, kind, &writer).await? } else { None };
        let updated = update::update_with_draft(deps, &writer, &target, abridged, &change).await;
        let Some(config) = makes.filter(|_| matches!(&updated, Err(error) if error.code() == 404)) else {
            return Ok((StatusCode::OK, updated?));
        };
        match Box::pin(create_on_apply(deps, kind, request, config, &options, &writer)).await {
            Err(error) if error.reason() == "AlreadyExists" => {}
            created => {
                let created = conversion::convert_bytes(deps.objects.converters(), kind, &created?).await?;
                return Ok((StatusCode::CREATED, created));
            }
        }
    }
    Err(ApiError::conflict(
        kind.row.group_resource(),
        &info.name,
        "the object was repeatedly created and deleted during apply; please try again",
    ))
}

/// Applies a change that does not affect the spec, which is then neither decoded nor defaulted.
fn apply_without_spec(old: &Value, status: bool, change: DraftMutation<'_>) -> Result<Draft, ApiError> {
    // A custom resource need not have a spec.
    let Some(spec) = old.get("spec") else { return change(old) };
    // On failure, repeat with the whole object, because the error may quote it.
    let Ok(mut new) = change(&object::copy_fields(old, |part| part != "spec")) else { return change(old) };
    // Only a status write can use a typed object that lacks its spec.
    new.edit(if status { Changed::Spec } else { Changed::Anything })["spec"] = spec.clone();
    // Otherwise a status could make the object too large for any later update.
    if registry::check_size(&new).is_ok() { Ok(new) } else { change(old) }
}

/// Creates the object that an apply configuration describes.
async fn create_on_apply(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    request: &Request,
    config: &Value,
    options: &WriteOptions,
    writer: &Writer<'_>,
) -> Result<Bytes, ApiError> {
    deps.admission.authorize_create(request)?;
    let mut object = server_side_apply(kind, request, config, None, options)?;
    let uid = meta::uid(&object);
    if !uid.is_empty() {
        let why = format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
        return Err(ApiError::conflict(kind.row.group_resource(), &request.info.name, &why));
    }
    update::check_name(&object, &request.info.name)?;
    validation::ensure_namespace(kind, &mut object, &request.info.namespace)?;
    let mut new = defaulted(kind, object)?;
    kind.row.set_type(new.edit(Changed::Nothing));
    meta::metadata_mut(new.edit(Changed::Metadata)).remove("resourceVersion");
    create::create_prepared(deps, kind, writer, new).await
}

pub async fn read(call: &Call<'_>) -> Result<Patch, ApiError> {
    // This also holds for the Scale of a custom resource, although that is a built-in kind.
    if call.kind.custom.is_some() && body::media_type(&call.request.headers) == STRATEGIC {
        return Err(ApiError::unsupported_media_type(&[JSON_PATCH, MERGE_PATCH, APPLY]));
    }
    read_patch(call.request).await
}

async fn read_patch(request: &Request) -> Result<Patch, ApiError> {
    let media_type = body::media_type(&request.headers);
    let bytes = request.read_body().await?;
    let is_yaml = media_type == APPLY && !bytes.starts_with(b"{\"");
    let patch = Patch::parse(media_type, &if is_yaml { bytes } else { body::replace_invalid_utf8(bytes) })?;
    if patch.apply_configuration().is_some() && !patch.field_problems.is_empty() {
        let words =
            format!("error strict decoding YAML: error converting YAML to JSON: {}", patch.field_problems.join(", "));
        match WriteOptions::of_apply(&request.query)?.field_validation {
            FieldValidation::Strict => return Err(ApiError::bad_request(words)),
            FieldValidation::Warn => {
                patch.field_problems.iter().flat_map(|keys| yaml::warnings(keys)).for_each(|key| request.warn(key))
            }
            FieldValidation::Ignore => {}
        }
    }
    Ok(patch)
}

/// Returns the patched object, after checking that its identity is unchanged.
pub fn patched_object(
    kind: &Kind,
    request: &Request,
    patch: &Patch,
    old: &Value,
    options: &WriteOptions,
) -> Result<Value, ApiError> {
    let released = match &patch.content {
        _ if !kind.is("apiregistration.k8s.io", "apiservices") || !request.info.subresource.is_empty() => None,
        Content::Apply(manifest) => super::built_in_metrics::without_built_in_settings(old, manifest),
        // A client-side apply omits an unchanged caBundle, so it is dropped only where it would be invalid.
        Content::Merge(diff) | Content::Strategic(diff) if diff["spec"]["insecureSkipTLSVerify"] == true => {
            super::built_in_metrics::without_built_in_settings(old, diff)
        }
        _ => None,
    };
    let options = &WriteOptions { force: options.force || released.is_some(), ..*options };
    let old = released.as_ref().unwrap_or(old);
    let mut new = match patch.apply_configuration() {
        Some(config) => server_side_apply(kind, request, config, Some(old), options)?,
        None => patch.apply_and_validate(request, kind.object_schema(), old, options.field_validation)?,
    };
    update::check_name(&new, meta::name(old))?;
    if !kind.row.namespaced() || meta::namespace(&new).is_empty() {
        meta::set_text(&mut new, "namespace", meta::namespace(old));
    }
    if meta::namespace(&new) != meta::namespace(old) {
        return Err(ApiError::bad_request(format!(
            "the namespace of the object ({}) does not match the namespace on the request ({})",
            meta::namespace(&new),
            meta::namespace(old)
        )));
    }
    // In a patch, the UID is an immutable field rather than a precondition. A stale resourceVersion is reported first.
    let (uid, is_current) = (meta::uid(&new), meta::resource_version(&new) == meta::resource_version(old));
    if is_current && !uid.is_empty() && uid != meta::uid(old) {
        let error = Error::invalid(&Path::new("metadata.uid"), uid, "field is immutable");
        validation::require_valid(kind, old, &ErrorList::from_iter([error]))?;
    }
    Ok(new)
}

fn server_side_apply(
    kind: &Kind,
    request: &Request,
    config: &Value,
    live: Option<&Value>,
    options: &WriteOptions,
) -> Result<Value, ApiError> {
    let writer = Writer::of(request, options.dry_run);
    let mut object = managed_fields::applied(kind, &writer, &request.info.subresource, live, config, options.force)?;
    // The server wrote `managedFields` itself, so they need no decoding.
    let owners = meta::metadata_mut(&mut object).remove_entry("managedFields");
    let mut decoded = kind.object_schema().decode_applied(&object)?;
    meta::metadata_mut(&mut decoded).extend(owners);
    Ok(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(media_type: &str, body: &'static str, expected: Result<(), u16>) {
        let got = Patch::parse(media_type, &Bytes::from_static(body.as_bytes()));
        assert_eq!(got.map(drop).map_err(|e| e.code()), expected, "{media_type} {body}");
    }

    #[test]
    fn versions_named() {
        let check = |media_type: &str, body: &'static str, expected: bool| {
            let patch = Patch::parse(media_type, &Bytes::from_static(body.as_bytes())).expect("a patch");
            assert_eq!(patch.has_version(), expected, "{body}");
        };
        check(MERGE_PATCH, r#"{"metadata":{"resourceVersion":"7"}}"#, true);
        check(MERGE_PATCH, r#"{"metadata":{"labels":{"a":"b"}}}"#, false);
        check(STRATEGIC, r#"{"metadata":{"resourceVersion":"0"}}"#, false);
        check(JSON_PATCH, r#"[{"op":"test","path":"/metadata/resourceVersion","value":"7"}]"#, true);
        check(JSON_PATCH, r#"[{"op":"add","path":"/data/a","value":"7"}]"#, false);
    }

    #[test]
    fn kinds_of_patches() {
        check(MERGE_PATCH, "{}", Ok(()));
        check(STRATEGIC, r#"{"spec":{}}"#, Ok(()));
        check(JSON_PATCH, r#"[{"op":"remove","path":"/a"}]"#, Ok(()));
        check(JSON_PATCH, r#"{"a":1}"#, Err(400));
        check(MERGE_PATCH, "[]", Err(400));
        check(STRATEGIC, "{", Err(400));
        check(JSON_PATCH, r#"[{"op":"bogus","path":"/a"}]"#, Err(422));
        check(APPLY, "apiVersion: v1\nkind: Pod\n", Ok(()));
        check(APPLY, r#"{"kind":"Pod"}"#, Ok(()));
        check(APPLY, "[a]", Err(400));
        check(APPLY, "a: [", Err(400));
        check("application/apply-patch+cbor", "", Err(415));
        check("application/json", "{}", Err(415));
    }

    #[test]
    fn patches_that_may_touch_the_spec_are_detected() {
        for (media_type, body, expected) in [
            (STRATEGIC, r#"{"metadata":{"uid":"a"},"status":{}}"#, true),
            (STRATEGIC, r#"{"$patch":"replace","status":{}}"#, false),
            (MERGE_PATCH, r#"{"spec":null,"status":{}}"#, false),
            (JSON_PATCH, r#"[{"op":"copy","from":"/spec/nodeName","path":"/status/message"}]"#, false),
            (APPLY, r#"{"status":{}}"#, false),
        ] {
            assert_eq!(Patch::parse(media_type, &body.into()).expect("a patch").keeps_spec(), expected, "{body}");
        }
    }
}
