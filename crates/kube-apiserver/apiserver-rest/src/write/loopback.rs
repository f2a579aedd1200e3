//! Writes that the server makes itself. Updating an object that has been deleted, or creating one that another writer
//! has just created, is not an error.

use api::{ApiError, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::metrics::record_client_request;
use apiserver_model::options::Deletion;
use apiserver_model::validation;
use apiserver_request::request::Writer;
use apiserver_storage::objects;
use futures::future::{BoxFuture, join_all};
use serde_json::Value;

use super::abridged::AbridgedObject;
use super::deps::WriteDeps;
use super::update::{self, Rules, Target};
use super::{WriteContext, create, delete};

/// The size of a batch of independent writes.
pub const CONCURRENT_WRITES: usize = 16;

/// Runs independent writes in batches, which share the store's disk syncs. Stops after the first batch with an error.
pub(crate) async fn in_batches(mut writes: Vec<BoxFuture<'_, Result<(), ApiError>>>) -> Result<(), ApiError> {
    for batch in writes.chunks_mut(CONCURRENT_WRITES) {
        join_all(batch).await.into_iter().collect::<Result<(), ApiError>>()?;
    }
    Ok(())
}

/// Creates an object, or updates the existing one to `change(old, wanted)`.
pub fn ensure<'a>(
    api: &'a dyn WriteContext,
    kind: &'a Kind,
    wanted: Value,
    change: &'a (dyn Fn(&Value, &Value) -> Value + Send + Sync),
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let (namespace, name) = (meta::namespace(&wanted).to_owned(), meta::name(&wanted).to_owned());
        if objects::current(api, kind, &namespace, &name).await?.is_none() {
            return match counted("POST", create::new_object(api, kind, &Writer::loopback(), wanted).await) {
                Err(error) if error.reason() != "AlreadyExists" => Err(error),
                _ => Ok(()),
            };
        }
        self::change(api, kind, &namespace, &name, Rules::Main, &|old| change(old, &wanted)).await
    })
}

/// Changes an object, or with `Rules::Status` its status.
pub fn change<'a>(
    api: &'a dyn WriteContext,
    kind: &'a Kind,
    namespace: &'a str,
    name: &'a str,
    rules: Rules,
    mutate: &'a (dyn Fn(&Value) -> Value + Send + Sync),
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let subresource = if rules == Rules::Status { "status" } else { "" };
        let target = Target { subresource, rules, ..Target::new(kind, namespace, name) };
        let changed = update::update(api, &Writer::loopback(), &target, &|old| {
            let mut new = mutate(old);
            kind.strategy.default(&mut new).map_err(|e| validation::decode_error(&kind.row, &e))?;
            Ok(new)
        })
        .await;
        ignore_not_found(counted("PUT", changed))
    })
}

pub fn remove<'a>(
    api: &'a dyn WriteContext,
    kind: &'a Kind,
    namespace: &'a str,
    name: &'a str,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let deleted = delete::one(api, kind, &Writer::loopback(), namespace, name, &Deletion::default()).await;
        ignore_not_found(counted("DELETE", deleted))
    })
}

/// Counts a write as a request of the loopback client, which upstream's built-in controllers use.
fn counted<T>(method: &'static str, result: Result<T, ApiError>) -> Result<(), ApiError> {
    let success = if method == "POST" { 201 } else { 200 };
    record_client_request("loopback", method, Some(result.as_ref().map_or_else(ApiError::code, |_| success)));
    result.map(drop)
}

fn ignore_not_found(done: Result<(), ApiError>) -> Result<(), ApiError> {
    match done {
        Err(error) if error.code() == 404 => Ok(()),
        done => done,
    }
}

/// Updates an object without applying defaults. Unlike [`change`], it fails if the object does not exist. In a status
/// write, `mutate` may be given an object that lacks parts of its spec and of `managedFields`.
pub fn update_abridged<'a>(
    api: &'a dyn WriteContext,
    target: &'a Target<'a>,
    mutate: update::Mutation<'a>,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let deps = WriteDeps::of(api, target.kind);
        // Webhooks and policies do not see the server's own writes.
        let abridged = AbridgedObject::cached(&deps, target.kind, target.namespace, target.name);
        let (abridged, mutate) =
            (abridged.filter(|_| target.rules == Rules::Status), |old: &Value| Ok(mutate(old)?.into()));
        counted("PUT", update::update_with_draft(&deps, &Writer::loopback(), target, abridged, &mutate).await)
    })
}

/// Deletes an object with the given options. Unlike [`remove`], it fails if the object does not exist.
pub fn delete<'a>(
    api: &'a dyn WriteContext,
    kind: &'a Kind,
    namespace: &'a str,
    name: &'a str,
    options: &'a Deletion,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(
        async move { counted("DELETE", delete::one(api, kind, &Writer::loopback(), namespace, name, options).await) },
    )
}
