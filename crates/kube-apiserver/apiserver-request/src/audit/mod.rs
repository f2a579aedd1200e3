//! Audit logging: writes the `audit.k8s.io/v1` events that a policy selects to a file and a webhook.
//! https://kubernetes.io/docs/tasks/debug/debug-cluster/audit/

pub(crate) mod context;
mod log;
mod policy;
mod status;
mod webhook;

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use apiserver_model::egress::Dialer;
use apiserver_model::webhook::RemoteClient;
use clap::{Args, ValueEnum};
use daemon::flags::BooleanArg as _;
use daemon::metrics::Metrics;
use gosyntax::duration::parse as duration;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::log::{Limits, Log};
use self::policy::Policy;

pub use self::context::AuditContext;

const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on all events that are queued for the webhook.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// How long shutdown waits for the last events to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Requests do not wait for their audit events to be delivered
    Batch,
    /// Requests wait until their audit events are recorded
    Blocking,
    /// Like blocking, and a request fails if its RequestReceived audit event cannot be recorded
    BlockingStrict,
}

#[derive(Clone, Debug, Args)]
#[group(id = "audit")]
pub struct Flags {
    /// Audit policy file (audit.k8s.io/v1 Policy) that selects which requests are recorded
    #[arg(long)]
    audit_policy_file: Option<PathBuf>,
    /// Audit log file, with one JSON event per line; `-` means standard output
    #[arg(long, requires = "audit_policy_file")]
    audit_log_path: Option<PathBuf>,
    /// How audit events are written to the log. Writes are always synchronous, so batch behaves like blocking
    #[arg(long, value_enum, default_value = "blocking")]
    audit_log_mode: Mode,
    /// Size in megabytes at which the audit log is rotated; 0 disables rotation
    #[arg(long, default_value_t = 100)]
    audit_log_maxsize: u32,
    /// Maximum number of rotated audit log files to keep; 0 means no limit
    #[arg(long, default_value_t = 100)]
    audit_log_maxbackup: usize,
    /// Maximum number of days to keep rotated audit log files; 0 means no limit
    #[arg(long, default_value_t = 366)]
    audit_log_maxage: u32,
    /// Compress rotated audit log files with gzip
    #[arg(long, default_value_t = false, boolean())]
    audit_log_compress: bool,
    /// Remove the request and response objects from oversized audit log events, and drop events that are still too
    /// large
    #[arg(long, default_value_t = false, boolean())]
    audit_log_truncate_enabled: bool,
    /// Maximum size in bytes of an audit log event, with --audit-log-truncate-enabled
    #[arg(long, default_value_t = 102_400)]
    audit_log_truncate_max_event_size: usize,
    /// Kubeconfig file of the audit webhook
    #[arg(long, requires = "audit_policy_file")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Whether requests wait for their events to be sent to the audit webhook
    #[arg(long, value_enum, default_value = "batch")]
    audit_webhook_mode: Mode,
    /// Maximum number of events buffered for the audit webhook
    #[arg(long, default_value = "10000")]
    audit_webhook_batch_buffer_size: std::num::NonZeroU32,
    /// Maximum number of events in one batch sent to the audit webhook
    #[arg(long, default_value = "400")]
    audit_webhook_batch_max_size: std::num::NonZeroUsize,
    /// How long to wait before sending an incomplete batch to the audit webhook
    #[arg(long, default_value = "30s", value_parser = duration)]
    audit_webhook_batch_max_wait: Duration,
    /// How long to wait before the first retry of a failed audit webhook request
    #[arg(long, alias = "audit-webhook-batch-initial-backoff", default_value = "10s", value_parser = duration)]
    audit_webhook_initial_backoff: Duration,
    /// Limit the rate of batches sent to the audit webhook. Applies only in batch mode
    #[arg(long, default_value_t = true, boolean())]
    audit_webhook_batch_throttle_enable: bool,
    /// Maximum average number of batches per second sent to the audit webhook
    #[arg(long, default_value_t = 10.0)]
    audit_webhook_batch_throttle_qps: f64,
    /// Maximum number of batches sent to the audit webhook in a burst
    #[arg(long, default_value = "15")]
    audit_webhook_batch_throttle_burst: std::num::NonZeroU16,
    /// Remove the request and response objects from oversized audit webhook events, and drop events that are still too
    /// large
    #[arg(long, default_value_t = false, boolean())]
    audit_webhook_truncate_enabled: bool,
    /// Maximum size in bytes of an audit webhook event, with --audit-webhook-truncate-enabled
    #[arg(long, default_value_t = 102_400)]
    audit_webhook_truncate_max_event_size: usize,
    /// Maximum size in bytes of the events in one audit webhook batch, with --audit-webhook-truncate-enabled
    #[arg(long, default_value_t = 10 << 20)]
    audit_webhook_truncate_max_batch_size: usize,
}

