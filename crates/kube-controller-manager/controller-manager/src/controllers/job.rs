//! Queues a Job when it or one of its pods changes.

use std::collections::HashMap;
use std::time::Duration;

use client::{Change, Key};
use controllers::job::{self, FailureBackoff, ObservedState};
use controllers::meta::Meta;
use controllers::metrics::{JOB_SKIPS, Sample};
use controllers::plan::Op;
use controllers::pods::TRACKING_FINALIZER;
use controllers::selector::Labels;
use controllers::{Failure, Plan, selector};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::indexes::Indexes;
use crate::informers::Caches;
use crate::work::{Controller, WorkQueue, adopters};

/// The name prefix in the key of a pod whose Job may be gone. A Job's name cannot contain a slash.
const ORPHAN_KEY_PREFIX: &str = "pods/";

struct JobController {
    caches: Caches,
    indexes: Indexes,
    /// The UID and failure backoff of each unfinished Job.
    backoffs: Mutex<HashMap<Key, (String, FailureBackoff)>>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("job");
    work.enqueue_on_change(&mut setup.informers.jobs);
    work.enqueue_owner::<Job, Pod>(&mut setup.informers.pods);
    let selects = |job: &Job, labels: Option<&Labels>| {
        job.spec
            .as_ref()
            .and_then(|spec| spec.selector.as_ref())
            .is_some_and(|wanted| selector::matches(wanted, labels))
    };
    work.enqueue_adopters(&mut setup.informers.pods, adopters(&setup.caches.jobs, selects));
    enqueue_orphan_pods(setup, &work);
    setup.samples.record_on_change(&mut setup.informers.jobs, job::metrics::external_manager_samples);
    setup.samples.record_on_change(&mut setup.informers.pods, job::metrics::finalizer_samples);
    let controller =
        JobController { caches: setup.caches.clone(), indexes: setup.indexes.clone(), backoffs: Mutex::default() };
    Built { skips: Some(&JOB_SKIPS), ..built(work, setup.flags.concurrent_job_syncs, controller) }
}

/// Queues pods with the tracking finalizer whose Job is missing or has just been deleted.
fn enqueue_orphan_pods(setup: &mut Setup, work: &WorkQueue) {
    let key = |pod: &Pod| Key::new(pod.namespace(), &format!("{ORPHAN_KEY_PREFIX}{}", pod.name()));
    let (queue, caches) = (work.clone(), setup.caches.clone());
    setup.informers.pods.on_change(move |change| {
        if finalizer_removal(&caches, change.object()).is_some() {
            queue.add(key(change.object()));
        }
    });
    let (queue, indexes) = (work.clone(), setup.indexes.clone());
    setup.informers.jobs.on_change(move |change| {
        let gone = match change {
            Change::Deleted(old) => old,
            Change::Updated { old, new } if old.uid() != new.uid() => old,
            _ => return,
        };
        let pods = indexes.pods.owned_and_orphans(gone.uid(), gone.namespace());
        pods.iter().filter(|pod| pod.has_finalizer(TRACKING_FINALIZER)).for_each(|pod| queue.add(key(pod)));
    });
}

fn finalizer_removal(caches: &Caches, pod: &Pod) -> Option<Op> {
    job::remove_orphan_finalizer(pod, |name| caches.jobs.get(&Key::new(pod.namespace(), name)))
}

impl Controller for JobController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        if let Some(name) = key.name.strip_prefix(ORPHAN_KEY_PREFIX) {
            let pod = self.caches.pods.get(&Key::new(&key.namespace, name));
            return Plan {
                ops: Vec::from_iter(pod.and_then(|pod| finalizer_removal(&self.caches, &pod))),
                ..Plan::default()
            };
        }
        let known = self.backoffs.lock().remove(key);
        let Some(job) = self.caches.jobs.get(key) else { return Plan::default() };
        let mut failures = known.filter(|(uid, _)| uid == job.uid()).unwrap_or_default().1;
        let pods = self.indexes.pods.owned_and_orphans(job.uid(), &key.namespace);
        let plan = job::plan(&ObservedState { job: &job, pods: &pods }, &mut failures, now);
        if job::finished_condition(&job).is_none() {
            self.backoffs.lock().insert(key.clone(), (job.uid().to_owned(), failures));
        }
        plan
    }

    fn samples(&self, key: &Key, plan: &Plan, code: u16, took: Duration) -> Vec<Sample> {
        self.caches
            .jobs
            .get(key)
            .map(|job| job::metrics::sync_samples(&job, plan, code != 200, took))
            .unwrap_or_default()
    }
}
