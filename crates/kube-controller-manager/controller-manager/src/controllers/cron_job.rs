//! Queues a CronJob when it or one of its Jobs changes.

use client::Key;
use controllers::cron_job::{self, Observed};
use controllers::meta::Meta;
use controllers::{Failure, Plan};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, Job};

use super::{Built, Setup, built};
use crate::indexes::Indexes;
use crate::informers::Cache;
use crate::work::Controller;

struct CronJobController {
    cron_jobs: Cache<CronJob>,
    indexes: Indexes,
    local_zone: TimeZone,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work("cronjob");
    work.on_self(&mut setup.informers.cron_jobs);
    work.on_owned::<CronJob, Job>(&mut setup.informers.jobs);
    let local_zone = TimeZone::try_system().unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to determine the local time zone; CronJobs without spec.timeZone use UTC");
        TimeZone::UTC
    });
    let controller =
        CronJobController { cron_jobs: setup.caches.cron_jobs.clone(), indexes: setup.indexes.clone(), local_zone };
    built(work, setup.flags.concurrent_cron_job_syncs, controller)
}

impl Controller for CronJobController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(cron_job) = self.cron_jobs.get(key) else { return Plan::default() };
        let jobs = self.indexes.jobs.of(cron_job.uid());
        cron_job::plan(&Observed { cron_job: &cron_job, jobs: &jobs, local_zone: &self.local_zone }, now)
    }
}