pub struct Auditor {
    policy: Policy,
    log: Option<Mutex<Log>>,
    webhook: Option<(mpsc::Sender<webhook::QueuedEvent>, Arc<Semaphore>)>,
    log_mode: Mode,
    webhook_mode: Mode,
    /// The size limit of one event, in bytes.
    log_max_bytes: usize,
    webhook_max_bytes: usize,
    events: Counter,
    lost: Family<[(&'static str, &'static str); 1], Counter>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// The outcome of writing an event. Dropping it does not cancel the delivery.
#[derive(Default)]
pub struct DeliveryReceipt {
    is_lost_by_strict_log: bool,
    /// Set for a blocking webhook. The channel is closed if the event is lost.
    delivery: Option<(oneshot::Receiver<()>, Mode)>,
}

impl DeliveryReceipt {
    /// Waits for the blocking backends, and returns whether all strict ones have recorded the event.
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
    /// Builds the auditor, or returns `None` if auditing is off. Needs a runtime.
    pub fn build(&self, metrics: &Metrics, dialer: &Dialer) -> anyhow::Result<Option<Arc<Auditor>>> {
        let Some(policy) = self.audit_policy_file.as_deref().map(Policy::read).transpose()? else { return Ok(None) };
        let (bytes, backups) = (u64::from(self.audit_log_maxsize) << 20, self.audit_log_maxbackup);
        let limits = Limits { bytes, backups, days: self.audit_log_maxage, compresses: self.audit_log_compress };
        let open = |path: &PathBuf| {
            Log::new(path, limits).with_context(|| format!("cannot open audit log {}", path.display()))
        };
        let log = self.audit_log_path.as_ref().map(open).transpose()?.map(Mutex::new);
        let (events, lost, stop, tasks) = Default::default();
        let (log_mode, webhook_mode) = (self.audit_log_mode, self.audit_webhook_mode);
        let max_bytes = |truncates, bytes| if truncates { bytes } else { usize::MAX };
        let log_max_bytes = max_bytes(self.audit_log_truncate_enabled, self.audit_log_truncate_max_event_size);
        let webhook_max_bytes =
            max_bytes(self.audit_webhook_truncate_enabled, self.audit_webhook_truncate_max_event_size);
        let mut auditor = Auditor {
            policy,
            log,
            webhook: None,
            log_mode,
            webhook_mode,
            log_max_bytes,
            webhook_max_bytes,
            events,
            lost,
            stop,
            tasks,
        };
        metrics.register(|all| {
            all.register("apiserver_audit_event", "Number of audit events generated", auditor.events.clone());
            all.register(
                "apiserver_audit_error",
                "Number of audit events that a backend failed to record",
                auditor.lost.clone(),
            );
        });
        if let Some(file) = &self.audit_webhook_config_file {
            let sender = self.webhook_sender(file, dialer, auditor.lost_events_counter("webhook"))?;
            let (queue, waiting) = mpsc::channel(self.audit_webhook_batch_buffer_size.get().try_into()?);
            auditor.tasks.spawn(sender.run(waiting, auditor.stop.clone()));
            auditor.webhook = Some((queue, Arc::new(Semaphore::new(MAX_QUEUED_BYTES))));
        }
        Ok(Some(Arc::new(auditor)))
    }

    /// Loads the policy and the webhook configuration, without opening the log. Needs a Tokio runtime.
    ///
    /// # Errors
    /// Fails if either is invalid.
    pub fn validate(&self, dialer: &Dialer) -> anyhow::Result<()> {
        Self { audit_log_path: None, ..self.clone() }.build(&Metrics::default(), dialer).map(drop)
    }

