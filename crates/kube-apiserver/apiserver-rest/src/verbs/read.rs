//! GET and LIST. Both read the watch cache, and fall back to the store for revisions that are too old or too new for
//! it.

use std::sync::Arc;

use api::ApiError;
use apiserver_model::catalog::Kind;
use apiserver_model::http::accept::{Encoding, Shape};
use apiserver_model::http::query::Query;
use apiserver_model::http::reply::{JSON, Reply, YAML};
use apiserver_model::object::{self, EventType};
use apiserver_model::webhook::WebhookTransport;
use apiserver_request::request::Request;
use apiserver_storage::cache::{Cache, Entry, ResourceStore, Selection, Snapshot};
use apiserver_storage::{conversion, store};
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use base64::{DecodeError, Engine as _};
use features::Features;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::corrupt_objects::{MAX_CAUSES, list_error};
use super::{list_encoding, list_options, protobuf_list};
use crate::call::Call;
use crate::response::{self, IncludeObject};

/// How many objects are read from the store per request when a list is served at an old revision.
const STORE_PAGE: u16 = 500;
/// The most objects that are listed from the store when the cache lags.
const MAX_STORE_LIST: usize = 2000;

/// A GET or LIST request, and the storage that answers it.
#[derive(Clone, Copy)]
pub(super) struct Read<'a> {
    pub resource: &'a ResourceStore,
    pub kind: &'a Kind,
    pub request: &'a Request,
    pub features: Features,
}

pub async fn get(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    reject_export(&request.query)?;
    let features = api.catalog().features;
    let entry = find_object(&Read { resource: &api.caches().resource(kind), kind, request, features }).await?;
    let entry = entry.ok_or_else(|| ApiError::not_found(kind.row.group_resource(), &request.info.name))?;
    if let Some(node) = response::protobuf_schema(call) {
        return Ok(response::protobuf_reply(call, StatusCode::OK, &entry.served_as(kind).protobuf_message(node)));
    }
    response::object_reply(call, StatusCode::OK, conversion::convert_bytes(api, kind, &entry.body).await?)
}

/// Rejects the removed `export` parameter, whose users expect an object without cluster-specific fields.
pub(crate) fn reject_export(query: &Query) -> Result<(), ApiError> {
    if query.boolean("export") {
        return Err(ApiError::bad_request("the export parameter, deprecated since v1.14, is no longer supported"));
    }
    Ok(())
}

/// Reads one object, from the store if its cache lags or is still loading.
pub(super) async fn find_object(read: &Read<'_>) -> Result<Option<Arc<Entry>>, ApiError> {
    let Read { resource, kind, request, .. } = *read;
    let key = kind.key(&request.info.namespace, &request.info.name);
    let is_cached = match parse_resource_version(&request.query)? {
        Some(0) => resource.check_ready().is_ok(),
        Some(revision) => {
            resource.ready().await?;
            resource.feed().wait_for(revision).await?;
            true
        }
        None => {
            resource.check_ready().is_ok() && resource.feed().reach_soon(newest_revision(read).await?).await.is_ok()
        }
    };
    if is_cached {
        // Look up the cache only after waiting, because that of a custom resource may have been replaced.
        return resource.cache().ok_or_else(ApiError::no_such_path)?.find(&key);
    }
    let stored = Box::pin(resource.get(&resource.key(&request.info.namespace, &request.info.name))).await?;
    stored.map(|stored| decode_entry(kind, &key, &stored).ok_or_else(|| kind.unreadable_error(&key))).transpose()
}

async fn newest_revision(Read { resource, request, .. }: &Read<'_>) -> Result<u64, ApiError> {
    match request.latest.filter(|_| resource.is_in_main_store()) {
        Some(revision) => Ok(revision),
        None => resource.feed().latest().await,
    }
}

fn decode_entry(kind: &Kind, key: &str, stored: &store::StoredValue) -> Option<Arc<Entry>> {
    let decoded = Entry::decode(kind.storage_kind(), EventType::Added, key, &stored.value, stored.revision);
    decoded.ok().map(|(entry, _)| Arc::new(entry))
}

