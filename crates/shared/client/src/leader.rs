//! Leader election with a Lease. A leader that cannot renew the Lease within the deadline stops its work before another
//! instance may start. Standbys watch the Lease, and acquire it as soon as it is released or expires.
//!
//! On a slow machine, the work of taking over can make a new leader miss its renewals, and then do so again in every
//! term. An instance that has failed to renew therefore doubles its lease duration for the next term, until its
//! renewals have been on time for a while.

pub mod candidate;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use daemon::CancellationToken;
use futures::{StreamExt, TryFutureExt};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Api, PostParams, WatchEvent, WatchParams};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::metrics;
use crate::recorder::{Recorder, Type, reference};

/// These three durations are upstream's defaults.
pub const LEASE_DURATION: Duration = Duration::from_secs(15);
pub const RENEW_DEADLINE: Duration = Duration::from_secs(10);
pub const RETRY_PERIOD: Duration = Duration::from_secs(2);
/// The limit for doubling the lease duration.
const MAX_DOUBLED_DURATION: Duration = Duration::from_secs(16);
/// After this many consecutive prompt renewals, the lease duration returns to the configured value.
const RESET_AFTER_RENEWALS: u32 = 120;
/// A standby sets this Lease annotation, and each new term clears it.
const STANDBY: &str = "coxswain.io/standby";
/// After this many renewals without a standby, the leader switches to the longer (solo) lease duration.
const SOLO_AFTER: u32 = 5;
/// The longest pause after a failed attempt to acquire or renew the Lease, for example while the API server starts.
const ACQUIRE_RETRY: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct Election {
    pub namespace: String,
    pub name: String,
    /// The holder identity, which is unique per process. Upstream uses `<host>_<uuid>`.
    pub identity: String,
    pub lease_duration: Duration,
    pub renew_deadline: Duration,
    pub retry_period: Duration,
    /// How often the lease duration and the renew deadline have been doubled. Clones share it.
    pub doublings: Arc<AtomicU32>,
    pub tenure: LeadershipDeadline,
}

/// The time until which the leader may write. Clones share it. A process that was suspended can resume with pending
/// writes before it notices that it has lost the Lease, so writers check this deadline.
#[derive(Clone, Debug, Default)]
pub struct LeadershipDeadline(Arc<Mutex<Option<Instant>>>);

impl LeadershipDeadline {
    /// Returns a deadline that is fixed at `end`.
    pub fn until(end: Instant) -> Self {
        Self(Arc::new(Mutex::new(Some(end))))
    }

    /// Returns whether the deadline has passed. Always false without leader election.
    pub fn has_lapsed(&self) -> bool {
        self.0.lock().is_some_and(|until| Instant::now() >= until)
    }

    fn shorten_to(&self, limit: Duration) {
        let mut until = self.0.lock();
        *until = until.map(|until| until.min(Instant::now() + limit));
    }

    pub async fn wait_for_expiry(&self) {
        while !self.has_lapsed() {
            let until = *self.0.lock();
            match until {
                Some(until) => tokio::time::sleep_until(until).await,
                None => std::future::pending().await,
            }
        }
    }
}

impl Election {
    pub fn new(name: &str, identity: String) -> Self {
        Self {
            namespace: "kube-system".to_owned(),
            name: name.to_owned(),
            identity,
            lease_duration: LEASE_DURATION,
            renew_deadline: RENEW_DEADLINE,
            retry_period: RETRY_PERIOD,
            doublings: Arc::default(),
            tenure: LeadershipDeadline::default(),
        }
    }

    /// Returns the timing of a leader without a standby, which is never shorter than the configured one.
    fn without_standby(&self, lease_duration: Duration) -> Self {
        // A Lease holds whole seconds in 32 bits.
        let lease_duration = Duration::from_secs(lease_duration.as_secs().min(i32::MAX.unsigned_abs().into()));
        if lease_duration <= self.apply_doublings(self.lease_duration) {
            return self.clone();
        }
        Self {
            lease_duration,
            renew_deadline: (lease_duration * 2 / 3).max(self.apply_doublings(self.renew_deadline)),
            retry_period: (lease_duration / 6).max(self.retry_period),
            doublings: Arc::default(),
            ..self.clone()
        }
    }

