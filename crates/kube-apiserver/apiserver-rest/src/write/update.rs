//! Updates an object: read, change, check and compare-and-swap, repeated after a conflict.

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::object::{self, has_version};
use apiserver_model::validation;
use apiserver_request::request::{Writer, conversions};
use apiserver_storage::conversion;
use apiserver_storage::gated_fields::GatedFields;
use apiserver_storage::objects::{Current, Swapped};
use bytes::Bytes;
use registry::{Changed, Context, Draft};
use serde_json::Value;

use super::abridged::AbridgedObject;
use super::deps::{Write, WriteDeps};
use super::pending::strip_to_identity;
use super::{WriteContext, managed_fields};

/// How a change is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    /// The change is checked as an update of the main resource.
    Main,
    /// The change is checked as an update of the status.
    Status,
    /// The change is not checked, because the subresource's handler has validated it.
    Trusted,
}

/// The object to update, and the rules that apply.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub kind: &'a Kind,
    pub namespace: &'a str,
    pub name: &'a str,
    pub subresource: &'a str,
    pub rules: Rules,
    /// Whether the request specifies a resourceVersion. Such a write does not wait for the lock of the object.
    pub conditional: bool,
    pub ownership: Ownership,
}

impl<'a> Target<'a> {
    /// An unconditional update of the main resource.
    pub fn new(kind: &'a Kind, namespace: &'a str, name: &'a str) -> Self {
        Self {
            kind,
            namespace,
            name,
            subresource: "",
            rules: Rules::Main,
            conditional: false,
            ownership: Ownership::Changes,
        }
    }

    /// An unconditional update of the object and the subresource that a request names.
    pub fn of(kind: &'a Kind, info: &'a RequestInfo, rules: Rules) -> Self {
        Self { subresource: &info.subresource, rules, ..Self::new(kind, &info.namespace, &info.name) }
    }

    /// A change that the handler of a subresource has checked, and that leaves `managedFields` as they are.
    pub fn trusted(kind: &'a Kind, namespace: &'a str, name: &'a str, subresource: &'a str) -> Self {
        Self { subresource, rules: Rules::Trusted, ownership: Ownership::Tracked, ..Self::new(kind, namespace, name) }
    }

    fn write(&self, writer: &'a Writer<'a>, old: &'a Current) -> Write<'a> {
        Write { kind: self.kind, writer, subresource: self.subresource, old: Some(&old.value), is_abridged: false }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// The writer becomes the manager of the fields that it changes.
    Changes,
    /// The mutation has already updated `managedFields`.
    Tracked,
}

pub(crate) type Mutation<'a> = &'a (dyn Fn(&Value) -> Result<Value, ApiError> + Send + Sync);
/// A [`Mutation`] whose result keeps the typed object from defaulting.
pub(crate) type DraftMutation<'a> = &'a (dyn Fn(&Value) -> Result<Draft, ApiError> + Send + Sync);
pub(crate) type Check<'a> = &'a (dyn Fn(&Value, &Value) -> Result<(), ApiError> + Send + Sync);

/// A subresource with rules of its own. Both take the old object, then the new one.
#[derive(Clone, Copy)]
pub(crate) struct Subresource<'a> {
    /// Returns the old object with the parts of the new one that the subresource may change.
    pub fold: fn(&Value, &Value) -> Value,
    /// Validates the result of `fold`, after mutating admission.
    pub check: Check<'a>,
}

pub(crate) fn check_name(object: &Value, name: &str) -> Result<(), ApiError> {
    match meta::name(object) {
        "" => Err(ApiError::bad_request(format!(
            "the name of the object ({name} based on URL) was undeterminable: name must be provided"
        ))),
        given if given == name => Ok(()),
        given => Err(ApiError::bad_request(format!(
            "the name of the object ({given}) does not match the name on the URL ({name})"
        ))),
    }
}

/// Updates an object. `mutate` may run several times. It and the result use the version of `target.kind`.
///
/// Only its first run is given the `abridged` object.
pub(crate) async fn update_with_draft(
    deps: &WriteDeps<'_>,
    writer: &Writer<'_>,
    target: &Target<'_>,
    abridged: Option<AbridgedObject>,
    mutate: DraftMutation<'_>,
) -> Result<Bytes, ApiError> {
    let kind = target.kind;
    let (stored, in_request_version) = match kind.validation_kind() {
        Some(stored_as) => (Target { kind: stored_as, ownership: Ownership::Tracked, ..*target }, Some(target)),
        None => (*target, None),
    };
    let updated =
        update_with_retries(deps, writer, &stored, abridged, &Change { mutate, in_request_version, part: None })
            .await?;
    conversion::convert_bytes(deps.objects.converters(), kind, &updated).await
}

/// Updates an object in its storage version. `mutate` makes the new object from the old one and may run several times.
pub async fn update(
    api: &dyn WriteContext,
    writer: &Writer<'_>,
    target: &Target<'_>,
    mutate: Mutation<'_>,
) -> Result<Bytes, ApiError> {
    let change = Change { mutate: &|old| mutate(old).map(Draft::from), in_request_version: None, part: None };
    update_with_retries(&WriteDeps::of(api, target.kind), writer, target, None, &change).await
}

/// Like [`update`], for a subresource whose rules also apply to the changes made by admission.
pub(crate) async fn update_subresource(
    api: &dyn WriteContext,
    writer: &Writer<'_>,
    target: &Target<'_>,
    part: Subresource<'_>,
    mutate: Mutation<'_>,
) -> Result<Bytes, ApiError> {
    let change = Change { mutate: &|old| mutate(old).map(Draft::from), in_request_version: None, part: Some(part) };
    update_with_retries(&WriteDeps::of(api, target.kind), writer, target, None, &change).await
}

/// A mutation. `in_request_version` is its target in the version of the request, if that is not the storage version.
struct Change<'a> {
    mutate: DraftMutation<'a>,
    in_request_version: Option<&'a Target<'a>>,
    part: Option<Subresource<'a>>,
}

