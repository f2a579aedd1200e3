//! Cached discovery documents that combine local and aggregated API groups.

use std::sync::{Arc, OnceLock, Weak};

use api::table::Table;
use apiserver_model::catalog::Catalog;
use apiserver_model::catalog::documents::{Document, same_pointers};
use schema::discovery;
use serde_json::Value;

use super::peer_resources::PeerResources;
use super::{DiscoveryFormat, RemoteState, RoutingTable};

/// Discovery documents, valid until the catalog, an APIService or the state of its server changes.
#[derive(Default)]
pub struct Discovery {
    catalog: Weak<Catalog>,
    versions: Arc<RoutingTable>,
    others: Vec<Arc<RemoteState>>,
    groups: OnceLock<Value>,
    peers: Arc<PeerResources>,
    /// Indexed by version and [`Scope`].
    aggregated: [[OnceLock<Document>; 3]; 2],
}

/// The contents of an aggregated discovery document.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scope {
    Core,
    LocalGroups,
    /// Includes the resources that only peers serve.
    AllGroups,
}

impl Discovery {
    /// Returns an APIGroupDiscoveryList.
    pub(crate) fn aggregated(&self, table: &Table, version: discovery::Aggregated, scope: Scope) -> &Document {
        self.aggregated[version as usize][scope as usize].get_or_init(|| {
            let mut list = discovery::aggregated(table, scope == Scope::Core, version);
            if scope == Scope::AllGroups {
                self.peers.merge_into(&mut list["items"]);
            }
            if scope != Scope::Core {
                self.merge(&mut list["items"], DiscoveryFormat::Aggregated);
            }
            Document::json(&list)
        })
    }

    fn merge(&self, groups: &mut Value, form: DiscoveryFormat) {
        if let Some(groups) = groups.as_array_mut() {
            super::merge(groups, form, &self.versions);
        }
    }

    /// Returns the APIGroupList.
    pub fn groups(&self, table: &Table) -> &Value {
        self.groups.get_or_init(|| {
            let mut list = discovery::groups(table);
            self.merge(&mut list["groups"], DiscoveryFormat::Plain);
            list
        })
    }
}

impl super::Aggregator {
    /// Returns the cached discovery documents of `catalog` and the aggregated APIs.
    pub fn discovery(&self, catalog: &Arc<Catalog>) -> Arc<Discovery> {
        let (versions, catalog) = (self.routing_table(), Arc::downgrade(catalog));
        let others: Vec<_> = versions.remotes().map(|remote| remote.state()).collect();
        let peers = self.peer_resources.load_full();
        let mut state = self.discovery.lock();
        if !state.catalog.ptr_eq(&catalog)
            || !Arc::ptr_eq(&state.versions, &versions)
            || !Arc::ptr_eq(&state.peers, &peers)
            || !same_pointers(&state.others, &others)
        {
            *state = Arc::new(Discovery { catalog, versions, others, peers, ..Discovery::default() });
        }
        state.clone()
    }
}