    fn extend_leadership(&self, observed: &ObservedLease) {
        *self.tenure.0.lock() = observed.sent.map(|sent| sent + self.apply_doublings(self.renew_deadline));
    }

    fn apply_doublings(&self, configured: Duration) -> Duration {
        configured * (1 << self.doublings.load(Ordering::Relaxed))
    }

    /// Doubles the lease duration and the renew deadline. Call it only between terms, because the deadline must not
    /// exceed the duration that other instances have seen.
    fn double_durations(&self) {
        if 2 * self.apply_doublings(self.lease_duration) <= MAX_DOUBLED_DURATION {
            self.doublings.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The last observed state of the Lease. Expiry counts from when we first saw that state, so the holder's clock is
/// never compared with ours.
#[derive(Debug, Default)]
struct ObservedLease {
    version: Option<String>,
    since: Option<Instant>,
    /// How long the Lease is held from then on, unless it is renewed.
    duration: Duration,
    /// When our last write was sent. Other instances count from when it took effect, which may be long before the
    /// response arrived.
    sent: Option<Instant>,
    /// Whether the Lease had the [`STANDBY`] annotation when it was last read.
    has_standby: bool,
    /// Whether our last write acquired the Lease with the longer duration of a leader that has no standby.
    began_solo: bool,
}

/// A candidate's action on the [`STANDBY`] annotation.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    /// Sets the annotation while another instance leads, and clears it on acquiring the Lease. The value is the lease
    /// duration for a leader without a standby.
    Announcing(Duration),
    /// Leaves the annotation unchanged.
    Passive,
}

impl ObservedLease {
    fn observe(&mut self, lease: &Lease) {
        if self.version != lease.metadata.resource_version {
            let seconds = lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds).unwrap_or(0);
            let duration = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
            let version = lease.metadata.resource_version.clone();
            *self = Self { version, since: Some(Instant::now()), duration, ..Self::default() };
        }
    }

    /// Returns the time until the Lease expires.
    fn time_left(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| self.duration.saturating_sub(since.elapsed()))
    }
}

fn has_standby(lease: &Lease) -> bool {
    lease.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(STANDBY))
}

fn holder(lease: &Lease) -> &str {
    lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref()).unwrap_or_default()
}

/// Waits to become the leader, and runs `work` with a token that is cancelled when leadership is lost. Releases the
/// Lease on exit, so that the next leader need not wait. Returns true if leadership was lost, and false if `token` was
/// cancelled or the work finished.
///
/// Unless `solo` is zero, a leader without a standby holds the Lease for that long and renews it less often, and a
/// standby announces itself to restore the configured timing.
pub async fn run<F, Fut>(
    client: kube::Client,
    election: Election,
    solo: Duration,
    token: CancellationToken,
    work: F,
) -> bool
where
    F: FnOnce(CancellationToken) -> Fut,
    Fut: Future<Output = ()> + Send,
{
    let role = if solo.is_zero() { Role::Passive } else { Role::Announcing(solo) };
    let api: Api<Lease> = Api::namespaced(client.clone(), &election.namespace);
    metrics::set_leader(&election.name, false);
    let mut observed = ObservedLease::default();
    loop {
        match acquire_or_renew(&api, &election, role, &mut observed).await {
            Ok(true) => break,
            Ok(false) => {}
            Err(error) => tracing::debug!(%error, "failed to acquire leader election Lease; will retry"),
        }
        tokio::select! {
            () = token.cancelled() => return false,
            () = wait_until_free(&api, &election, role, &mut observed) => {}
        }
    }
    tracing::info!(lease = election.name, identity = election.identity, "became leader");
    report_leadership(&client, &election, true);
    election.without_standby(if observed.began_solo { solo } else { Duration::ZERO }).extend_leadership(&observed);
    let leading = token.child_token();
    let mut work = std::pin::pin!(work(leading.clone()));
    // Renewals stop at shutdown, so that a hanging write delays the standby no longer than a crash would.
    let term = async {
        if token.run_until_cancelled(keep_renewing(&api, &election, solo, &mut observed)).await.is_none() {
            election.tenure.shorten_to(election.apply_doublings(election.renew_deadline));
            election.tenure.wait_for_expiry().await;
        }
    };
    let is_done = tokio::select! {
        () = term => false,
        () = &mut work => true,
    };
    leading.cancel();
    // The Lease is not released while a pending write hangs, because that write may still succeed.
    if is_done && !election.tenure.has_lapsed() {
        release(&api, &election).await;
        return false;
    }
    report_leadership(&client, &election, false);
    // Work that is still running when the Lease expires is dropped, because another leader may have started.
    if !is_done {
        drop(tokio::time::timeout(election.lease_duration.saturating_sub(election.renew_deadline), work).await);
    }
    election.double_durations();
    !token.is_cancelled()
}

