//! Cached discovery documents that combine local and aggregated API groups.

use std::sync::{Arc, OnceLock, Weak};

use api::table::Table;
use apiserver_model::catalog::Catalog;
use apiserver_model::catalog::documents::{Document, are_the_same};
use schema::discovery;
use serde_json::Value;

use super::{Form, RemoteState, Versions};

/// Discovery documents, valid until the catalog, an APIService or the state of its server changes.
#[derive(Default)]
pub struct Discovery {
    catalog: Weak<Catalog>,
    versions: Arc<Versions>,
    others: Vec<Arc<RemoteState>>,
    groups: OnceLock<Value>,
    /// In each of its versions: of `/apis`, and of `/api`.
    pub(crate) aggregated: [[OnceLock<Document>; 2]; 2],
}

impl Discovery {
    pub(crate) fn merge(&self, groups: &mut Value, form: Form) {
        if let Some(groups) = groups.as_array_mut() {
            super::merge(groups, form, &self.versions);
        }
    }

    /// Returns the APIGroupList.
    pub fn groups(&self, table: &Table) -> &Value {
        self.groups.get_or_init(|| {
            let mut list = discovery::groups(table);
            self.merge(&mut list["groups"], Form::Plain);
            list
        })
    }
}

impl super::Aggregated {
    /// Returns the cached discovery documents of `catalog` and the aggregated APIs.
    pub fn discovery(&self, catalog: &Arc<Catalog>) -> Arc<Discovery> {
        let (versions, catalog) = (self.versions(), Arc::downgrade(catalog));
        let others: Vec<_> = versions.remotes().map(|remote| remote.known()).collect();
        let mut known = self.discovery.lock();
        if !known.catalog.ptr_eq(&catalog)
            || !Arc::ptr_eq(&known.versions, &versions)
            || !are_the_same(&known.others, &others)
        {
            *known = Arc::new(Discovery { catalog, versions, others, ..Discovery::default() });
        }
        known.clone()
    }
}
