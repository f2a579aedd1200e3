//! Queues a namespace when it or its `kube-root-ca.crt` ConfigMap changes.

use client::Key;
use controllers::meta::Meta;
use controllers::metrics::{ROOT_CA_DURATION, ROOT_CA_SYNCS, Sample};
use controllers::service_account::{self, ROOT_CA};
use controllers::{Failure, Plan};
use jiff::Timestamp;

use super::{Built, Setup, built};
use crate::informers::Caches;
use crate::work::Controller;

struct RootCaController {
    caches: Caches,
    pem: Option<String>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("root_ca_cert_publisher");
    work.enqueue_on_change(&mut setup.informers.namespaces);
    let queue = work.clone();
    setup.informers.config_maps.on_change(move |change| queue.add(Key::new("", change.object().namespace())));
    built(work, 2, RootCaController { caches: setup.caches.clone(), pem: setup.flags.root_ca.clone() })
}

impl Controller for RootCaController {
    fn samples(&self, _key: &Key, _plan: &Plan, code: u16, took: std::time::Duration) -> Vec<Sample> {
        [ROOT_CA_SYNCS.of(1), ROOT_CA_DURATION.of(took.as_secs_f64())]
            .map(|sample| sample.with("code", &code.to_string()))
            .into()
    }

    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        let (Some(namespace), Some(pem)) = (self.caches.namespaces.get(key), &self.pem) else {
            return Plan::default();
        };
        let current = self.caches.config_maps.get(&Key::new(&key.name, ROOT_CA));
        service_account::plan_root_ca(&namespace, current.as_deref(), pem)
    }
}
