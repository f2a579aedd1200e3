//! The scheduling loop: takes a pod, decides, passes the result to a writer task, and sleeps when idle.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use daemon::CancellationToken;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;
use tokio_util::task::TaskTracker;

use crate::core::{Binding, Core, Effect, GroupResult};
use crate::devices::ClaimWrites;
use crate::pod_groups::extender_rounds::ExtenderRounds;
use crate::slots::{HeldSlots, WriteSlots};
use crate::writer::{BindResult, Writer};

/// The maximum number of concurrent writes for the members of one pod group.
const MAX_CONCURRENT_MEMBERS: usize = 16;
const YIELD_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the time by Tokio's clock, which simulations control.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// What the informers, the loop and the writers share.
pub struct Shared {
    pub core: Mutex<Core>,
    /// Wakes the loop after a change.
    pub wake: Notify,
    synced: AtomicBool,
}

impl Shared {
    pub fn new(core: Core) -> Arc<Self> {
        Arc::new(Shared { core: Mutex::new(core), wake: Notify::new(), synced: AtomicBool::new(false) })
    }

    /// Changes the state, and wakes the loop.
    fn update<T>(&self, change: impl FnOnce(&mut Core) -> T) -> T {
        let result = change(&mut self.core.lock());
        self.wake.notify_one();
        result
    }

    /// Records that all informers have synced.
    pub(crate) fn set_synced(&self) {
        self.synced.store(true, Ordering::Release);
    }

    pub fn is_synced(&self) -> bool {
        self.synced.load(Ordering::Acquire)
    }
}

/// Schedules pods until the token is cancelled, then waits for the writes in progress.
pub async fn run(shared: Arc<Shared>, writer: Arc<Writer>, token: CancellationToken) {
    let (tasks, mut yielded) = (TaskTracker::new(), tokio::time::Instant::now());
    let writing = shared.core.lock().metrics.running_tasks_gauge();
    while !token.is_cancelled() {
        let woken = shared.wake.notified();
        match next_effect(&shared) {
            Ok((effect, slots)) => {
                tasks.spawn(run_write_task(shared.clone(), writer.clone(), effect, slots, writing.clone()));
            }
            Err(deadline) => {
                tokio::select! { () = token.cancelled() => break, () = woken => {}, () = sleep_until(deadline) => {} }
            }
        }
        // Yield regularly, because this task also renews the Lease.
        if yielded.elapsed() > YIELD_INTERVAL {
            tokio::task::yield_now().await;
            yielded = tokio::time::Instant::now();
        }
    }
    tasks.close();
    tasks.wait().await;
}

/// Returns the next effect with its write slots, or else when to try again.
fn next_effect(shared: &Shared) -> Result<(Effect, HeldSlots), Option<Instant>> {
    let (mut core, now) = (shared.core.lock(), now());
    let Some(effect) = core.run_next_cycle(now) else {
        return Err(core.next_wakeup().into_iter().chain(core.queue.slots.next_blocked_at(now)).min());
    };
    let slots = take_write_slots(&mut core.queue.slots, &effect, now);
    Ok((effect, slots))
}

fn take_write_slots(slots: &mut WriteSlots, effect: &Effect, now: Instant) -> HeldSlots {
    let pod = match effect {
        Effect::Bind(binding) => &binding.pod,
        Effect::Report(report) => &report.pod,
        Effect::BindVolumes(selection) => &selection.pod,
        Effect::WriteClaims(writes) => &writes.pod,
        Effect::FilterNodes(request) => &request.pod,
        Effect::ProcessPreemption(request) => &request.pod,
        Effect::CallGroupExtenders(exchange) => &exchange.members.first().expect("a group has members").pod,
        Effect::Group(GroupResult { group, effects, .. }) => {
            let namespace = group.metadata.namespace.as_deref().unwrap_or_default();
            return slots.take(namespace, effects.len().clamp(1, MAX_CONCURRENT_MEMBERS), now);
        }
        Effect::Scheduled(group) => return slots.take(group.metadata.namespace.as_deref().unwrap_or_default(), 1, now),
    };
    slots.take(&pod.namespace, 1, now)
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}

async fn run_write_task(shared: Arc<Shared>, writer: Arc<Writer>, effect: Effect, slots: HeldSlots, writing: Gauge) {
    writing.inc();
    if AssertUnwindSafe(execute_boxed(&shared, &writer, effect)).catch_unwind().await.is_err() {
        tracing::error!("scheduler API write task panicked; exiting so that its pod is not left unscheduled");
        std::process::exit(1);
    }
    writing.dec();
    shared.update(|core| core.queue.slots.release(slots));
}

