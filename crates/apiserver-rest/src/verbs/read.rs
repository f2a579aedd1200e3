//! GET of one object and LIST, both from the watch cache; from the store what that has no longer, or not yet.

use std::sync::Arc;

use api::ApiError;
use apiserver_model::http::accept::{Encoding, Shape};
use apiserver_model::http::query::Query;
use apiserver_model::http::reply::{JSON, Reply, YAML};
use apiserver_model::object::{self, EventType};
use apiserver_storage::cache::{Cache, Entry, Listed, Selection};
use apiserver_storage::{conversion, store};
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use base64::{DecodeError, Engine as _};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{list_encoding, list_options, protobuf_list};
use crate::call::Call;
use crate::response::{self, Include};

/// Objects read from the store at once for a page at an old revision.
const STORE_PAGE: i64 = 500;
/// So many objects may be listed from the store in place of a cache that lags.
const SHORT_LIST: usize = 2000;

pub async fn get(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let entry = find(call).await?.ok_or_else(|| ApiError::not_found(kind.row.group_resource(), &request.info.name))?;
    if let Some(node) = response::wanted_message(call) {
        return Ok(response::message(call, StatusCode::OK, &entry.served_as(kind).message(node)));
    }
    response::object(call, StatusCode::OK, conversion::bytes(api, kind, &entry.body).await?)
}

async fn find(call: &Call<'_>) -> Result<Option<Arc<Entry>>, ApiError> {
    let Call { api, kind, request } = *call;
    let key = kind.key(&request.info.namespace, &request.info.name);
    match revision(&request.query)? {
        Some(0) => {}
        Some(revision) => api.caches().wait_for(revision).await?,
        None if api.caches().reach_soon(newest_revision(call).await?).await.is_ok() => {}
        None => {
            let (stored, _) = Box::pin(api.store().get(&(store_base(call) + &key))).await?;
            return stored.map(|stored| decoded(call, &key, &stored).ok_or_else(|| kind.unreadable(&key))).transpose();
        }
    }
    // Not before: a custom resource may have got another cache meanwhile.
    api.cache(kind).ok_or_else(ApiError::no_such_path)?.find(&key)
}

async fn newest_revision(Call { api, request, .. }: &Call<'_>) -> Result<u64, ApiError> {
    match request.latest {
        Some(revision) => Ok(revision),
        None => api.caches().latest().await,
    }
}

/// What the keys of the kind begin with in the store.
fn store_base(Call { api, kind, .. }: &Call<'_>) -> String {
    format!("{}/{}/", api.store().prefix(), kind.storage_path)
}

fn decoded(call: &Call<'_>, key: &str, stored: &store::Stored) -> Option<Arc<Entry>> {
    let decoded = Entry::decode(call.kind.kept_as(), EventType::Added, key, &stored.value, stored.revision);
    decoded.ok().map(|(entry, _)| Arc::new(entry))
}

fn revision(query: &Query) -> Result<Option<u64>, ApiError> {
    let Some(text) = query.filled("resourceVersion") else { return Ok(None) };
    let invalid = || {
        let why = format!("strconv.ParseUint: parsing {text:?}: invalid syntax");
        ApiError::bad_request(format!("invalid resource version: resourceVersion: Invalid value: {text:?}: {why}"))
    };
    text.parse().map(Some).map_err(|_| invalid())
}

/// Where a page of a list begins: upstream's own layout of the token, opaque to clients.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Continue {
    v: String,
    /// Negative in the 410 of upstream's server: the newest.
    rv: i64,
    start: String,
}

