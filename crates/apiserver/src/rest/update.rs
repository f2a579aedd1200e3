//! PUT, and the loop that every change of an existing object goes through: read, change, check, swap, again when
//! someone was faster.

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use bytes::Bytes;
use http::StatusCode;
use registry::Context;
use serde_json::Value;

use super::options::WriteOptions;
use super::write::{self, Current, Swapped, Writer};
use super::{Call, conversions, create, decode, ownership, present, versions};
use crate::admission::dynamic::typing;
use crate::admission::{self, Operation};
use crate::authz::Attributes;
use crate::catalog::Kind;
use crate::http::reply::Reply;
use crate::object;
use crate::state::Api;

/// How a change is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    /// As an update of the main resource.
    Main,
    /// As an update of the status half.
    Status,
    /// The subresource has checked all it needs to.
    Trusted,
}

/// Which object, and as what.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub kind: &'a Kind,
    pub namespace: &'a str,
    pub name: &'a str,
    pub subresource: &'a str,
    pub rules: Rules,
    /// Of that version, or not at all.
    pub conditional: bool,
    pub owns: Owns,
}

/// Whose the changed fields are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owns {
    /// The writer's.
    Changes,
    /// As the mutation has it.
    Settled,
}

/// Whether an object that a client sent names the version that it is made from.
pub fn names_version(object: &Value) -> bool {
    !matches!(meta::resource_version(object), "" | "0")
}

pub type Mutation<'a> = &'a (dyn Fn(&Value) -> Result<Value, ApiError> + Send + Sync);
pub type Check<'a> = &'a (dyn Fn(&Value, &Value) -> Result<(), ApiError> + Send + Sync);

/// A subresource with rules of its own. Both take the old object, then the new one.
#[derive(Clone, Copy)]
pub struct Part<'a> {
    /// The old object with what the subresource may change of the new one.
    pub fold: fn(&Value, &Value) -> Value,
    /// Of what was folded, once admission has changed it.
    pub check: Check<'a>,
}

/// The object after the change, as it is served.
pub struct Updated {
    pub bytes: Bytes,
    pub deleted: bool,
}

pub async fn replace(call: &Call<'_>, status: bool) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = call;
    let info = &request.info;
    let options = WriteOptions::parse(&request.query, "UpdateOptions")?;
    let mut object = decode::object(request, kind.form(), options.field_validation).await?;
    check_name(&object, &info.name)?;
    write::settle_namespace(kind, &mut object, &info.namespace)?;
    kind.strategy.default(&mut object).map_err(|e| decode::misfit(&kind.row, &e))?;
    let writer = Writer::of(request, options.dry_run);
    let target = Target {
        kind,
        namespace: &info.namespace,
        name: &info.name,
        subresource: &info.subresource,
        rules: if status { Rules::Status } else { Rules::Main },
        conditional: names_version(&object),
        owns: Owns::Changes,
    };
    let mut may_make = !status && kind.strategy.allow_create_on_update();
    loop {
        match update_served(api, &writer, &target, &|_| Ok(object.clone())).await {
            Err(error) if error.code() == 404 && may_make => {}
            updated => return present::object(call, StatusCode::OK, updated?.bytes),
        }
        match Box::pin(make(call, &writer, object.clone())).await {
            // Somebody was faster, so there is something to replace now.
            Err(error) if error.reason() == "AlreadyExists" => may_make = false,
            made => return made,
        }
    }
}

/// A PUT of what is not there.
async fn make(call: &Call<'_>, writer: &Writer<'_>, mut object: Value) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = call;
    // A copy of what was deleted meanwhile does not bring it back.
    check_uid(kind, &object, "")?;
    // Whoever may only change must not make.
    let asked = Attributes { verb: "create".to_owned(), ..Attributes::from(&request.info) };
    api.authorizer.authorize(&request.user, &asked)?;
    meta::metadata_mut(&mut object).remove("resourceVersion");
    let created = create::new_object(api, kind, writer, object).await?;
    present::object(call, StatusCode::CREATED, versions::bytes(api, kind, &created).await?)
}