fn parse_resource_version(query: &Query) -> Result<Option<u64>, ApiError> {
    let Some(text) = query.non_empty("resourceVersion") else { return Ok(None) };
    let invalid = || {
        let why = format!("strconv.ParseUint: parsing {text:?}: invalid syntax");
        ApiError::bad_request(format!("invalid resource version: resourceVersion: Invalid value: {text:?}: {why}"))
    };
    text.parse().map(Some).map_err(|_| invalid())
}

/// A continue token, in upstream's format. It is opaque to clients.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Continue {
    v: String,
    /// The revision of the list. A negative one, from the token in a 410 response, means the latest.
    rv: i64,
    start: String,
}

impl Continue {
    /// In one namespace the token holds a name. Across namespaces it holds `namespace/name`.
    fn after(request: &Request, key: &str, revision: u64) -> Self {
        let within = key.split_once('/').filter(|_| !request.info.namespace.is_empty());
        let key = within.map_or(key, |(_, name)| name);
        Self {
            v: "meta.k8s.io/v1".to_owned(),
            rv: i64::try_from(revision).unwrap_or(i64::MAX),
            start: format!("{key}\0"),
        }
    }

    fn key(&self, selection: &Selection) -> String {
        let start = self.start.trim_end_matches('\0');
        if start.contains('/') { start.to_owned() } else { selection.key_prefix() + start }
    }

    fn encode(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).expect("three plain fields encode"))
    }

    fn decode(token: &str) -> Result<Self, ApiError> {
        let invalid =
            |why: String| ApiError::bad_request(format!("invalid continue token: continue key is not valid: {why}"));
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(token.trim_end_matches('=')).map_err(|error| {
            let at = match error {
                DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol { offset: at, .. } => at,
                DecodeError::InvalidLength(_) | DecodeError::InvalidPadding => token.len().saturating_sub(1),
            };
            invalid(format!("illegal base64 data at input byte {at}"))
        })?;
        let token: Self = serde_json::from_slice(&bytes).map_err(|e| invalid(e.to_string()))?;
        match token.v.as_str() {
            "meta.k8s.io/v1" if token.rv == 0 => {
                Err(invalid("incorrect encoded start resourceVersion (version meta.k8s.io/v1)".to_owned()))
            }
            "meta.k8s.io/v1" if token.start.split('/').any(|part| matches!(part, "." | "..")) => {
                Err(invalid(token.start))
            }
            "meta.k8s.io/v1" if !token.start.is_empty() => Ok(token),
            "meta.k8s.io/v1" => Err(invalid("encoded start key is empty".to_owned())),
            other => Err(invalid(format!("server does not recognize this encoded version {other:?}"))),
        }
    }
}

/// The resourceVersions that a list may be served at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VersionMatch {
    Latest,
    Any,
    NotOlderThan(u64),
    Exact(u64),
}

impl VersionMatch {
    fn parse(query: &Query, limit: usize) -> Result<Self, ApiError> {
        let version = parse_resource_version(query)?;
        let matching = query.non_empty("resourceVersionMatch");
        match (matching, version) {
            (Some("NotOlderThan"), Some(0)) | (None, Some(0)) => Ok(Self::Any),
            (Some("NotOlderThan"), Some(revision)) => Ok(Self::NotOlderThan(revision)),
            (Some(_), Some(revision)) => Ok(Self::Exact(revision)),
            // Without `resourceVersionMatch`, a list with a limit is served at exactly that revision.
            (None, Some(revision)) if limit > 0 => Ok(Self::Exact(revision)),
            (None, Some(revision)) => Ok(Self::NotOlderThan(revision)),
            (_, None) => Ok(Self::Latest),
        }
    }
}

pub async fn list(call: &Call<'_>) -> Result<Reply, ApiError> {
    reply(call, snapshot(call).await?)
}

/// Returns the objects that the query selects, in the version of the request.
pub async fn snapshot(call: &Call<'_>) -> Result<Snapshot, ApiError> {
    let Call { api, kind, request } = *call;
    let features = api.catalog().features;
    let read = Read { resource: &api.caches().resource(kind), kind, request, features };
    select_objects(&read, api, api.rest_options().paginates_version_zero).await
}

