//! Batches quota updates: one request at a time writes the quotas of a namespace, on behalf of all that are waiting.
//!
//! A quota's status is updated by compare-and-swap before the object is written, so that two API servers cannot grant
//! the same capacity twice. Requests that arrive during an update are then evaluated together, in arrival order, and
//! share the next one. The first of them to get the lock handles the batch:
//!
//! ```text
//! a locks and writes     b, c and d queue     b locks and writes for b, c and d     c and d get their results
//! ```

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use api::{ApiError, meta};
use apiserver_storage::listers::Listers;
use apiserver_storage::objects::{Current, Swapped};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;
use registry::amounts::Amounts;
use registry::quota::{self, Demand};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Mutex, oneshot};

/// Namespaces share shards by their hash.
const SHARDS: usize = 256;

/// Reads and writes ResourceQuotas in the store, bypassing admission.
pub trait QuotaStorage: Listers {
    /// Reads a quota from the store rather than the cache.
    fn get_quota<'a>(&'a self, namespace: &'a str, name: &'a str) -> BoxFuture<'a, Result<Option<Current>, ApiError>>;

    /// Writes a quota if it is still at `revision`.
    fn update_quota<'a>(&'a self, quota: &'a Value, revision: u64) -> BoxFuture<'a, Result<Swapped, ApiError>>;
}

pub struct QuotaEvaluator(Box<[Shard]>);

#[derive(Default)]
struct Shard {
    batch_lock: Mutex<()>,
    waiting: parking_lot::Mutex<Vec<PendingCharge>>,
}

struct PendingCharge {
    namespace: Arc<str>,
    demand: Arc<Demand>,
    now: Timestamp,
    dry_run: bool,
    reply: oneshot::Sender<Result<Charge, ChargeError>>,
}

#[derive(Clone, Debug)]
pub enum ChargeError {
    /// A quota would be exceeded, or the object does not specify a resource that the quota tracks.
    Exceeded(String),
    Failed(ApiError),
}

/// The quota usage charged for a write. It stays charged unless it is released.
#[derive(Debug, Default)]
pub struct Charge(Vec<(Arc<Quota>, Amounts)>);

/// A quota as it is in the store.
#[derive(Clone, Debug)]
struct Quota {
    value: Value,
    revision: u64,
    typed: ResourceQuota,
}

impl Default for QuotaEvaluator {
    fn default() -> Self {
        Self((0..SHARDS).map(|_| Shard::default()).collect())
    }
}

impl QuotaEvaluator {
    pub async fn charge(
        &self,
        api: &dyn QuotaStorage,
        namespace: &str,
        demand: Demand,
        now: Timestamp,
        dry_run: bool,
    ) -> Result<Charge, ChargeError> {
        let (shard, namespace, demand) = (self.shard(namespace), Arc::<str>::from(namespace), Arc::new(demand));
        loop {
            let (reply, mut answered) = oneshot::channel();
            let pending = PendingCharge { namespace: namespace.clone(), demand: demand.clone(), now, dry_run, reply };
            shard.waiting.lock().push(pending);
            let batch_lock = tokio::select! {
                biased;
                reply = &mut answered => match reply {
                    Ok(reply) => return reply,
                    // The request that was evaluating the batch has been cancelled.
                    Err(_) => continue,
                },
                batch_lock = shard.batch_lock.lock() => batch_lock,
            };
            process_batch(api, &namespace, shard.take(&namespace)).await;
            drop(batch_lock);
            if let Ok(reply) = answered.await {
                return reply;
            }
        }
    }

    fn shard(&self, namespace: &str) -> &Shard {
        let mut hasher = DefaultHasher::new();
        namespace.hash(&mut hasher);
        &self.0[usize::try_from(hasher.finish() % SHARDS as u64).expect("less than the shards")]
    }
}

impl Shard {
    /// Takes the pending charges of a namespace whose requests are still waiting.
    fn take(&self, namespace: &str) -> Vec<PendingCharge> {
        let mut waiting = self.waiting.lock();
        let (taken, left) =
            std::mem::take(&mut *waiting).into_iter().partition(|pending| &*pending.namespace == namespace);
        *waiting = left;
        let taken: Vec<PendingCharge> = taken;
        taken.into_iter().filter(|pending| !pending.reply.is_closed()).collect()
    }
}