impl Change<'_> {
    /// Returns the new object in its storage version.
    async fn new_stored_object(
        &self,
        deps: &WriteDeps<'_>,
        writer: &Writer<'_>,
        stored_as: &Kind,
        old: &Value,
    ) -> Result<Draft, ApiError> {
        let Some(target) = self.in_request_version else {
            return conversions::resolve(deps.objects.converters(), writer, || (self.mutate)(old)).await?;
        };
        let kind = target.kind;
        let old = conversion::served(deps.objects.converters(), kind, old.clone()).await?;
        let mut new = (self.mutate)(&old)?;
        if target.ownership == Ownership::Changes {
            let tree = new.edit(Changed::Metadata);
            managed_fields::updated(deps.objects.converters(), kind, writer, target.subresource, &old, tree).await;
        }
        let ctx = super::strategy_context(&old, writer, target.rules, target.subresource);
        // Validation needs the metadata that the server sets, but preconditions need the metadata as it was sent.
        let sent = new["metadata"].clone();
        keep_metadata(&mut new, &old);
        super::validate_draft(kind, &mut new, Some(&old), &ctx)?;
        let mut new = new.into_tree();
        new["metadata"] = sent;
        super::defaulted(stored_as, conversion::to_storage(deps.objects.converters(), kind, new).await?)
    }
}

async fn update_with_retries(
    deps: &WriteDeps<'_>,
    writer: &Writer<'_>,
    target: &Target<'_>,
    mut abridged: Option<AbridgedObject>,
    change: &Change<'_>,
) -> Result<Bytes, ApiError> {
    let Target { kind, namespace, name, .. } = *target;
    let gr = kind.row.group_resource();
    let key = deps.objects.key(namespace, name);
    let mut lock = if target.conditional { None } else { Some(deps.locks.lock_if_contended(&key).await) };
    let mut current = match &mut abridged {
        Some(abridged) => Some(abridged.take_current()),
        None => deps.objects.read_for_write(kind, namespace, name, writer.dry_run).await?,
    };
    loop {
        let Some(mut old) = current else { return Err(ApiError::not_found(gr, name)) };
        let abridged = abridged.take();
        match write_path(deps, writer, target, &mut old, abridged.as_ref(), change).await {
            Ok(Swapped::Done(bytes)) => return Ok(bytes),
            Ok(Swapped::Conflict(newer)) => {
                current = deps.objects.after_conflict(kind, namespace, name, lock.as_mut(), newer).await?;
            }
            // These errors can quote the object, so retry with the whole object instead of the abridged one.
            Err(error) if abridged.is_some() && matches!(error.code(), 400 | 422) => {
                current = abridged.as_ref().map(AbridgedObject::whole);
            }
            // The rejection may be due to a stale cache, so check it against the store.
            Err(error) if !old.live => current = deps.objects.newer(kind, namespace, name, &old, error).await?,
            Err(error) => return Err(error),
        }
    }
}

