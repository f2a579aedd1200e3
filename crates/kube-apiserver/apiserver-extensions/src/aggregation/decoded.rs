//! All APIServices, each decoded once for each of its revisions. Every group version of a CRD has one.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_storage::cache::Entry;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;

use super::availability;

#[derive(Default)]
pub(super) struct ApiServices {
    pub objects: Vec<APIService>,
    /// The entry of each object, and whether it is marked as available.
    sources: Vec<(Arc<Entry>, bool)>,
}

impl ApiServices {
    pub fn update(&mut self, entries: &[Arc<Entry>]) {
        let before = std::mem::take(self);
        let state = before.objects.into_iter().zip(&before.sources);
        let mut state: HashMap<_, _> =
            state.map(|(object, (entry, available))| ((&*entry.key, entry.revision), (object, *available))).collect();
        for entry in entries {
            let decode = || Some((entry.typed().ok()?, availability::is_available(&entry.value())));
            if let Some((object, available)) = state.remove(&(&*entry.key, entry.revision)).or_else(decode) {
                self.objects.push(object);
                self.sources.push((entry.clone(), available));
            }
        }
    }

    /// Returns each APIService, and whether it is marked as available.
    pub fn with_availability(&self) -> impl Iterator<Item = (&APIService, bool)> {
        self.objects.iter().zip(self.sources.iter().map(|(_, available)| *available))
    }
}
