//! Parses query parameters, and finds the pod and container of a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use kubelet_pods::entry::PodEntry;
use kubelet_pods::manager::Pods;
use podsync::Container;

use crate::body::{self, ErrorResponse};

/// How long a request waits until the pod's state has been read from the runtime for the first time.
const FIRST_SYNC_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Query parameters; repeated ones keep their order.
#[derive(Debug, Default)]
pub(crate) struct Query(BTreeMap<String, Vec<String>>);

impl Query {
    pub fn of(uri: &http::Uri) -> Query {
        let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
            all.entry(name.into_owned()).or_default().push(value.into_owned());
        }
        Query(all)
    }

    pub fn all(&self, name: &str) -> Vec<String> {
        self.0.get(name).cloned().unwrap_or_default()
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.first().map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns whether a parameter is true in any spelling that Go accepts, such as `1` or `true`.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.get(name).and_then(gosyntax::boolean) == Some(true)
    }

    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ErrorResponse> {
        let bad = |value: &str| body::error(StatusCode::BAD_REQUEST, format!("invalid {name}: {value:?}"));
        self.get(name).map(|value| value.parse().map_err(|_| bad(value))).transpose()
    }
}

/// Finds a pod, and waits for its first sync. A kubelet that has just started would otherwise report its containers as
/// not running.
pub async fn pod(pods: &Pods, namespace: &str, name: &str, uid: Option<&str>) -> Result<Arc<PodEntry>, ErrorResponse> {
    let found = pods.find(namespace, name, uid);
    let entry = found.ok_or_else(|| body::error(StatusCode::NOT_FOUND, format!("pod \"{name}\" not found")))?;
    let _ = tokio::time::timeout(FIRST_SYNC_TIMEOUT, entry.wait_for_first_sync()).await;
    Ok(entry)
}

pub fn running_container(entry: &PodEntry, name: &str) -> Result<Container, ErrorResponse> {
    let view = entry.view();
    let instance = view.runtime.latest(name).filter(|c| c.is_running()).cloned();
    instance.ok_or_else(|| body::error(StatusCode::NOT_FOUND, format!("container not found (\"{name}\")")))
}