/// Runs the write path for one attempt to update an object, in order. It may consume `old.value`.
async fn write_path(
    deps: &WriteDeps<'_>,
    writer: &Writer<'_>,
    target: &Target<'_>,
    old: &mut Current,
    abridged: Option<&AbridgedObject>,
    change: &Change<'_>,
) -> Result<Swapped, ApiError> {
    let Target { kind, subresource, rules, .. } = *target;
    let is_abridged = abridged.is_some();
    let mut new = apply_change(deps, writer, target, old, change).await?;
    let version = meta::resource_version(&new).to_owned();
    // If the client is ahead of the cache, admission must not see the outdated object.
    if !old.live && version.parse().is_ok_and(|version: u64| version > old.revision) {
        return Box::pin(deps.objects.read_from_store(kind, target.namespace, target.name))
            .await
            .map(Swapped::Conflict);
    }
    let ctx = super::strategy_context(&old.value, writer, rules, subresource);
    // Mutating admission sees the object as it was sent. The strategy may drop a field because another is missing,
    // which a webhook could still supply.
    deps.admission.mutate(Write { is_abridged, ..target.write(writer, old) }, &mut new).await?;
    // A webhook can change the resourceVersion, but dropping it does not make the update unconditional.
    if !has_version(&new) && !version.is_empty() {
        meta::set_text(new.edit(Changed::Metadata), "resourceVersion", &version);
    }
    check_preconditions(kind, &new, old)?;
    prepare(deps, writer, target, old, change, &mut new, &ctx).await?;
    let allocated = match rules {
        Rules::Main => deps.allocate_for_service(target.write(writer, old), &mut new).await?,
        Rules::Status | Rules::Trusted => None,
    };
    let written = async {
        if let Err(invalid) = validate(writer, target, old, &mut new, &ctx) {
            return deps.admission.authorize_fields(target.write(writer, old), &new).and(Err(invalid));
        }
        deps.admission.validate(Write { is_abridged, ..target.write(writer, old) }, &new).await?;
        charge_quota_and_store(deps, writer, target, old, abridged, new.edit(Changed::Anything)).await
    }
    .await;
    deps.finish(allocated, &new, written.as_ref().map(|done| matches!(done, Swapped::Done(_)))).await;
    written
}

/// Applies the change to the stored object, checks its UID and updates `managedFields`.
async fn apply_change(
    deps: &WriteDeps<'_>,
    writer: &Writer<'_>,
    target: &Target<'_>,
    old: &Current,
    change: &Change<'_>,
) -> Result<Draft, ApiError> {
    let kind = target.kind;
    let mut new = change.new_stored_object(deps, writer, kind, &old.value).await?;
    check_uid(kind, &new, meta::uid(&old.value))?;
    super::owners::dedup_before_admission(&mut new, writer);
    if target.ownership == Ownership::Changes {
        let tree = new.edit(Changed::Nothing);
        managed_fields::updated(deps.objects.converters(), kind, writer, target.subresource, &old.value, tree).await;
    }
    super::set_type(kind, &mut new);
    Ok(new)
}

/// Restores the fields that this write may not change, and sets those that the server controls.
async fn prepare(
    deps: &WriteDeps<'_>,
    writer: &Writer<'_>,
    target: &Target<'_>,
    old: &Current,
    change: &Change<'_>,
    new: &mut Draft,
    ctx: &Context,
) -> Result<(), ApiError> {
    let (kind, status) = (target.kind, target.rules == Rules::Status);
    // A webhook that adds an owner reference adds it again at every update.
    super::owners::dedup_after_admission(new, writer);
    keep_metadata(new, &old.value);
    if let Some(part) = change.part {
        let new = new.edit(Changed::Anything);
        let mutated = std::mem::take(new);
        *new = (part.fold)(&old.value, &mutated);
        restore_metadata_field(meta::metadata_mut(new), &mutated["metadata"], "managedFields");
        (part.check)(&old.value, new)?;
    }
    let gated = GatedFields::extract_from(kind.features, &kind.row, &old.value);
    if gated.pointers().next().is_some() {
        let warnings = gated.copy_into_update(&old.value, new.edit(Changed::Anything));
        warnings.into_iter().for_each(|warning| writer.warn(warning));
    }
    apply_strategy(target, new, &old.value, ctx)?;
    deps.drop_gated(target.write(writer, old), new);
    // Unlike upstream, a change that the storage version cannot hold leaves `generation` unchanged.
    if target.ownership == Ownership::Tracked
        && let Some(same) = Box::pin(super::round_trip_if_spec_unchanged(&deps.objects, kind, new, &old.value)).await?
    {
        *new = same.into();
    }
    // A binding completes the requested spec, so it does not increment the generation.
    let binding = target.subresource == "binding";
    if kind.strategy.flags().has_generation && !status && !binding && super::spec_changed(kind, new, &old.value) {
        let generation = meta::generation(&old.value) + 1;
        meta::metadata_mut(new.edit(Changed::Metadata)).insert("generation".to_owned(), generation.into());
    }
    if target.rules == Rules::Main {
        deps.admission.type_check(kind, new);
    }
    Ok(())
}