impl Continue {
    /// A list in one namespace goes on after a name, one in all after `namespace/name`.
    fn after(call: &Call<'_>, key: &str, revision: u64) -> Self {
        let within = key.split_once('/').filter(|_| !call.request.info.namespace.is_empty());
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
                DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol(at, _) => at,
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

/// The versions of a list that a client will take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    Latest,
    Any,
    NotOlderThan(u64),
    Exact(u64),
}

impl Wanted {
    fn parse(query: &Query, limit: usize) -> Result<Self, ApiError> {
        let version = revision(query)?;
        let matching = query.filled("resourceVersionMatch");
        match (matching, version) {
            (Some("NotOlderThan"), Some(0)) | (None, Some(0)) => Ok(Self::Any),
            (Some("NotOlderThan"), Some(revision)) => Ok(Self::NotOlderThan(revision)),
            (Some(_), Some(revision)) => Ok(Self::Exact(revision)),
            // Without a match, a limited list at a revision is that revision exactly.
            (None, Some(revision)) if limit > 0 => Ok(Self::Exact(revision)),
            (None, Some(revision)) => Ok(Self::NotOlderThan(revision)),
            (_, None) => Ok(Self::Latest),
        }
    }
}

pub async fn list(call: &Call<'_>) -> Result<Reply, ApiError> {
    write(call, page(call).await?)
}

/// The objects that the query asks for, in the version that is spoken.
pub async fn page(call: &Call<'_>) -> Result<Listed, ApiError> {
    let Call { api, kind, request } = *call;
    let query = &request.query;
    list_options::check(query, false)?;
    let wanted = Selection::parse(&kind.row, &request.info.namespace, query)?;
    // What a converter makes of an object's content is known when it has been asked: then there are no pages.
    let late = kind.converter.is_some() && wanted.selects_content();
    let selection = if late { wanted.of_any_version() } else { wanted.clone() };
    let limit = usize::try_from(query.integer("limit")?.unwrap_or(0)).unwrap_or(0);
    let limit = if late { 0 } else { limit };
    // After waiting: a custom resource may have got another cache meanwhile.
    let cache = || api.cache(kind).ok_or_else(ApiError::no_such_path);
    let page = match query.filled("continue") {
        Some(token) => {
            if revision(query)?.is_some_and(|r| r != 0) {
                return Err(ApiError::bad_request("specifying resource version is not allowed when using continue"));
            }
            let token = Continue::decode(token)?;
            let at = if token.rv < 0 { api.caches().fresh().await? } else { token.rv.unsigned_abs() };
            // The first page may be from a server that is further on; then the store has the next.
            if api.caches().revision() < at && api.store().revision().await? < at {
                api.caches().wait_for(at).await?;
            }
            at_revision(call, &*cache()?, &selection, Some(token.key(&selection)), at, limit).await?
        }
        None => match Wanted::parse(query, limit)? {
            Wanted::Exact(revision) => {
                api.caches().wait_for(revision).await?;
                at_revision(call, &*cache()?, &selection, None, revision, limit).await?
            }
            Wanted::Latest => latest(call, &selection, limit).await?,
            Wanted::NotOlderThan(revision) => {
                api.caches().wait_for(revision).await?;
                cached(call, &*cache()?, &selection, limit)?
            }
            // Upstream's cache has no pages for who takes whatever there is.
            Wanted::Any => cached(call, &*cache()?, &selection, 0)?,
        },
    };
    let mut items = conversion::entries(api, kind, page.items).await?;
    items.retain(|entry| !late || wanted.matches(entry));
    Ok(Listed { items, ..page })
}

/// From the store if the cache does not get there, unless that would take much memory: a busy server's cache lags, too.
async fn latest(call: &Call<'_>, selection: &Selection, limit: usize) -> Result<Listed, ApiError> {
    let Call { api, kind, .. } = *call;
    let revision = newest_revision(call).await?;
    let reached = api.caches().reach_soon(revision).await;
    let cache = api.cache(kind).ok_or_else(ApiError::no_such_path)?;
    let is_short = || (1..=SHORT_LIST).contains(&limit) || cache.len() <= SHORT_LIST;
    match reached {
        Ok(()) => cached(call, &cache, selection, limit),
        Err(_) if is_short() => Box::pin(from_store(call, selection, None, revision, limit)).await,
        Err(late) => Err(late),
    }
}

fn cached(call: &Call<'_>, cache: &Cache, selection: &Selection, limit: usize) -> Result<Listed, ApiError> {
    // Read first: the list can only be newer than this.
    let progress = call.api.caches().revision();
    let listed = cache.intact(|hole| selection.may_take(hole), || cache.list(selection, None, limit))?;
    Ok(Listed { revision: listed.revision.max(progress), ..listed })
}

/// A list as of a revision: from the cache as far back as its events go, else from the store. It expires when the store is
/// compacted, whoever has it.
async fn at_revision(
    call: &Call<'_>,
    cache: &Cache,
    selection: &Selection,
    after: Option<String>,
    revision: u64,
    limit: usize,
) -> Result<Listed, ApiError> {
    let Call { api, .. } = *call;
    match api.store().check_revision(revision).await {
        Err(store::Error::Compacted) => return Err(expired(call, after).await),
        checked => checked?,
    }
    let reached = api.caches().revision() >= revision;
    let read = || reached.then(|| cache.list_at(selection, after.as_deref(), limit, revision)).flatten();
    match cache.intact(|hole| selection.may_take(hole), read)? {
        Some(listed) => Ok(listed),
        None => from_store(call, selection, after, revision, limit).await,
    }
}

async fn from_store(
    call: &Call<'_>,
    selection: &Selection,
    after: Option<String>,
    revision: u64,
    limit: usize,
) -> Result<Listed, ApiError> {
    let Call { api, kind, .. } = *call;
    let base = store_base(call);
    let prefix = format!("{base}{}", selection.key_prefix());
    let mut start = after.as_ref().map(|after| format!("{base}{after}\0")).unwrap_or_default().max(prefix.clone());
    let mut items: Vec<Arc<Entry>> = Vec::new();
    loop {
        let page = match api.store().page(&prefix, &start, revision, STORE_PAGE).await {
            Err(store::Error::Compacted) => return Err(expired(call, after).await),
            page => page?,
        };
        let total = page.items.len() as u64;
        for (at, stored) in page.items.iter().enumerate() {
            start = format!("{}\0", stored.key);
            let key = stored.key.strip_prefix(&base).unwrap_or_default();
            match decoded(call, key, stored) {
                Some(entry) if selection.matches(&entry) => items.push(entry),
                None if selection.may_take(key) => return Err(kind.unreadable(key)),
                _ => {}
            }
            if limit > 0 && items.len() == limit {
                let left = page.count.saturating_sub(at as u64 + 1).max(u64::from(page.more || total > at as u64 + 1));
                let next_after = (left > 0).then(|| key.to_owned());
                let remaining = next_after.as_ref().filter(|_| selection.is_plain()).map(|_| left);
                return Ok(Listed { items, revision, next_after, remaining });
            }
        }
        if !page.more {
            return Ok(Listed { items, revision, next_after: None, remaining: None });
        }
    }
}

/// The 410 carries a token with which the client may go on, inconsistently.
async fn expired(call: &Call<'_>, after: Option<String>) -> ApiError {
    let Some(after) = after else { return ApiError::expired(store::TOO_OLD) };
    match call.api.caches().fresh().await {
        Ok(revision) => {
            ApiError::expired(store::EXPIRED).with_continue(Continue::after(call, &after, revision).encode())
        }
        Err(error) => error,
    }
}

/// A list of objects that are made when they are asked for.
pub fn computed(call: &Call<'_>, objects: &[Value]) -> Result<Reply, ApiError> {
    let Call { kind, request, .. } = call;
    let selection = Selection::parse(&kind.row, &request.info.namespace, &request.query)?;
    let entry = |object: &Value| {
        let bytes = object::encode(object);
        Entry::decode(kind, EventType::Added, api::meta::name(object), &bytes, 0).map(|(entry, _)| Arc::new(entry))
    };
    let items: Result<Vec<Arc<Entry>>, _> = objects.iter().map(entry).collect();
    let mut items = items.map_err(ApiError::internal)?;
    items.retain(|entry| selection.matches(entry));
    write(call, Listed { items, revision: 0, next_after: None, remaining: None })
}

pub fn write(call: &Call<'_>, page: Listed) -> Result<Reply, ApiError> {
    let Call { kind, request, .. } = call;
    let mut metadata = Map::new();
    metadata.insert("resourceVersion".to_owned(), page.revision.to_string().into());
    if let Some(after) = page.next_after {
        let token = Continue::after(call, &after, page.revision);
        metadata.insert("continue".to_owned(), token.encode().into());
    } else if kind.custom.is_some() && matches!(request.accept.shape, Shape::Object) {
        // Clients without types page through custom resources by reading this until it is empty.
        metadata.insert("continue".to_owned(), "".into());
    }
    if let Some(remaining) = page.remaining {
        metadata.insert("remainingItemCount".to_owned(), remaining.into());
    }
    let metadata = Value::Object(metadata);
    let list = match (request.accept.shape, request.accept.encoding) {
        (Shape::Object, Encoding::Yaml) if !page.items.is_empty() => {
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
        Shape::Object => list_encoding::objects(kind, &metadata, page.items),
        Shape::Metadata(_) => return Err(response::no_object(&kind.row)),
        Shape::MetadataList(version) => list_encoding::metadata(version, &metadata, page.items),
        Shape::Table(version) => {
            list_encoding::table(kind, version, metadata, page.items, request.now, Include::parse(request)?)
        }
    };
    Ok(Reply::new(StatusCode::OK, JSON, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_continue_token_survives_and_nonsense_does_not() {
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
    fn versions_wanted() {
        let check = |query: &str, limit, expected: Option<Wanted>| {
            assert_eq!(Wanted::parse(&Query::parse(query), limit).ok(), expected, "{query}");
        };
        check("", 0, Some(Wanted::Latest));
        check("resourceVersion=0", 0, Some(Wanted::Any));
        check("resourceVersion=5", 0, Some(Wanted::NotOlderThan(5)));
        check("resourceVersion=5", 10, Some(Wanted::Exact(5)));
        check("resourceVersion=5&resourceVersionMatch=Exact", 0, Some(Wanted::Exact(5)));
        check("resourceVersion=5&resourceVersionMatch=NotOlderThan", 10, Some(Wanted::NotOlderThan(5)));
        check("resourceVersion=x", 0, None);
    }
}
