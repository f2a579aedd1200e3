//! Lists and watches for an informer. Unlike kube's watcher it knows how far it has come while nothing changes, and can be asked to
//! come up to a revision (docs/design/controllers.md).

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryFutureExt};
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::runtime::watcher::{Config, Event};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::{State, wait};

/// A revision, and who waits for it.
pub type Ask = (u64, oneshot::Sender<()>);

/// For how long a watch is asked for, and after what silence it is given up.
struct Span {
    seconds: u32,
    silence: Duration,
}

const LONG: Span = Span { seconds: 290, silence: Duration::from_secs(295) };
/// Our API server sends such a watch a bookmark as soon as it has caught up.
const BRIEF: Span = Span { seconds: 2, silence: Duration::from_secs(1) };

pub(super) struct Reflector<K> {
    pub api: Api<K>,
    pub config: Config,
    pub state: State<K>,
    pub is_listing: Arc<AtomicBool>,
    /// Up to which the copy has all changes; `None` if it takes a list to go on.
    pub version: Option<String>,
    /// In a row.
    pub errors: u32,
}

impl<K: Resource + Clone + DeserializeOwned + Debug + Send + Sync + 'static> Reflector<K> {
    pub async fn run(mut self, synced: &watch::Sender<bool>, mut asks: mpsc::Receiver<Ask>) {
        let mut asker = None;
        loop {
            while self.version.is_none() {
                if let Err(error) = self.list().await {
                    self.back_off(error).await;
                }
            }
            synced.send_replace(true);
            drop(asker.take());
            tokio::select! {
                biased;
                Some((revision, waits)) = asks.recv() => {
                    asker = Some(waits);
                    self.catch_up(revision).await;
                }
                () = self.follow() => {}
            }
        }
    }

    async fn follow(&mut self) {
        if let Err(error) = self.watch(LONG, None).await {
            self.back_off(error).await;
        }
    }

    /// Leaves it to a list if the server does not tell.
    async fn catch_up(&mut self, revision: u64) {
        if self.version.is_none() {
            return;
        }
        let error = self.watch(BRIEF, Some(revision)).await.err();
        if !self.has_reached(revision) {
            tracing::info!(?error, kind = std::any::type_name::<K>(), "informer cache may be stale; relisting");
            self.version = None;
        }
    }

    fn has_reached(&self, revision: u64) -> bool {
        self.version.as_ref().and_then(|version| version.parse().ok()) >= Some(revision)
    }

    async fn list(&mut self) -> kube::Result<()> {
        let Config { label_selector, field_selector, page_size: limit, .. } = self.config.clone();
        let mut params = ListParams { label_selector, field_selector, limit, ..ListParams::default() };
        self.is_listing.store(true, Ordering::SeqCst);
        self.state.step(Event::Init);
        loop {
            let page = self.api.list(&params).await?;
            page.items.into_iter().for_each(|object| self.state.step(Event::InitApply(object)));
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                self.state.step(Event::InitDone);
                self.is_listing.store(false, Ordering::SeqCst);
                (self.version, self.errors) = (Some(page.metadata.resource_version.unwrap_or_default()), 0);
                return Ok(());
            }
        }
    }

    /// One request. It can be dropped between any two events.
    async fn watch(&mut self, span: Span, until: Option<u64>) -> kube::Result<()> {
        let Config { label_selector, field_selector, .. } = self.config.clone();
        let params = WatchParams { label_selector, field_selector, ..WatchParams::default() }.timeout(span.seconds);
        let (api, from) = (self.api.clone(), self.version.clone().unwrap_or_default());
        let mut events = api.watch(&params, &from).try_flatten_stream().boxed();
        while !until.is_some_and(|revision| self.has_reached(revision))
            && let Ok(Some(event)) = timeout(span.silence, events.next()).await
        {
            match event {
                // Asked for again, it would hold up all that comes after it.
                Err(error) if is_unreadable(&error) => self.back_off(error).await,
                event => self.take(event?)?,
            }
        }
        Ok(())
    }

    fn take(&mut self, event: WatchEvent<K>) -> kube::Result<()> {
        let (version, change) = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                (object.resource_version(), Some(Event::Apply(object)))
            }
            WatchEvent::Deleted(object) => (object.resource_version(), Some(Event::Delete(object))),
            WatchEvent::Bookmark(mark) => (Some(mark.metadata.resource_version), None),
            WatchEvent::Error(status) => return Err(kube::Error::Api(status.boxed())),
        };
        change.into_iter().for_each(|change| self.state.step(change));
        (self.version, self.errors) = (version, 0);
        Ok(())
    }

    async fn back_off(&mut self, error: kube::Error) {
        let kind = std::any::type_name::<K>();
        match &error {
            kube::Error::Api(status) if status.code == 410 => self.version = None,
            kube::Error::Api(status) if status.code == 403 || (status.code == 404 && self.errors == 0) => {
                tracing::warn!(%error, kind, "failed to list or watch resource; will retry");
            }
            _ => tracing::debug!(%error, kind, "watch interrupted"),
        }
        self.errors = self.errors.saturating_add(1);
        sleep(wait(self.errors)).await;
    }
}

/// kube reads an event that it cannot decode as a `Status`, of which every field may be missing.
fn is_unreadable(error: &kube::Error) -> bool {
    matches!(error, kube::Error::SerdeError(_)) || matches!(error, kube::Error::Api(status) if status.code == 0)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::AtomicUsize;

    use daemon::CancellationToken;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;
    use crate::Informer;

    fn event(word: &str, version: &str) -> Value {
        let metadata = json!({"name": "a", "resourceVersion": version});
        json!({"type": word, "object": {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}})
    }

    /// Lists are empty, at revision 5, and long watches hang. Returns how many lists it took, and how many objects there are.
    async fn caught_up(revision: u64, brief: &[Value]) -> (usize, usize) {
        let (lists, brief) =
            (Arc::new(AtomicUsize::new(0)), String::from_iter(brief.iter().map(|it| format!("{it}\n"))));
        let counted = lists.clone();
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let has = |pair| request.uri().query().unwrap_or_default().split('&').any(|given| given == pair);
            let body = if has("watch=true") {
                (has("timeoutSeconds=2") && has("resourceVersion=5")).then(|| brief.clone())
            } else {
                counted.fetch_add(1, Ordering::Relaxed);
                Some(json!({"metadata": {"resourceVersion": "5"}, "items": []}).to_string())
            };
            async move {
                let Some(body) = body else { return std::future::pending().await };
                Ok::<_, Infallible>(http::Response::new(Body::from(body.into_bytes())))
            }
        });
        let api = Api::<ConfigMap>::all(kube::Client::new(service, "default"));
        let informer = Informer::builder(api, Config::default()).start(CancellationToken::new());
        informer.catch_up(revision).await;
        (lists.load(Ordering::Relaxed), informer.len())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_copy_that_may_be_behind_is_listed_anew() {
        assert_eq!(caught_up(5, &[]).await, (1, 0));
        assert_eq!(caught_up(9, &[event("ADDED", "7"), event("BOOKMARK", "9")]).await, (1, 1));
        assert_eq!(caught_up(9, &[json!({"type": "ADDED", "object": 1}), event("ADDED", "10")]).await, (1, 1));
        assert_eq!(caught_up(9, &[event("ADDED", "7"), event("BOOKMARK", "8")]).await, (2, 0));
        assert_eq!(caught_up(9, &[json!({"type": "ERROR", "object": {"code": 410}})]).await, (2, 0));
    }
}