fn validate(
    writer: &Writer<'_>,
    target: &Target<'_>,
    old: &Current,
    new: &mut Draft,
    ctx: &Context,
) -> Result<(), ApiError> {
    let kind = target.kind;
    if target.rules != Rules::Trusted {
        let warnings = super::validate_draft(kind, new, Some(&old.value), ctx)?;
        // A metadata-only update does not repeat the warnings about the spec.
        let same_spec = !ctx.status
            && kind.strategy.flags().has_generation
            && meta::generation(new) == meta::generation(&old.value);
        // Upstream warns about admission configuration at every update.
        let is_warned = !same_spec || kind.row.group == "admissionregistration.k8s.io";
        warnings.into_iter().filter(|_| is_warned).for_each(|warning| writer.warn(warning));
    }
    Ok(())
}

async fn charge_quota_and_store(
    deps: &WriteDeps<'_>,
    writer: &Writer<'_>,
    target: &Target<'_>,
    old: &mut Current,
    abridged: Option<&AbridgedObject>,
    new: &mut Value,
) -> Result<Swapped, ApiError> {
    let kind = target.kind;
    let charge = deps.admission.charge_quota(target.write(writer, old), new).await?;
    managed_fields::restore_times_if_unchanged(&old.value, new);
    let done = match abridged {
        Some(abridged) => store_abridged_update(deps, kind, old, abridged, new).await,
        None => store_update(deps, writer, kind, old, new).await,
    };
    if matches!(done, Ok(Swapped::Conflict(_))) {
        deps.admission.refund_quota(charge).await;
    }
    done
}

/// Restores the fields that this write may not change.
fn apply_strategy(target: &Target<'_>, new: &mut Draft, old: &Value, ctx: &Context) -> Result<(), ApiError> {
    let kind = target.kind;
    if target.rules != Rules::Trusted {
        new.prepare_update(&*kind.strategy, old, ctx).map_err(|e| validation::decode_error(&kind.row, &e))?;
    }
    keep_metadata(new, old);
    super::set_type(kind, new);
    Ok(())
}

/// Stores the update. A no-op is not written, unless the stored form is outdated. An update that removes the last
/// finalizer deletes the object.
async fn store_update(
    deps: &WriteDeps<'_>,
    writer: &Writer<'_>,
    kind: &Kind,
    old: &mut Current,
    new: &mut Value,
) -> Result<Swapped, ApiError> {
    if removes_last_finalizer(kind, old, new) {
        let done = deps.objects.delete_if_unchanged(kind, new, old.revision, writer.dry_run).await?;
        if matches!(done, Swapped::Done(_)) {
            deps.release_deleted_service(kind, new, writer.dry_run).await;
        }
        return Ok(done);
    }
    let is_same = object::is_same(new, &old.value);
    if is_same && !old.is_outdated {
        return deps.objects.finish_noop(kind, old).await;
    }
    let encoded = deps.objects.encode(kind, new).await?;
    // A storage version default that this version cannot hold is added by every read, and is never stored.
    if is_same && kind.stored_as.is_some() && deps.objects.is_stored(&encoded, old.revision).await? {
        return Ok(Swapped::Done(object::encode_served(&old.value)));
    }
    let encoded = if managed_fields::is_apply(writer) { encoded.require_managed_fields()? } else { encoded };
    strip_to_identity(new);
    old.value.take();
    deps.objects.write(kind, &encoded, old.revision.into(), writer.dry_run).await
}

