//! The routing table of aggregation: the server and the priority of each group version.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_model::http::info::RequestInfo;
use apiserver_storage::listers::Listers;
use arc_swap::ArcSwap;
use daemon::tls::ReloadingCert;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use parking_lot::Mutex;

use super::PATH;
use super::decoded::ApiServices;
use super::discovery_cache::Discovery;
use super::peer_resources::PeerResources;
use super::priorities::{self, Priority};
use super::remote::RemoteServer;

type GroupVersion = (String, String);

/// A snapshot of the routing table.
#[derive(Default)]
pub struct RoutingTable {
    priorities: HashMap<GroupVersion, Priority>,
    remotes: HashMap<GroupVersion, Arc<RemoteServer>>,
}

impl RoutingTable {
    /// Builds the table from the APIServices and their availability. Unchanged servers are reused from `before`.
    pub fn of<'a>(
        objects: impl Iterator<Item = (&'a APIService, bool)>,
        before: &Self,
        identity: Option<&Arc<ReloadingCert>>,
    ) -> Self {
        let mut now = Self::default();
        for (object, available) in objects {
            let Some(spec) = &object.spec else { continue };
            let key = (spec.group.clone().unwrap_or_default(), spec.version.clone().unwrap_or_default());
            let priority = Priority { group: spec.group_priority_minimum, version: spec.version_priority };
            now.priorities.insert(key.clone(), priority);
            let same = before.remotes.get(&key).filter(|remote| remote.matches_api_service(object)).cloned();
            let remote = same.or_else(|| RemoteServer::new(object, available, identity.cloned()).map(Arc::new));
            now.remotes.extend(remote.map(|remote| (key, remote)));
        }
        now
    }

    pub fn remotes(&self) -> impl Iterator<Item = &Arc<RemoteServer>> {
        self.remotes.values()
    }

    pub fn priority(&self, group: &str, version: &str) -> Priority {
        let given = self.priorities.get(&(group.to_owned(), version.to_owned()));
        given.copied().unwrap_or_else(|| priorities::default(group, version))
    }

    fn find(&self, info: &RequestInfo) -> Option<&Arc<RemoteServer>> {
        if self.remotes.is_empty() {
            return None;
        }
        let (group, version) = if info.is_resource {
            (info.group.as_str(), info.version.as_str())
        } else {
            match info.path.trim_matches('/').split('/').collect::<Vec<_>>()[..] {
                ["api", version] | ["openapi", "v3", "api", version] => ("", version),
                ["apis", group, version] | ["openapi", "v3", "apis", group, version] => (group, version),
                _ => return None,
            }
        };
        self.remotes.get(&(group.to_owned(), version.to_owned()))
    }
}

/// The current routing table, and this server's front proxy certificate.
pub struct Aggregator {
    versions: ArcSwap<RoutingTable>,
    pub(super) discovery: Mutex<Arc<Discovery>>,
    pub(super) identity: Option<Arc<ReloadingCert>>,
    pub(super) peer_resources: ArcSwap<PeerResources>,
}

impl Aggregator {
    pub fn new(identity: Option<Arc<ReloadingCert>>) -> Self {
        Self { versions: ArcSwap::default(), discovery: Mutex::default(), identity, peer_resources: ArcSwap::default() }
    }

    pub fn routing_table(&self) -> Arc<RoutingTable> {
        self.versions.load_full()
    }

    /// Returns the aggregated API server that serves a request, if any.
    pub fn find(&self, info: &RequestInfo) -> Option<Arc<RemoteServer>> {
        self.versions.load().find(info).cloned()
    }

    /// Rebuilds the table from the cached APIServices.
    pub fn refresh(&self, api: &dyn Listers) {
        let mut services = ApiServices::default();
        services.update(&api.cached(PATH).all());
        self.refresh_from(&services);
    }

    pub(super) fn refresh_from(&self, services: &ApiServices) {
        let now = RoutingTable::of(services.with_availability(), &self.versions.load(), self.identity.as_ref());
        self.versions.store(Arc::new(now));
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::http::query::Query;
    use http::Method;
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_the_requests_for_aggregated_servers() {
        let object = json!({"spec": {"group": "m.io", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
            "insecureSkipTLSVerify": true, "service": {"namespace": "n", "name": "s"}}});
        let object: APIService = serde_json::from_value(object).expect("an APIService");
        let versions = RoutingTable::of([(&object, true)].into_iter(), &RoutingTable::default(), None);
        let check = |path: &str, expected: bool| {
            let info = RequestInfo::parse(&Method::GET, path, &Query::parse(""));
            assert_eq!(versions.find(&info).is_some(), expected, "{path}");
        };
        check("/apis/m.io/v1", true);
        check("/apis/m.io/v1/namespaces/a/pods/b", true);
        check("/openapi/v3/apis/m.io/v1", true);
        check("/apis/m.io", false);
        check("/apis/m.io/v2/pods", false);
        check("/api/v1/pods", false);
        let again = RoutingTable::of([(&object, true)].into_iter(), &versions, None);
        assert!(again.remotes().zip(versions.remotes()).all(|(one, other)| Arc::ptr_eq(one, other)));
    }
}