/// Implements [`snapshot`]. `webhooks` converts custom resources.
pub(super) async fn select_objects(
    read: &Read<'_>,
    webhooks: &dyn WebhookTransport,
    paginates_version_zero: bool,
) -> Result<Snapshot, ApiError> {
    let Read { resource, kind, request, .. } = *read;
    let query = &request.query;
    list_options::check(query, false)?;
    let wanted = Selection::parse(&kind.row, &request.info.namespace, query)?;
    // Fields can be selected only after the conversion webhook has run, so such a list is not paginated.
    let selects_after_conversion = kind.converter.is_some() && wanted.selects_content();
    let selection = if selects_after_conversion { wanted.without_versioned_fields() } else { wanted.clone() };
    let limit = usize::try_from(query.integer("limit")?.unwrap_or(0)).unwrap_or(0);
    let limit = if selects_after_conversion { 0 } else { limit };
    resource.ready().await?;
    // Look up the cache only after waiting, because that of a custom resource may have been replaced.
    let cache = || resource.cache().ok_or_else(ApiError::no_such_path);
    let mut page = match query.non_empty("continue") {
        Some(token) => {
            let token = Continue::decode(token)?;
            if query.non_empty("resourceVersion").is_some_and(|version| version != "0") {
                return Err(ApiError::bad_request("specifying resource version is not allowed when using continue"));
            }
            let at = if token.rv < 0 { resource.feed().wait_until_fresh().await? } else { token.rv.unsigned_abs() };
            // The first page may have come from a server whose cache is ahead. The next page is then read from the
            // store.
            if resource.feed().revision() < at && resource.feed().latest().await? < at {
                resource.feed().wait_for(at).await?;
            }
            list_at_revision(read, &*cache()?, &selection, Some(token.key(&selection)), at, limit).await?
        }
        None => match VersionMatch::parse(query, limit)? {
            VersionMatch::Exact(revision) => {
                resource.feed().wait_for(revision).await?;
                list_at_revision(read, &*cache()?, &selection, None, revision, limit).await?
            }
            VersionMatch::Latest => list_latest(read, &selection, limit).await?,
            VersionMatch::NotOlderThan(revision) => {
                resource.feed().wait_for(revision).await?;
                cached(read, &*cache()?, &selection, limit)?
            }
            VersionMatch::Any => cached(read, &*cache()?, &selection, if paginates_version_zero { limit } else { 0 })?,
        },
    };
    if kind.converts_locally() || kind.converter.is_some() {
        let mut items = conversion::convert_entries(webhooks, kind, page.items.into_vec()).await?;
        items.retain(|entry| !selects_after_conversion || wanted.matches(entry));
        page.items = items.into();
    }
    Ok(page)
}

/// Lists the latest revision. If the cache does not catch up, only a short list is read from the store: the cause may be
/// an overloaded API server, which has no memory for a long one.
async fn list_latest(read: &Read<'_>, selection: &Selection, limit: usize) -> Result<Snapshot, ApiError> {
    let Read { resource, .. } = *read;
    resource.prepare_list(&read.request.info.namespace).await?;
    let revision = newest_revision(read).await?;
    let reached = resource.feed().reach_soon(revision).await;
    let cache = resource.cache().ok_or_else(ApiError::no_such_path)?;
    let is_short = || (1..=MAX_STORE_LIST).contains(&limit) || cache.len() <= MAX_STORE_LIST;
    match reached {
        Ok(()) => cached(read, &cache, selection, limit),
        Err(_) if is_short() => Box::pin(list_from_store(read, selection, None, revision, limit)).await,
        Err(selects_after_conversion) => Err(selects_after_conversion),
    }
}

fn cached(read: &Read<'_>, cache: &Cache, selection: &Selection, limit: usize) -> Result<Snapshot, ApiError> {
    // Read the revision first, so that the list is at least as new.
    let progress = read.resource.feed().revision();
    let mut page = list_checked(read, cache, selection, || cache.snapshot(selection, None, limit))?;
    page.revision = page.revision.max(progress);
    Ok(page)
}

