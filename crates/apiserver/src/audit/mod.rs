//! Who has done what: events of `audit.k8s.io/v1`, as far as a policy asks for them, in a file and for a webhook.
//! https://kubernetes.io/docs/tasks/debug/debug-cluster/audit/

mod log;
mod policy;
mod trail;
mod webhook;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use daemon::metrics::Metrics;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::config::duration;
use crate::webhook::Remote;
use log::{Limits, Log};
use policy::Policy;
pub use trail::Trail;

const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// Of all events that wait for the webhook.
const WAITING_BYTES: usize = 64 << 20;
/// For the last events, when the server ends.
const FLUSH: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Requests need not wait for their events
    Batch,
    /// They wait
    Blocking,
    /// They wait, and fail if the event of the stage RequestReceived is lost
    BlockingStrict,
}

#[derive(Clone, Debug, Args)]
#[group(id = "audit")]
pub struct Flags {
    /// A Policy of audit.k8s.io/v1: what is written down
    #[arg(long)]
    audit_policy_file: Option<PathBuf>,
    /// A file for the events, one in a line; `-` is the standard output
    #[arg(long, requires = "audit_policy_file")]
    audit_log_path: Option<PathBuf>,
    /// The log is written at once in every mode
    #[arg(long, value_enum, default_value = "blocking")]
    audit_log_mode: Mode,
    /// Megabytes after which it is put aside; 0 is never
    #[arg(long, default_value_t = 100)]
    audit_log_maxsize: u32,
    /// How many of those are kept; 0 is all
    #[arg(long, default_value_t = 100)]
    audit_log_maxbackup: usize,
    /// For how many days; 0 is for ever
    #[arg(long, default_value_t = 366)]
    audit_log_maxage: u32,
    /// A kubeconfig that names whom the events are sent
    #[arg(long, requires = "audit_policy_file")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Whether requests wait for it
    #[arg(long, value_enum, default_value = "batch")]
    audit_webhook_mode: Mode,
    /// Events that may wait for it
    #[arg(long, default_value = "10000")]
    audit_webhook_batch_buffer_size: std::num::NonZeroU32,
    #[arg(long, default_value = "400")]
    audit_webhook_batch_max_size: std::num::NonZeroUsize,
    #[arg(long, default_value = "30s", value_parser = duration)]
    audit_webhook_batch_max_wait: Duration,
    #[arg(long, default_value = "10s", value_parser = duration)]
    audit_webhook_initial_backoff: Duration,
}

pub struct Auditor {
    policy: Policy,
    log: Option<Mutex<Log>>,
    webhook: Option<(mpsc::Sender<webhook::Waiting>, Arc<Semaphore>)>,
    log_mode: Mode,
    webhook_mode: Mode,
    events: Counter,
    lost: Family<[(&'static str, &'static str); 1], Counter>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// What becomes of an event. It goes its way also when this is dropped.
#[derive(Default)]
pub struct Receipt {
    is_lost_by_strict_log: bool,
    /// From a webhook that is waited for; closed if the event is lost.
    delivery: Option<(oneshot::Receiver<()>, Mode)>,
}

impl Receipt {
    /// Waits for the backends that block, and tells whether all that are strict have the event.
    pub async fn wait(self) -> bool {
        if let Some((delivery, mode)) = self.delivery {
            let has_arrived = matches!(tokio::time::timeout(WEBHOOK_TIMEOUT, delivery).await, Ok(Ok(())));
            if !has_arrived && mode == Mode::BlockingStrict {
                return false;
            }
        }
        !self.is_lost_by_strict_log
    }
}

impl Flags {
    /// Needs a runtime.
    pub fn build(&self, metrics: &Metrics) -> anyhow::Result<Option<Arc<Auditor>>> {
        let Some(policy) = self.audit_policy_file.as_deref().map(Policy::read).transpose()? else { return Ok(None) };
        let (bytes, backups) = (u64::from(self.audit_log_maxsize) << 20, self.audit_log_maxbackup);
        let limits = Limits { bytes, backups, days: self.audit_log_maxage };
        let open = |path: &PathBuf| Log::new(path, limits).with_context(|| format!("cannot open {}", path.display()));
        let log = self.audit_log_path.as_ref().map(open).transpose()?.map(Mutex::new);
        let (events, lost, stop, tasks) = Default::default();
        let (log_mode, webhook_mode) = (self.audit_log_mode, self.audit_webhook_mode);
        let mut auditor = Auditor { policy, log, webhook: None, log_mode, webhook_mode, events, lost, stop, tasks };
        metrics.register(|all| {
            all.register("apiserver_audit_event", "Audit events that were made.", auditor.events.clone());
            all.register("apiserver_audit_error", "Audit events that a backend has lost.", auditor.lost.clone());
        });
        if let Some(file) = &self.audit_webhook_config_file {
            let is_awaited = webhook_mode != Mode::Batch;
            let sender = webhook::Sender {
                remote: Remote::webhook(file, WEBHOOK_TIMEOUT)?,
                max_size: self.audit_webhook_batch_max_size.get(),
                max_wait: if is_awaited { Duration::ZERO } else { self.audit_webhook_batch_max_wait },
                tries: if is_awaited { 1 } else { webhook::TRIES },
                backoff: self.audit_webhook_initial_backoff,
                lost: auditor.lost("webhook"),
            };
            let (queue, waiting) = mpsc::channel(self.audit_webhook_batch_buffer_size.get().try_into()?);
            auditor.tasks.spawn(sender.run(waiting, auditor.stop.clone()));
            auditor.webhook = Some((queue, Arc::new(Semaphore::new(WAITING_BYTES))));
        }
        Ok(Some(Arc::new(auditor)))
    }
}

impl Auditor {
    fn lost(&self, backend: &'static str) -> Counter {
        self.lost.get_or_create(&[("plugin", backend)]).clone()
    }

    fn record(&self, mut event: String) -> Receipt {
        let mut receipt = Receipt::default();
        self.events.inc();
        event.push('\n');
        if let Some(Err(error)) =
            self.log.as_ref().map(|log| log.lock().write(event.as_bytes(), jiff::Timestamp::now()))
        {
            tracing::error!(%error, "an audit event is lost");
            self.lost("log").inc();
            receipt.is_lost_by_strict_log = self.log_mode == Mode::BlockingStrict;
        }
        if let Some((queue, room)) = &self.webhook {
            let (delivered, delivery) = oneshot::channel();
            receipt.delivery = (self.webhook_mode != Mode::Batch).then_some((delivery, self.webhook_mode));
            let share = room.clone().try_acquire_many_owned(event.len().try_into().unwrap_or(u32::MAX));
            if !share.is_ok_and(|share| queue.try_send((event, share, delivered)).is_ok()) {
                self.lost("buffered").inc();
            }
        }
        receipt
    }

    /// When the last request has been answered.
    pub async fn flush(&self) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(FLUSH, self.tasks.wait()).await.is_err() {
            tracing::error!("the last audit events are lost: the webhook does not answer");
        }
    }
}
