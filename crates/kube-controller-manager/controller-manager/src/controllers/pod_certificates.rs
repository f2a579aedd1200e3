//! The publisher of the API server's ClusterTrustBundle, and the cleaner of PodCertificateRequests.

use std::time::Duration;

use client::Key;
use controllers::metrics::{Sample, TRUST_BUNDLE_DURATION, TRUST_BUNDLE_SYNCS};
use controllers::{Failure, Plan, pod_certificates};
use features::Gate;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;

use super::{Built, Setup, built, from_plan_fn};
use crate::informers::Cache;
use crate::work::Controller;

/// How often the publisher checks whether discovery has found the kind. An empty list sends no event.
const DISCOVERY_RECHECK: Duration = Duration::from_secs(10);

struct Publisher {
    bundles: Cache<ClusterTrustBundle>,
    pem: String,
}

pub fn publisher(setup: &mut Setup) -> Built {
    let work = setup.work_queue("ca_cert_publisher_cluster_trust_bundles");
    let pem = setup.flags.root_ca.clone().unwrap_or_default();
    if setup.flags.features().is_on(Gate::ClusterTrustBundle) && !pem.is_empty() {
        let queue = work.clone();
        setup.informers.trust_bundles.on_change(move |_| queue.add(Key::default()));
        work.add(Key::default());
    }
    built(work, 1, Publisher { bundles: setup.caches.trust_bundles.clone(), pem })
}

impl Controller for Publisher {
    fn samples(&self, _key: &Key, _plan: &Plan, code: u16, took: Duration) -> Vec<Sample> {
        [TRUST_BUNDLE_SYNCS.of(1), TRUST_BUNDLE_DURATION.of(took.as_secs_f64())]
            .map(|sample| sample.with("code", &code.to_string()))
            .into()
    }

    fn plan(&self, _key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        if !self.bundles.is_served() {
            return Plan { requeue_after: Some(DISCOVERY_RECHECK), ..Plan::default() };
        }
        pod_certificates::publish_trust_bundle(&self.pem, &self.bundles.list())
    }
}

pub fn cleaner(setup: &mut Setup) -> Built {
    let work = setup.work_queue("podcertificaterequest_cleaner");
    work.enqueue_on_change(&mut setup.informers.certificate_requests);
    let requests = setup.caches.certificate_requests.clone();
    from_plan_fn(work, 1, move |key, now| Some(pod_certificates::delete_if_old(&*requests.get(key)?, now)))
}