fn report_leadership(client: &kube::Client, election: &Election, leads: bool) {
    metrics::set_leader(&election.name, leads);
    let mut lease = Lease::default();
    (lease.metadata.name, lease.metadata.namespace) = (Some(election.name.clone()), Some(election.namespace.clone()));
    let message = format!("{} {}", election.identity, if leads { "became leader" } else { "stopped leading" });
    Recorder::new(client.clone(), &election.name, None).event(
        &reference(&lease),
        Type::Normal,
        "LeaderElection",
        message,
    );
}

/// Waits until the Lease may be free, or for a retry period if it cannot be watched.
async fn wait_until_free(api: &Api<Lease>, election: &Election, role: Role, observed: &mut ObservedLease) {
    if observed.time_left().is_zero() {
        // Another instance acquired the free Lease first, or the API server is unreachable.
        return tokio::time::sleep(election.retry_period.min(ACQUIRE_RETRY)).await;
    }
    let params = WatchParams::default().fields(&format!("metadata.name={}", election.name));
    let from = observed.version.clone().unwrap_or_default();
    let mut events = api.watch(&params, &from).try_flatten_stream().boxed();
    loop {
        let event = tokio::select! {
            event = events.next() => event,
            () = tokio::time::sleep(observed.time_left()) => return,
        };
        match event {
            Some(Ok(WatchEvent::Added(lease) | WatchEvent::Modified(lease))) if !holder(&lease).is_empty() => {
                observed.observe(&lease);
                if role != Role::Passive && !has_standby(&lease) {
                    return;
                }
            }
            Some(Ok(WatchEvent::Added(_) | WatchEvent::Modified(_) | WatchEvent::Deleted(_))) => return,
            Some(Ok(WatchEvent::Bookmark(_))) => {}
            Some(Ok(WatchEvent::Error(_)) | Err(_)) | None => {
                return tokio::time::sleep(election.retry_period.min(observed.time_left())).await;
            }
        }
    }
}

/// Renews the Lease until a renewal misses the deadline or another instance holds it.
async fn keep_renewing(api: &Api<Lease>, election: &Election, solo: Duration, observed: &mut ObservedLease) {
    let sent = |observed: &ObservedLease| observed.sent.expect("the lease has been written");
    let (mut renewed, mut prompt_renewals) = (sent(observed), 0);
    let mut why = "timed out renewing the Lease".to_owned();
    let solo = &election.without_standby(solo);
    let (mut current, mut solo_renewals) = if observed.began_solo { (solo, SOLO_AFTER + 1) } else { (election, 0) };
    let mut pause = current.retry_period;
    while renewed.elapsed() < current.apply_doublings(current.renew_deadline) {
        let left = move || current.apply_doublings(current.renew_deadline).saturating_sub(renewed.elapsed());
        tokio::time::sleep(pause.min(left())).await;
        let requested = if solo_renewals >= SOLO_AFTER { solo } else { election };
        match tokio::time::timeout(left(), acquire_or_renew(api, requested, Role::Passive, observed)).await {
            Ok(Ok(true)) => {
                let took = std::mem::replace(&mut renewed, sent(observed)).elapsed();
                prompt_renewals = if took < (current.retry_period + current.renew_deadline) / 2 {
                    RESET_AFTER_RENEWALS.min(prompt_renewals + 1)
                } else {
                    0
                };
                if prompt_renewals == RESET_AFTER_RENEWALS {
                    election.doublings.store(0, Ordering::Relaxed);
                }
                solo_renewals = if observed.has_standby { 0 } else { (solo_renewals + 1).min(SOLO_AFTER + 1) };
                // The longer renew deadline applies only if both the last write and the next have the longer lease
                // duration.
                current = if solo_renewals > SOLO_AFTER { solo } else { election };
                pause = current.retry_period;
                current.extend_leadership(observed);
            }
            Ok(Ok(false)) => {
                why = "another instance holds the Lease".to_owned();
                break;
            }
            // Any error is retried, even a conflict. The next attempt shows who holds the Lease.
            Ok(Err(error)) => (why, pause) = (error.to_string(), election.retry_period.min(ACQUIRE_RETRY)),
            Err(_) => break,
        }
    }
    tracing::warn!(lease = election.name, why, "lost leadership");
}