impl Charge {
    /// Merges charges to release them in one write. Released separately, only the first would still find the quota at
    /// its revision.
    fn merge(&mut self, other: Self) {
        for (quota, added) in other.0 {
            match self.0.iter_mut().find(|(own, _)| Arc::ptr_eq(own, &quota)) {
                Some((_, sum)) => sum.add(&added),
                None => self.0.push((quota, added)),
            }
        }
    }

    /// Releases the charge of a write that did not happen. A quota that has changed since may have been recalculated
    /// without this charge, so it is left to the controller to correct.
    pub async fn refund(self, api: &dyn QuotaStorage) {
        for (charged, added) in self.0 {
            let mut typed = charged.typed.clone();
            quota::refund(&mut typed, &added);
            if let Err(error) = api.update_quota(&charged.with_used(&typed), charged.revision).await {
                tracing::debug!(%error, "failed to roll back ResourceQuota usage");
            }
        }
    }
}

impl Quota {
    fn new(value: Value, revision: u64) -> Result<Self, ApiError> {
        let typed = ResourceQuota::deserialize(&value).map_err(ApiError::internal)?;
        Ok(Self { value, revision, typed })
    }

    fn of(current: Current) -> Result<Self, ApiError> {
        Self::new(current.value, current.revision)
    }

    fn read(bytes: &[u8]) -> Result<Self, ApiError> {
        let value: Value = serde_json::from_slice(bytes).map_err(ApiError::internal)?;
        let revision = meta::resource_version(&value).parse().map_err(ApiError::internal)?;
        Self::new(value, revision)
    }

    fn with_used(&self, changed: &ResourceQuota) -> Value {
        let mut value = self.value.clone();
        let used = changed.status.as_ref().and_then(|s| s.used.as_ref());
        value["status"]["used"] = serde_json::to_value(used).expect("amounts have string keys");
        value
    }
}

/// A request being evaluated: what it adds to each quota, and how much of that has been written.
struct ChargeRequest {
    pending: PendingCharge,
    verdict: Result<Vec<Amounts>, ChargeError>,
    written: Vec<(Arc<Quota>, Amounts)>,
}

impl ChargeRequest {
    fn usage_for_quota(&self, of: usize) -> Option<&Amounts> {
        self.verdict.as_ref().ok().map(|parts| &parts[of]).filter(|part| !part.is_empty())
    }
}

/// Evaluates a batch, writes its usage, and responds to each request.
async fn process_batch(api: &dyn QuotaStorage, namespace: &str, pending: Vec<PendingCharge>) {
    if pending.is_empty() {
        return;
    }
    let (mut quotas, verdicts) = match evaluate_confirming_denials(api, namespace, &pending).await {
        Ok(evaluate_confirmed) => evaluate_confirmed,
        Err(error) => (Vec::new(), pending.iter().map(|_| Err(ChargeError::Failed(error.clone()))).collect()),
    };
    let requests = pending.into_iter().zip(verdicts);
    let mut requests: Vec<ChargeRequest> =
        requests.map(|(pending, verdict)| ChargeRequest { pending, verdict, written: Vec::new() }).collect();
    for (at, quota) in quotas.iter_mut().enumerate() {
        write_quota_usage(api, quota, at, &mut requests).await;
    }
    let mut unused = Charge::default();
    for case in requests {
        let charge = Charge(case.written);
        match case.verdict {
            // The request may have been cancelled, which leaves its charge unused.
            Ok(_) => {
                case.pending.reply.send(Ok(charge)).err().and_then(Result::ok).into_iter().for_each(|c| unused.merge(c))
            }
            Err(why) => {
                // One quota may have been charged before another one refused.
                unused.merge(charge);
                let _ = case.pending.reply.send(Err(why));
            }
        }
    }
    unused.refund(api).await;
}

