//! The resources of `batch/v1`: Jobs and CronJobs.

use super::namespaced;
use super::workload::count_field;
use crate::printers::batch;
use crate::table::{Resource, Sub};

const BATCH: (&str, &str) = ("batch", "v1");

pub(super) fn rows() -> Vec<Resource> {
    vec![
        namespaced(BATCH, "CronJob", "cronjobs")
            .short(&["cj"])
            .in_category_all()
            .subs(&[Sub::Status])
            .printed(batch::cron_job()),
        namespaced(BATCH, "Job", "jobs")
            .in_category_all()
            .subs(&[Sub::Status])
            .fields(&[("status.successful", |o| count_field(o, "/status/succeeded"))])
            .printed(batch::job()),
    ]
}