/// Acquires or renews the Lease. Returns false if another instance holds it.
async fn acquire_or_renew(
    api: &Api<Lease>,
    election: &Election,
    role: Role,
    observed: &mut ObservedLease,
) -> kube::Result<bool> {
    let found = api.get_opt(&election.name).await?;
    // Relisting at the start of a term can outlast the short deadline on a slow host.
    let solo = match role {
        Role::Announcing(duration) if !found.as_ref().is_some_and(has_standby) => {
            Some(election.without_standby(duration))
        }
        _ => None,
    };
    let election = solo.as_ref().unwrap_or(election);
    let Some(mut lease) = found else {
        let mut lease = Lease::default();
        lease.metadata.name = Some(election.name.clone());
        lease.metadata.namespace = Some(election.namespace.clone());
        lease.spec = Some(spec_as_holder(election, None, Timestamp::now()));
        (observed.sent, observed.began_solo) = (Some(Instant::now()), solo.is_some());
        return api.create(&PostParams::default(), &lease).await.map(|_| true);
    };
    let holder = holder(&lease);
    if holder != election.identity && !holder.is_empty() {
        observed.observe(&lease);
        if !observed.time_left().is_zero() {
            if role != Role::Passive && !has_standby(&lease) {
                lease.metadata.annotations.get_or_insert_default().insert(STANDBY.into(), election.identity.clone());
                // Records only the version: this write does not extend the holder's term.
                observed.version =
                    api.replace(&election.name, &PostParams::default(), &lease).await?.metadata.resource_version;
            }
            return Ok(false);
        }
    }
    if role != Role::Passive
        && let Some(annotations) = &mut lease.metadata.annotations
    {
        annotations.remove(STANDBY);
    }
    observed.has_standby = has_standby(&lease);
    (observed.sent, observed.began_solo) = (Some(Instant::now()), solo.is_some());
    lease.spec = Some(spec_as_holder(election, lease.spec.as_ref(), Timestamp::now()));
    api.replace(&election.name, &PostParams::default(), &lease).await.map(|_| true)
}

fn spec_as_holder(election: &Election, old: Option<&LeaseSpec>, now: Timestamp) -> LeaseSpec {
    let mut spec = old.cloned().unwrap_or_default();
    if spec.holder_identity.as_deref() != Some(&election.identity) {
        spec.lease_transitions = Some(spec.lease_transitions.map_or(0, |n| n + 1));
        spec.acquire_time = Some(MicroTime(now));
        spec.holder_identity = Some(election.identity.clone());
    }
    spec.lease_duration_seconds = i32::try_from(election.apply_doublings(election.lease_duration).as_secs()).ok();
    spec.renew_time = Some(MicroTime(now));
    spec
}

async fn release(api: &Api<Lease>, election: &Election) {
    let clearing = async {
        match clear_holder(api, election).await {
            // A renewal that was in flight when the work ended caused the conflict. There is at most one.
            Err(kube::Error::Api(status)) if status.code == 409 => clear_holder(api, election).await,
            outcome => outcome,
        }
    };
    // This is upstream's timeout, which outlasts a leader election in the store. If the API server is down, the request
    // fails immediately.
    match tokio::time::timeout(election.renew_deadline, clearing).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(lease = election.name, %error, "failed to release leader election Lease"),
        Err(_) => tracing::warn!(lease = election.name, "timed out releasing leader election Lease"),
    }
}