    fn webhook_sender(&self, file: &Path, dialer: &Dialer, lost: Counter) -> anyhow::Result<webhook::Sender> {
        let is_awaited = self.audit_webhook_mode != Mode::Batch;
        let qps = self.audit_webhook_batch_throttle_qps;
        let is_throttled = self.audit_webhook_batch_throttle_enable && !is_awaited;
        ensure!(!is_throttled || qps >= 0.001, "--audit-webhook-batch-throttle-qps must be at least 0.001");
        let room = self.audit_webhook_truncate_max_batch_size.checked_sub(self.audit_webhook_truncate_max_event_size);
        let room = if self.audit_webhook_truncate_enabled { room } else { Some(usize::MAX) };
        let room = room.context(
            "--audit-webhook-truncate-max-batch-size must be at least --audit-webhook-truncate-max-event-size",
        )?;
        Ok(webhook::Sender {
            remote: RemoteClient::webhook(file, WEBHOOK_TIMEOUT, dialer)?,
            max_size: self.audit_webhook_batch_max_size.get(),
            full_bytes: room.min(webhook::BATCH_BYTES),
            max_wait: if is_awaited { Duration::ZERO } else { self.audit_webhook_batch_max_wait },
            batch_interval: if is_throttled { Duration::from_secs_f64(qps.recip()) } else { Duration::ZERO },
            burst: self.audit_webhook_batch_throttle_burst.get().into(),
            tries: if is_awaited { 1 } else { webhook::MAX_ATTEMPTS },
            backoff: self.audit_webhook_initial_backoff,
            lost,
        })
    }
}

impl Auditor {
    fn lost_events_counter(&self, backend: &'static str) -> Counter {
        self.lost.get_or_create(&[("plugin", backend)]).clone()
    }

    fn record(&self, event: &Value) -> DeliveryReceipt {
        let (mut receipt, line) = (DeliveryReceipt::default(), format!("{event}\n"));
        self.events.inc();
        let write = |log: &Mutex<Log>| {
            let line = truncate_event(event, &line, self.log_max_bytes)
                .context("event exceeds --audit-log-truncate-max-event-size")?;
            anyhow::Ok(log.lock().write(line.as_bytes(), jiff::Timestamp::now())?)
        };
        if let Some(Err(error)) = self.log.as_ref().map(write) {
            tracing::error!(%error, "failed to write to the audit log; event dropped");
            self.lost_events_counter("log").inc();
            receipt.is_lost_by_strict_log = self.log_mode == Mode::BlockingStrict;
        }
        if let Some((queue, room)) = &self.webhook {
            let (delivered, delivery) = oneshot::channel();
            receipt.delivery = (self.webhook_mode != Mode::Batch).then_some((delivery, self.webhook_mode));
            let Some(line) = truncate_event(event, &line, self.webhook_max_bytes) else {
                self.lost_events_counter("truncate").inc();
                return receipt;
            };
            let share = room.clone().try_acquire_many_owned(line.len().try_into().unwrap_or(u32::MAX));
            if !share.is_ok_and(|share| queue.try_send((line.into_owned(), share, delivered)).is_ok()) {
                self.lost_events_counter("buffered").inc();
            }
        }
        receipt
    }

    /// Sends the remaining events. Call it after the last request has finished.
    pub async fn flush(&self) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(FLUSH_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::error!("timed out flushing to the audit webhook at shutdown; remaining events dropped");
        }
    }
}

/// Returns the event's line, reduced to at most `max_bytes`. It first drops the objects, then truncates the strings,
/// some of which the client controls.
fn truncate_event<'a>(event: &Value, line: &'a str, max_bytes: usize) -> Option<Cow<'a, str>> {
    if line.len() <= max_bytes {
        return Some(line.into());
    }
    let kept = event.as_object()?.iter().filter(|(key, _)| !matches!(key.as_str(), "requestObject" | "responseObject"));
    let mut short = Value::Object(kept.map(|(key, value)| (key.clone(), value.clone())).collect());
    short["annotations"]["audit.k8s.io/truncated"] = "true".into();
    let fits = |event: &Value| Some(format!("{event}\n")).filter(|line| line.len() <= max_bytes).map(Cow::from);
    fits(&short).or_else(|| {
        status::truncate_strings(&mut short, context::MAX_TEXT_CHARS);
        fits(&short)
    })
}