pub fn check_name(object: &Value, name: &str) -> Result<(), ApiError> {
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

/// Changes an object of a kind that may be kept in another version: `mutate` and what comes back are in this one.
pub async fn update_served(
    api: &Api,
    writer: &Writer<'_>,
    target: &Target<'_>,
    mutate: Mutation<'_>,
) -> Result<Updated, ApiError> {
    let kind = target.kind;
    let updated = match kind.ruled_by() {
        Some(kept) => {
            let of_kept = Target { kind: kept, owns: Owns::Settled, ..*target };
            carry_through(api, writer, &of_kept, &Change { mutate, spoken: Some(target), part: None }).await?
        }
        None => update(api, writer, target, mutate).await?,
    };
    Ok(Updated { bytes: versions::bytes(api, kind, &updated.bytes).await?, ..updated })
}

/// Changes an object. `mutate` makes the new object from the old one and may run several times.
pub async fn update(
    api: &Api,
    writer: &Writer<'_>,
    target: &Target<'_>,
    mutate: Mutation<'_>,
) -> Result<Updated, ApiError> {
    carry_through(api, writer, target, &Change { mutate, spoken: None, part: None }).await
}

/// The same for a part, whose rules hold for what plugins and webhooks change as well.
pub async fn update_part(
    api: &Api,
    writer: &Writer<'_>,
    target: &Target<'_>,
    part: Part<'_>,
    mutate: Mutation<'_>,
) -> Result<Updated, ApiError> {
    carry_through(api, writer, target, &Change { mutate, spoken: None, part: Some(part) }).await
}

/// What is to be changed, and as what, if the client speaks another version than the one that is kept.
struct Change<'a> {
    mutate: Mutation<'a>,
    spoken: Option<&'a Target<'a>>,
    part: Option<Part<'a>>,
}

impl Change<'_> {
    /// The new object in the version that is kept.
    async fn of(&self, api: &Api, writer: &Writer<'_>, kept: &Kind, old: &Value) -> Result<Value, ApiError> {
        let Some(target) = self.spoken else { return conversions::with_all(api, writer, || (self.mutate)(old)).await? };
        let kind = target.kind;
        let old = versions::served(api, kind, old.clone()).await?;
        let mut new = (self.mutate)(&old)?;
        if target.owns == Owns::Changes {
            ownership::updated(api, kind, writer, target.subresource, &old, &mut new).await;
        }
        let ctx = write::context(&old, writer, target.rules, target.subresource);
        // What only the server sets need not have been sent; which version was is asked later.
        let mut whole = new.clone();
        keep_metadata(&mut whole, &old);
        write::validate(kind, &whole, Some(&old), &ctx)?;
        let mut new = versions::to_kept(api, kind, new).await?;
        kept.strategy.default(&mut new).map_err(|e| decode::misfit(&kept.row, &e))?;
        Ok(new)
    }
}

async fn carry_through(
    api: &Api,
    writer: &Writer<'_>,
    target: &Target<'_>,
    change: &Change<'_>,
) -> Result<Updated, ApiError> {
    let Target { kind, namespace, name, .. } = *target;
    let gr = kind.row.group_resource();
    let key = write::store_key(api, kind, namespace, name);
    let mut turn = if target.conditional { None } else { Some(api.turns.begin(&key).await) };
    let mut current = write::first(api, kind, namespace, name, writer.dry_run).await?;
    loop {
        let Some(old) = current else { return Err(ApiError::not_found(gr, name)) };
        match attempt(api, writer, target, &old, change).await {
            Ok(Swapped::Done(bytes)) => {
                let deleted = false;
                return Ok(Updated { bytes, deleted });
            }
            Ok(Swapped::Clash(newer)) => {
                current = write::after_clash(api, kind, namespace, name, turn.as_mut(), newer).await?;
            }
            // The refusal may be due to an old view; the store has the last word.
            Err(error) if !old.live => current = write::newer(api, kind, namespace, name, &old, error).await?,
            Err(error) => return Err(error),
        }
    }
}