/// Runs `list`, unless the selection could include an unreadable object.
fn list_checked<T>(read: &Read<'_>, cache: &Cache, selection: &Selection, list: impl Fn() -> T) -> Result<T, ApiError> {
    cache.read_checked(|key| selection.may_select(key), list).map_err(|error| {
        list_error(read.features, read.kind, read.resource.prefix(), &cache.corrupt_keys(selection, MAX_CAUSES))
            .unwrap_or(error)
    })
}

/// Lists at a past revision, from the cache if its history reaches that far and otherwise from the store. In both cases
/// the revision expires when the store is compacted.
async fn list_at_revision(
    read: &Read<'_>,
    cache: &Cache,
    selection: &Selection,
    after: Option<String>,
    revision: u64,
    limit: usize,
) -> Result<Snapshot, ApiError> {
    let Read { resource, .. } = *read;
    if !resource.has_revision(revision).await? {
        return Err(expired_continue_error(read, after).await);
    }
    let reached = resource.feed().revision() >= revision;
    let list = || reached.then(|| cache.snapshot_at(selection, after.as_deref(), limit, revision)).flatten();
    match list_checked(read, cache, selection, list)? {
        Some(listed) => Ok(listed),
        None => list_from_store(read, selection, after, revision, limit).await,
    }
}

async fn list_from_store(
    read: &Read<'_>,
    selection: &Selection,
    after: Option<String>,
    revision: u64,
    limit: usize,
) -> Result<Snapshot, ApiError> {
    let Read { resource, kind, .. } = *read;
    let base = resource.prefix();
    let prefix = format!("{base}{}", selection.key_prefix());
    let mut start = after.as_ref().map(|after| format!("{base}{after}\0")).unwrap_or_default().max(prefix.clone());
    let mut items: Vec<Arc<Entry>> = Vec::new();
    loop {
        let Some(page) = resource.page(&prefix, &start, revision, STORE_PAGE).await? else {
            return Err(expired_continue_error(read, after).await);
        };
        let total = page.items.len() as u64;
        for (at, stored) in page.items.iter().enumerate() {
            start = format!("{}\0", stored.key);
            let key = stored.key.strip_prefix(base).unwrap_or_default();
            match decode_entry(kind, key, stored) {
                Some(entry) if selection.matches(&entry) => items.push(entry),
                None if selection.may_select(key) => {
                    return Err(list_error(read.features, kind, base, &[key.to_owned()])
                        .unwrap_or_else(|| kind.unreadable_error(key)));
                }
                _ => {}
            }
            if limit > 0 && items.len() == limit {
                let left = page.count.saturating_sub(at as u64 + 1).max(u64::from(page.more || total > at as u64 + 1));
                let next_after = (left > 0).then(|| key.to_owned());
                let remaining = next_after.as_ref().filter(|_| selection.has_no_selectors()).map(|_| left);
                return Ok(Snapshot { items: items.into(), revision, next_after, remaining });
            }
        }
        if !page.more {
            return Ok(Snapshot { items: items.into(), revision, next_after: None, remaining: None });
        }
    }
}

/// Returns a 410 with a token that lets the client continue inconsistently.
async fn expired_continue_error(read: &Read<'_>, after: Option<String>) -> ApiError {
    let Some(after) = after else { return ApiError::expired(store::TOO_OLD) };
    match read.resource.feed().wait_until_fresh().await {
        Ok(revision) => {
            ApiError::expired(store::EXPIRED).with_continue(Continue::after(read.request, &after, revision).encode())
        }
        Err(error) => error,
    }
}

/// Responds with a list of objects that were computed for this request.
pub(crate) fn reply_with_computed(call: &Call<'_>, objects: &[Value]) -> Result<Reply, ApiError> {
    let Call { kind, request, .. } = call;
    let selection = Selection::parse(&kind.row, &request.info.namespace, &request.query)?;
    let entry = |object: &Value| {
        let bytes = object::encode(object);
        Entry::decode(kind, EventType::Added, api::meta::name(object), &bytes, 0).map(|(entry, _)| Arc::new(entry))
    };
    let items: Result<Vec<Arc<Entry>>, _> = objects.iter().map(entry).collect();
    let mut items = items.map_err(ApiError::internal)?;
    items.retain(|entry| selection.matches(entry));
    reply(call, Snapshot { items: items.into(), revision: 0, next_after: None, remaining: None })
}