/// Like [`store_update`], restoring the omitted parts. Rare cases return a conflict, to retry with the whole object.
async fn store_abridged_update(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    old: &mut Current,
    abridged: &AbridgedObject,
    new: &mut Value,
) -> Result<Swapped, ApiError> {
    let retry = || Swapped::Conflict(Some(abridged.whole()));
    if removes_last_finalizer(kind, old, new) {
        return Ok(retry());
    }
    if !old.is_outdated && object::is_same(new, &old.value) {
        return deps.objects.finish_noop(kind, &abridged.whole()).await;
    }
    let encoded = deps.objects.encode(kind, new).await?;
    let Some(encoded) = abridged.restore(encoded.json()).and_then(|json| encoded.with_json(json)) else {
        return Ok(retry());
    };
    strip_to_identity(new);
    old.value.take();
    deps.objects.write(kind, &encoded, old.revision.into(), false).await
}

fn removes_last_finalizer(kind: &Kind, old: &Current, new: &Value) -> bool {
    let namespace_kept = kind.is("", "namespaces")
        && new.pointer("/spec/finalizers").and_then(Value::as_array).is_some_and(|f| !f.is_empty());
    let grace = new["metadata"].get("deletionGracePeriodSeconds").and_then(Value::as_i64).unwrap_or(0);
    meta::is_deleting(&old.value) && meta::finalizers(new).is_empty() && grace == 0 && !namespace_kept
}

pub(crate) fn check_uid(kind: &Kind, sent: &Value, uid: &str) -> Result<(), ApiError> {
    let given = meta::uid(sent);
    if given.is_empty() || given == uid {
        return Ok(());
    }
    let why = format!("Precondition failed: UID in precondition: {given}, UID in object meta: {uid}");
    Err(ApiError::conflict(kind.row.group_resource(), meta::name(sent), &why))
}

/// The resourceVersion and uid that the client named must be the object's.
fn check_preconditions(kind: &Kind, new: &Value, old: &Current) -> Result<(), ApiError> {
    let gr = kind.row.group_resource();
    let name = meta::name(&old.value);
    check_uid(kind, new, meta::uid(&old.value))?;
    let invalid = |version: Value, why| {
        let error = Error::invalid(&Path::new("metadata").child("resourceVersion"), version, why);
        ApiError::invalid(gr.group, gr.resource, name, &ErrorList::from_iter([error]))
    };
    match meta::resource_version(new) {
        "" | "0" if kind.strategy.flags().allow_unconditional_update => Ok(()),
        "" | "0" => Err(invalid(0.into(), "must be specified for an update")),
        version => match version.parse::<u64>() {
            Ok(revision) if revision == old.revision => Ok(()),
            Ok(_) => Err(ApiError::resource_version_conflict(gr, name)),
            Err(_) => Err(invalid(version.into(), "strconv.ParseUint: parsing: invalid syntax")),
        },
    }
}

/// Restores the metadata that an update cannot change. An absent field means unchanged.
fn keep_metadata(new: &mut Draft, old: &Value) {
    const IMMUTABLE_FIELDS: [&str; 6] = [
        "resourceVersion",
        "uid",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "creationTimestamp",
        "generation",
    ];
    let (before, sent) = (&old["metadata"], &new["metadata"]);
    let is_kept = |field: &str| sent.get(field) == before.get(field).filter(|value| !value.is_null());
    if IMMUTABLE_FIELDS.into_iter().all(is_kept) && sent.get("selfLink").is_none() {
        return;
    }
    let revision = meta::resource_version(old).to_owned();
    let metadata = meta::metadata_mut(new.edit(Changed::Metadata));
    metadata.insert("resourceVersion".to_owned(), revision.into());
    for field in ["uid", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        if metadata.get(field).is_none_or(Value::is_null) || field == "deletionTimestamp" && meta::is_deleting(old) {
            restore_metadata_field(metadata, before, field);
        }
    }
    for field in ["creationTimestamp", "generation"] {
        restore_metadata_field(metadata, before, field);
    }
    metadata.remove("selfLink");
}

fn restore_metadata_field(metadata: &mut serde_json::Map<String, Value>, before: &Value, field: &str) {
    match before.get(field) {
        Some(value) if !value.is_null() => metadata.insert(field.to_owned(), value.clone()),
        _ => metadata.remove(field),
    };
}