async fn attempt(
    api: &Api,
    writer: &Writer<'_>,
    target: &Target<'_>,
    old: &Current,
    change: &Change<'_>,
) -> Result<Swapped, ApiError> {
    let kind = target.kind;
    let mut new = change.of(api, writer, kind, &old.value).await?;
    check_preconditions(kind, &new, old)?;
    api::objectmeta::drop_repeated_owners(&mut new).into_iter().for_each(|warning| writer.warn(warning));
    if target.owns == Owns::Changes {
        ownership::updated(api, kind, writer, target.subresource, &old.value, &mut new).await;
    }
    let status = target.rules == Rules::Status;
    let ctx = write::context(&old.value, writer, target.rules, target.subresource);
    meta::set_type(&mut new, &kind.row);
    // Mutation sees what was sent: the kind's rules may drop a field for the lack of another that a webhook supplies.
    let operation = Operation::Update;
    admission::mutate(api, kind, writer, operation, target.subresource, Some(&old.value), &mut new).await?;
    // A webhook that adds an owner adds it at every update.
    api::objectmeta::drop_repeated_owners(&mut new).into_iter().for_each(|warning| writer.warn(warning));
    // A webhook may have made the write depend on another version.
    if names_version(&new) {
        check_preconditions(kind, &new, old)?;
    }
    keep_metadata(&mut new, &old.value);
    if let Some(part) = change.part {
        let mutated = std::mem::take(&mut new);
        new = (part.fold)(&old.value, &mutated);
        keep(meta::metadata_mut(&mut new), &mutated["metadata"], "managedFields");
        (part.check)(&old.value, &new)?;
    }
    prepare(target, &mut new, &old.value, &ctx)?;
    write::drop_gated(api, kind, &mut new, Some(&old.value));
    if target.owns == Owns::Settled
        && let Some(same) = Box::pin(write::if_in_vain(api, kind, &new, &old.value)).await?
    {
        new = same;
    }
    // A binding completes the spec that was asked for; it is not another one.
    let binding = target.subresource == "binding";
    if kind.strategy.has_generation() && !status && !binding && write::spec_changed(kind, &new, &old.value) {
        let generation = meta::generation(&old.value) + 1;
        meta::metadata_mut(&mut new).insert("generation".to_owned(), generation.into());
    }
    let main = target.rules == Rules::Main;
    if !main {
        return check_and_finish(api, writer, target, old, &mut new, &ctx).await;
    }
    typing::settle(&api.catalog(), kind, &mut new);
    let allocated = api.services.allocate(api, kind, Some(&old.value), &mut new, writer.dry_run).await?;
    let done = check_and_finish(api, writer, target, old, &mut new, &ctx).await;
    allocated.settle(api, &new, done.as_ref().map(|done| matches!(done, Swapped::Done(_)))).await;
    done
}

/// Takes back what this write may not change.
fn prepare(target: &Target<'_>, new: &mut Value, old: &Value, ctx: &Context) -> Result<(), ApiError> {
    let kind = target.kind;
    if target.rules != Rules::Trusted {
        kind.strategy.prepare_update(new, old, ctx).map_err(|e| decode::misfit(&kind.row, &e))?;
    }
    keep_metadata(new, old);
    meta::set_type(new, &kind.row);
    Ok(())
}

