//! Queues a CronJob when it or one of its Jobs changes.

use controllers::cron_job::{self, ObservedState};
use controllers::meta::Meta;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, Job};

use super::{Built, Setup, from_plan_fn};

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("cronjob");
    work.enqueue_on_change(&mut setup.informers.cron_jobs);
    work.enqueue_owner::<CronJob, Job>(&mut setup.informers.jobs);
    let local_zone = TimeZone::try_system().unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to determine the local time zone; CronJobs without spec.timeZone use UTC");
        TimeZone::UTC
    });
    let (cron_jobs, jobs) = (setup.caches.cron_jobs.clone(), setup.indexes.jobs.clone());
    from_plan_fn(work, setup.flags.concurrent_cron_job_syncs, move |key, now| {
        let cron_job = cron_jobs.get(key)?;
        let observed = ObservedState { cron_job: &cron_job, jobs: &jobs.of(cron_job.uid()), local_zone: &local_zone };
        Some(cron_job::plan(&observed, now))
    })
}
