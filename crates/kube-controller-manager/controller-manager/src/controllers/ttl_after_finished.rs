//! Queues a Job with `ttlSecondsAfterFinished` when it changes.

use controllers::ttl_after_finished;

use super::{Built, Setup, from_plan_fn};

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("ttl_jobs_to_delete");
    work.enqueue_if(&mut setup.informers.jobs, |job| {
        job.spec.as_ref().is_some_and(|spec| spec.ttl_seconds_after_finished.is_some())
    });
    let (jobs, workers) = (setup.caches.jobs.clone(), setup.flags.concurrent_ttl_after_finished_syncs);
    from_plan_fn(work, workers, move |key, now| Some(ttl_after_finished::plan(&*jobs.get(key)?, now)))
}