async fn check_and_finish(
    api: &Api,
    writer: &Writer<'_>,
    target: &Target<'_>,
    old: &Current,
    new: &mut Value,
    ctx: &Context,
) -> Result<Swapped, ApiError> {
    let kind = target.kind;
    if target.rules != Rules::Trusted {
        let warnings = write::validate(kind, new, Some(&old.value), ctx)?;
        // Who only labels an object is not told again what is amiss in its spec.
        let same_spec =
            !ctx.status && kind.strategy.has_generation() && meta::generation(new) == meta::generation(&old.value);
        warnings.into_iter().filter(|_| !same_spec).for_each(|warning| writer.warn(warning));
    }
    admission::validate(api, kind, writer, Operation::Update, target.subresource, Some(&old.value), new).await?;
    let charge =
        admission::charge(api, kind, writer, Operation::Update, target.subresource, Some(&old.value), new).await?;
    ownership::settle_times(&old.value, new);
    let done = finish(api, writer, kind, old, new).await;
    if matches!(done, Ok(Swapped::Clash(_))) {
        charge.give_back(api).await;
    }
    done
}

/// Writes the change; one that changes nothing is not written, unless the object would be stored otherwise today, and one
/// that takes the last finalizer deletes.
async fn finish(api: &Api, writer: &Writer<'_>, kind: &Kind, old: &Current, new: &Value) -> Result<Swapped, ApiError> {
    if is_finally_deleted(kind, old, new) {
        let done = write::swap_away(api, kind, new, old.revision, writer.dry_run).await?;
        if matches!(done, Swapped::Done(_)) {
            api.services.release(api, kind, new, writer.dry_run).await;
        }
        return Ok(done);
    }
    if !old.renewed && object::is_same(new, &old.value) {
        return write::leave(api, kind, old).await;
    }
    write::swap(api, kind, new, old.revision.into(), writer.dry_run).await
}

fn is_finally_deleted(kind: &Kind, old: &Current, new: &Value) -> bool {
    let namespace_kept = kind.is("", "namespaces")
        && new.pointer("/spec/finalizers").and_then(Value::as_array).is_some_and(|f| !f.is_empty());
    let grace = new["metadata"].get("deletionGracePeriodSeconds").and_then(Value::as_i64).unwrap_or(0);
    meta::is_deleting(&old.value) && meta::finalizers(new).is_empty() && grace == 0 && !namespace_kept
}

pub fn check_uid(kind: &Kind, sent: &Value, uid: &str) -> Result<(), ApiError> {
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
    match meta::resource_version(new) {
        "" | "0" if kind.strategy.allow_unconditional_update() => Ok(()),
        "" | "0" => {
            let path = Path::new("metadata").child("resourceVersion");
            let error = Error::invalid(&path, 0, "must be specified for an update");
            Err(ApiError::invalid(gr.group, gr.resource, name, &ErrorList::from_iter([error])))
        }
        version => match version.parse::<u64>() {
            Ok(revision) if revision == old.revision => Ok(()),
            Ok(_) => Err(ApiError::stale(gr, name)),
            Err(_) => {
                let path = Path::new("metadata").child("resourceVersion");
                let error = Error::invalid(&path, version, "strconv.ParseUint: parsing: invalid syntax");
                Err(ApiError::invalid(gr.group, gr.resource, name, &ErrorList::from_iter([error])))
            }
        },
    }
}

/// What an update cannot change, whatever the client sent; absent means unchanged.
fn keep_metadata(new: &mut Value, old: &Value) {
    let revision = meta::resource_version(old).to_owned();
    let before = old.get("metadata").unwrap_or(&Value::Null);
    let metadata = meta::metadata_mut(new);
    metadata.insert("resourceVersion".to_owned(), revision.into());
    for field in ["uid", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        if metadata.get(field).is_none_or(Value::is_null) || field == "deletionTimestamp" && meta::is_deleting(old) {
            keep(metadata, before, field);
        }
    }
    for field in ["creationTimestamp", "generation"] {
        keep(metadata, before, field);
    }
    metadata.remove("selfLink");
}

fn keep(metadata: &mut serde_json::Map<String, Value>, before: &Value, field: &str) {
    match before.get(field) {
        Some(value) if !value.is_null() => metadata.insert(field.to_owned(), value.clone()),
        _ => metadata.remove(field),
    };
}