pub fn reply(call: &Call<'_>, page: Snapshot) -> Result<Reply, ApiError> {
    let Call { kind, request, .. } = call;
    let mut metadata = Map::new();
    metadata.insert("resourceVersion".to_owned(), page.revision.to_string().into());
    if let Some(after) = page.next_after {
        let token = Continue::after(request, &after, page.revision);
        metadata.insert("continue".to_owned(), token.encode().into());
    } else if kind.custom.is_some() && matches!(request.accept.shape, Shape::Object) {
        // Always set `continue` for custom resources, because untyped clients page until it is an empty string.
        metadata.insert("continue".to_owned(), "".into());
    }
    if let Some(remaining) = page.remaining {
        metadata.insert("remainingItemCount".to_owned(), remaining.into());
    }
    let metadata = Value::Object(metadata);
    let list = match (request.accept.shape, request.accept.encoding) {
        (Shape::Object, Encoding::Yaml) if page.items.len() > 0 => {
            return Ok(Reply::new(StatusCode::OK, YAML, list_encoding::objects_as_yaml(kind, &metadata, page.items)));
        }
        (Shape::Object, Encoding::Protobuf) => protobuf_list::list(kind, &metadata, &page.items),
        (Shape::MetadataList(version), Encoding::Protobuf) => {
            protobuf_list::metadata_list(version, &metadata, &page.items)
        }
        _ => None,
    };
    if let Some(list) = list {
        return Ok(Reply::new(StatusCode::OK, protobuf::MEDIA_TYPE, list));
    }
    let payload = match request.accept.shape {
        Shape::Object => list_encoding::objects_as_json(kind, &metadata, page.items),
        Shape::Metadata(_) => return Err(response::not_an_object_error(&kind.row)),
        Shape::MetadataList(version) => list_encoding::partial_metadata_list(version, &metadata, page.items),
        Shape::Table(version) => {
            list_encoding::table(kind, version, metadata, page.items, request.now, IncludeObject::parse(request)?)
        }
    };
    Ok(Reply::new(StatusCode::OK, JSON, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continue_tokens_round_trip_and_invalid_ones_fail() {
        let token = Continue { v: "meta.k8s.io/v1".to_owned(), rv: 7, start: "ns/a\0".to_owned() };
        assert_eq!(Continue::decode(&token.encode()).expect("its own token"), token);
        let newest = Continue { rv: -1, ..token };
        assert!(Continue::decode(&newest.encode()).is_ok());
        assert!(Continue::decode(&Continue { rv: 0, ..newest }.encode()).is_err());
        for (bad, at) in [("x", 0), ("abcde", 4), ("ab!d", 2)] {
            let words = Continue::decode(bad).expect_err("refused").to_string();
            assert!(words.contains(&format!("illegal base64 data at input byte {at}")), "{words}");
        }
        let upwards = BASE64_URL_SAFE_NO_PAD.encode(r#"{"v":"meta.k8s.io/v1","rv":1,"start":"../x"}"#);
        for bad in ["", "!!", "e30", &upwards] {
            assert_eq!(Continue::decode(bad).expect_err("refused").code(), 400, "{bad}");
        }
    }

    #[test]
    fn resource_version_match_is_parsed() {
        let check = |query: &str, limit, expected: Option<VersionMatch>| {
            assert_eq!(VersionMatch::parse(&Query::parse(query), limit).ok(), expected, "{query}");
        };
        check("", 0, Some(VersionMatch::Latest));
        check("resourceVersion=0", 0, Some(VersionMatch::Any));
        check("resourceVersion=5", 0, Some(VersionMatch::NotOlderThan(5)));
        check("resourceVersion=5", 10, Some(VersionMatch::Exact(5)));
        check("resourceVersion=5&resourceVersionMatch=Exact", 0, Some(VersionMatch::Exact(5)));
        check("resourceVersion=5&resourceVersionMatch=NotOlderThan", 10, Some(VersionMatch::NotOlderThan(5)));
        check("resourceVersion=x", 0, None);
    }
}