fn execute_boxed<'a>(shared: &'a Shared, writer: &'a Writer, effect: Effect) -> BoxFuture<'a, ()> {
    match effect {
        // Bindings are the most frequent effect, and their own future is much smaller than the general one.
        Effect::Bind(binding) => Box::pin(bind(shared, writer, binding)),
        effect => Box::pin(execute(shared, writer, effect)),
    }
}

async fn execute(shared: &Shared, writer: &Writer, effect: Effect) {
    match effect {
        Effect::Report(report) => {
            let begun = Instant::now();
            let evicted = writer.report_failure(&report).await;
            if !report.victims.is_empty() {
                shared.core.lock().metrics.record_eviction(evicted, begun.elapsed());
            }
            if !evicted {
                shared.update(|core| core.back_off(&report.pod, now()));
            }
            if let Some(release) = report.release {
                let writes = ClaimWrites { pod: report.pod, steps: vec![release], awaited_node: None };
                execute_boxed(shared, writer, Effect::WriteClaims(writes)).await;
            }
        }
        Effect::BindVolumes(selection) => {
            let Err(why) = writer.bind_volumes(&selection).await else { return };
            let report = shared.update(|core| core.volume_binding_failed(&selection, &why, now()));
            if let Some(report) = report {
                writer.report_failure(&report).await;
            }
        }
        Effect::Group(GroupResult { group, effects, failure }) => {
            let mut writes = Vec::from_iter(effects.into_iter().map(|effect| execute_boxed(shared, writer, effect)));
            for batch in writes.chunks_mut(MAX_CONCURRENT_MEMBERS) {
                futures::future::join_all(batch).await;
            }
            if failure.is_some() {
                writer.write_group_condition(&group, failure.as_deref()).await;
            }
        }
        Effect::Scheduled(group) => {
            if !writer.write_group_condition(&group, None).await {
                shared.core.lock().group_status_failed(&group, now());
            }
        }
        Effect::WriteClaims(writes) => {
            let outcomes = writer.write_claims(&writes).await;
            shared.update(|core| core.claims_written(&writes, outcomes, now()));
        }
        Effect::ProcessPreemption(request) => {
            let response = writer.extenders.process_preemption(&request).await.map_err(|error| format!("{error:#}"));
            let report = shared.update(|core| core.handle_preempt_response(request, response, now()));
            if let Some(report) = report {
                execute_boxed(shared, writer, Effect::Report(report)).await;
            }
        }
        Effect::FilterNodes(request) => {
            let choice = writer.extenders.filter_nodes(&request).await;
            let effect = shared.update(|core| core.nodes_filtered(request, choice, now()));
            if let Some(effect) = effect {
                execute_boxed(shared, writer, effect).await;
            }
        }
        Effect::CallGroupExtenders(exchange) => call_extenders_for_group(shared, writer, exchange).await,
        Effect::Bind(binding) => bind(shared, writer, binding).await,
    }
}

async fn bind(shared: &Shared, writer: &Writer, binding: Binding) {
    let begun = Instant::now();
    let outcome = writer.bind(&binding).await;
    let ended = Instant::now();
    if outcome == BindResult::Bound {
        writer.post_bind(&binding).await;
    }
    shared.update(|core| finish_binding(core, &binding, &outcome, [ended - begun, ended.elapsed()]));
}

async fn call_extenders_for_group(shared: &Shared, writer: &Writer, exchange: ExtenderRounds) {
    let mut choices = Vec::new();
    for batch in exchange.filter_requests.chunks(MAX_CONCURRENT_MEMBERS) {
        choices.extend(
            futures::future::join_all(batch.iter().map(|request| writer.extenders.filter_nodes(request))).await,
        );
    }
    let mut victims = Vec::new();
    for request in &exchange.preempt_requests {
        victims.push(writer.extenders.process_preemption(request).await.map_err(|error| format!("{error:#}")));
    }
    shared.update(|core| core.handle_group_responses(exchange, choices, victims, now()));
}

fn finish_binding(core: &mut Core, binding: &Binding, outcome: &BindResult, [bind, post_bind]: [Duration; 2]) {
    let status = if *outcome == BindResult::Bound { "Success" } else { "Error" };
    // The API requests for volumes and devices count as `Bind`. `PreBind` is only the wait for their results.
    core.metrics.record_extension_point("Bind", status, &binding.pod.scheduler_name, bind);
    if *outcome == BindResult::Bound {
        core.metrics.record_extension_point("PostBind", status, &binding.pod.scheduler_name, post_bind);
    }
    let now = now();
    match outcome {
        BindResult::Bound => core.binding_succeeded(binding, now),
        BindResult::Gone => core.binding_failed(binding, true, now),
        BindResult::Failed => core.binding_failed(binding, false, now),
    }
}