async fn clear_holder(api: &Api<Lease>, election: &Election) -> kube::Result<()> {
    let mut lease = api.get(&election.name).await?;
    let spec = lease.spec.get_or_insert_default();
    if spec.holder_identity.as_deref() == Some(&election.identity) {
        spec.holder_identity = Some(String::new());
        spec.lease_duration_seconds = Some(1);
        spec.renew_time = Some(MicroTime(Timestamp::now()));
        api.replace(&election.name, &PostParams::default(), &lease).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::AtomicUsize;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_change_of_hands_is_counted_and_a_renewal_is_not() {
        let election = Election::new("x", "me".into());
        let now = Timestamp::UNIX_EPOCH;
        let first = spec_as_holder(&election, None, now);
        assert_eq!((first.lease_transitions, first.holder_identity.as_deref()), (Some(0), Some("me")));
        let renewed = spec_as_holder(&election, Some(&first), now + Duration::from_secs(2));
        assert_eq!(renewed.lease_transitions, Some(0));
        assert_eq!(renewed.acquire_time, first.acquire_time);
        let other = spec_as_holder(&Election::new("x", "you".into()), Some(&renewed), now);
        assert_eq!(other.lease_transitions, Some(1));
    }

    /// An API server with one Lease; `refuses` says which renewals it refuses, by their number.
    fn server(refuses: fn(usize) -> bool) -> (kube::Client, Arc<AtomicUsize>) {
        let writes = Arc::new(AtomicUsize::new(0));
        let (seen, lease) = (writes.clone(), Arc::new(Mutex::new(json!({"metadata": {"name": "x"}}))));
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let (seen, lease) = (seen.clone(), lease.clone());
            async move {
                let written = request.method() == http::Method::PUT;
                let body = request.into_body().collect_bytes().await.expect("a body");
                let refused = written && refuses(seen.fetch_add(usize::from(written), Ordering::Relaxed));
                if written && !refused {
                    *lease.lock() = serde_json::from_slice(&body).expect("a lease");
                    lease.lock()["metadata"]["resourceVersion"] = seen.load(Ordering::Relaxed).to_string().into();
                }
                let conflict = json!({"status": "Failure", "message": "", "reason": "Conflict", "code": 409});
                let (code, answer) = if refused { (409, conflict) } else { (200, lease.lock().clone()) };
                let answer = kube::client::Body::from(answer.to_string().into_bytes());
                Ok::<_, Infallible>(http::Response::builder().status(code).body(answer).expect("a response"))
            }
        });
        (kube::Client::new(service, "default"), writes)
    }

    #[tokio::test(start_paused = true)]
    async fn one_refused_renewal_is_no_loss() {
        let (client, writes) = server(|write| write == 2);
        let token = CancellationToken::new();
        let work = |_| async {
            while writes.load(Ordering::Relaxed) < 6 {
                tokio::time::sleep(RETRY_PERIOD).await;
            }
            token.cancel();
        };
        assert!(!run(client, Election::new("x", "me".into()), Duration::ZERO, token.clone(), work).await);
    }

    #[tokio::test(start_paused = true)]
    async fn the_lease_is_given_back_though_a_last_renewal_comes_between() {
        let (client, _) = server(|write| write == 1);
        run(client.clone(), Election::new("x", "me".into()), Duration::ZERO, CancellationToken::new(), |_| async {})
            .await;
        assert_eq!(holder(&Api::default_namespaced(client).get("x").await.expect("it is there")), "");
    }

    #[tokio::test(start_paused = true)]
    async fn who_cannot_renew_has_stopped_when_the_lease_runs_out() {
        let (client, _) = server(|write| write > 0);
        let began = Instant::now();
        let never_ends = |_| std::future::pending();
        assert!(
            run(client, Election::new("x", "me".into()), Duration::ZERO, CancellationToken::new(), never_ends).await
        );
        assert!(began.elapsed() >= RENEW_DEADLINE && began.elapsed() <= LEASE_DURATION);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_for_the_work_no_longer_than_the_lease_lasts() {
        for (lingers, held_by) in [(RETRY_PERIOD, ""), (10 * LEASE_DURATION, "me")] {
            let ((client, writes), token, began) = (server(|_| false), CancellationToken::new(), Instant::now());
            let work = |_| async {
                token.cancel();
                tokio::time::sleep(lingers).await;
            };
            assert!(!run(client.clone(), Election::new("x", "me".into()), Duration::ZERO, token.clone(), work).await);
            assert!(began.elapsed() <= LEASE_DURATION && writes.load(Ordering::Relaxed) <= 2);
            assert_eq!(holder(&Api::default_namespaced(client).get("x").await.expect("it is there")), held_by);
        }
    }

    /// Regression test: on a slow machine, a controller manager lost its Lease a few seconds after every takeover.
    #[tokio::test(start_paused = true)]
    async fn a_lost_lease_doubles_the_duration_until_renewals_are_prompt() {
        // Three renewals fail after each of the first two take-overs.
        let (client, _) = server(|write| matches!(write, 1..=3 | 5..=7));
        let [lease_duration, renew_deadline, retry_period] = [2_000, 1_400, 500].map(Duration::from_millis);
        let election = Election { lease_duration, renew_deadline, retry_period, ..Election::new("x", "me".into()) };
        let seconds = || spec_as_holder(&election, None, Timestamp::UNIX_EPOCH).lease_duration_seconds;
        for (works, is_lost, next) in [(10, true, 4), (10, false, 4), (100, false, 2)] {
            let work = |_| tokio::time::sleep(Duration::from_secs(works));
            let lost = run(client.clone(), election.clone(), Duration::ZERO, CancellationToken::new(), work).await;
            assert_eq!((lost, seconds()), (is_lost, Some(next)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_clock_tells_a_frozen_leader_before_its_token_does() {
        let ((client, _), election) = (server(|_| false), Election::new("x", "me".into()));
        let (tenure, token) = (election.tenure.clone(), CancellationToken::new());
        let mut leader = std::pin::pin!(run(client, election, Duration::ZERO, token, |_| std::future::pending()));
        assert!(tokio::time::timeout(10 * LEASE_DURATION, &mut leader).await.is_err() && !tenure.has_lapsed());
        tokio::time::sleep(RENEW_DEADLINE).await;
        assert!(tenure.has_lapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_renews_slowly_only_without_a_standby() {
        const SOLO: Duration = Duration::from_secs(60);
        let (client, writes) = server(|_| false);
        let start = |name: &str| {
            let (election, token) = (Election::new("x", name.into()), CancellationToken::new());
            tokio::spawn(run(client.clone(), election, SOLO, token, |_| std::future::pending()))
        };
        // The holder, the duration and the writes per minute.
        let settled = async || {
            tokio::time::sleep(Duration::from_millis(30_100)).await;
            let before = writes.load(Ordering::Relaxed);
            tokio::time::sleep(SOLO).await;
            let lease: Lease = Api::default_namespaced(client.clone()).get("x").await.expect("it is there");
            let seconds = lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds).expect("a duration");
            format!("{} {seconds} {}", holder(&lease), writes.load(Ordering::Relaxed) - before)
        };
        let first = start("a");
        assert_eq!(settled().await, "a 60 6");
        first.abort();
        let restarted = start("a");
        assert_eq!(settled().await, "a 60 6");
        let _standby = start("b");
        assert_eq!(settled().await, "a 15 30");
        restarted.abort();
        assert_eq!(settled().await, "b 60 6");
    }

    #[tokio::test(start_paused = true)]
    async fn the_solo_deadline_applies_only_after_it_is_written() {
        // Write 0 prepares the Lease, and write 1 acquires it.
        let before = server(|write| write > SOLO_AFTER as usize + 1).0;
        let after = server(|write| write > SOLO_AFTER as usize + 2).0;
        let never_renewed = server(|write| write > 1).0;
        for (client, had_standby, seconds) in
            [(before, true, 10 + 10), (after, true, 12 + 40), (never_renewed, false, 40)]
        {
            let mut lease = Lease::default();
            lease.metadata.annotations = had_standby.then(|| [(STANDBY.into(), "me".into())].into());
            Api::default_namespaced(client.clone())
                .replace("x", &PostParams::default(), &lease)
                .await
                .expect("written");
            let (election, began) = (Election::new("x", "me".into()), Instant::now());
            let work = CancellationToken::cancelled_owned;
            assert!(run(client, election, Duration::from_secs(60), CancellationToken::new(), work).await);
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