type Verdicts = Vec<Result<Vec<Amounts>, ChargeError>>;

/// Evaluates a batch against the cached quotas. The cache may lag, so a denial is confirmed against the store.
async fn evaluate_confirming_denials(
    api: &dyn QuotaStorage,
    namespace: &str,
    pending: &[PendingCharge],
) -> Result<(Vec<Quota>, Verdicts), ApiError> {
    let cache = api.cached("resourcequotas");
    api.caches().wait_for_own_writes(cache).await?;
    let entries = cache.in_namespace(namespace);
    let cached = entries.iter().map(|e| Quota::new(e.value(), e.revision));
    let quotas: Vec<Quota> = cached.collect::<Result<_, _>>()?;
    let verdicts = evaluate(&quotas, pending);
    if verdicts.iter().all(Result::is_ok) {
        return Ok((quotas, verdicts));
    }
    let mut live = Vec::new();
    for quota in &quotas {
        let found = api.get_quota(namespace, meta::name(&quota.value)).await?;
        live.extend(found.map(Quota::of).transpose()?);
    }
    let verdicts = evaluate(&live, pending);
    Ok((live, verdicts))
}

/// Evaluates the requests in order. Each sees the usage of those before it.
fn evaluate(quotas: &[Quota], pending: &[PendingCharge]) -> Verdicts {
    let mut running: Vec<ResourceQuota> = quotas.iter().map(|q| q.typed.clone()).collect();
    let mut one = |pending: &PendingCharge| -> Result<Vec<Amounts>, ChargeError> {
        let parts = quota::admit(&running, &pending.demand, pending.now).map_err(ChargeError::Exceeded)?;
        if pending.dry_run {
            return Ok(vec![Amounts::default(); parts.len()]);
        }
        running.iter_mut().zip(&parts).for_each(|(quota, part)| quota::add_usage(quota, part));
        Ok(parts)
    };
    pending.iter().map(&mut one).collect()
}

/// Writes one quota for the whole batch. After a conflict, it keeps the requests that still fit.
async fn write_quota_usage(api: &dyn QuotaStorage, quota: &mut Quota, at: usize, requests: &mut [ChargeRequest]) {
    loop {
        let mut typed = quota.typed.clone();
        let parts: Vec<&Amounts> = requests.iter().filter_map(|case| case.usage_for_quota(at)).collect();
        if parts.is_empty() {
            return;
        }
        parts.into_iter().for_each(|part| quota::add_usage(&mut typed, part));
        let swapped = api.update_quota(&quota.with_used(&typed), quota.revision).await;
        let newer = match swapped {
            Ok(Swapped::Done(bytes)) => Quota::read(&bytes).map(Ok),
            Ok(Swapped::Conflict(newer)) => newer.map(Quota::of).transpose().map(Err),
            Err(error) => Err(error),
        };
        match newer {
            Ok(Ok(written)) => {
                let written = Arc::new(written);
                for case in requests.iter_mut() {
                    let part = case.usage_for_quota(at).cloned();
                    case.written.extend(part.map(|part| (written.clone(), part)));
                }
                return;
            }
            Ok(Err(Some(newer))) => {
                *quota = newer;
                reevaluate(&quota.typed, at, requests);
            }
            // The quota has been deleted, so it no longer applies.
            Ok(Err(None)) => return,
            Err(error) => {
                for case in requests.iter_mut().filter(|case| case.usage_for_quota(at).is_some()) {
                    case.verdict = Err(ChargeError::Failed(error.clone()));
                }
                return;
            }
        }
    }
}

fn reevaluate(quota: &ResourceQuota, at: usize, requests: &mut [ChargeRequest]) {
    let mut running = quota.clone();
    for case in requests {
        let Ok(parts) = &mut case.verdict else { continue };
        if parts[at].is_empty() {
            continue;
        }
        match quota::charge(&running, &case.pending.demand, case.pending.now) {
            Ok(part) => {
                quota::add_usage(&mut running, &part);
                parts[at] = part;
            }
            Err(why) => case.verdict = Err(ChargeError::Exceeded(why)),
        }
    }
}
