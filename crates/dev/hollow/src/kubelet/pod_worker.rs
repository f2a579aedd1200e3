//! One task for each pod, which makes the requests of its lifecycle.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::api::{Failure, Reply, Request};
use super::node::Node;
use super::objects::{ObjectWatches, WatchedObject};
use super::pod_spec::{self, SERVICE_ACCOUNT};
use super::pod_status::{self, Step};
use super::reflector::Update;
use super::stats::{GaugeGuard, STATS};
use super::wire::{METADATA, Message, SPEC, message, meta};

/// The period at which the kubelet retries status updates.
const STATUS_RETRY: Duration = Duration::from_secs(10);
/// How soon a starting pod has a new status, which the kubelet sends without waiting for [`STATUS_RETRY`].
const NEXT_STATUS_DELAY: Duration = Duration::from_secs(1);
const INITIAL_MOUNT_BACKOFF: Duration = Duration::from_millis(500);
const MAX_MOUNT_BACKOFF: Duration = Duration::from_secs(122);
/// A token is refreshed after this share of its lifetime, or at [`MAX_TOKEN_AGE`].
const TOKEN_REFRESH_FRACTION: f64 = 0.8;
const MAX_TOKEN_AGE: Duration = Duration::from_secs(86_400);

/// The random start makes it unlikely that two processes assign the same pod IPs.
static NEXT_IP: LazyLock<AtomicU32> = LazyLock::new(|| AtomicU32::new(rand::random()));

/// The pods of one node.
pub struct Pods {
    node: Rc<Node>,
    objects: Option<Rc<ObjectWatches>>,
    by_uid: BTreeMap<Rc<str>, WorkerHandle>,
}

struct WorkerHandle {
    progress: Rc<Progress>,
    is_listed: bool,
    _task: AbortOnDropHandle<()>,
    _counted: GaugeGuard,
}

/// The next step, by the newest version of the pod in a watch event or a response.
struct Progress {
    version: Cell<u64>,
    step: Cell<Step>,
    changed: Notify,
}

impl Progress {
    fn observe(&self, pod: Message<'_>) {
        let version = pod.at(METADATA).text(meta::RESOURCE_VERSION).parse().unwrap_or(0);
        if version > self.version.get() {
            self.version.set(version);
            self.step.set(pod_status::next_step(pod));
            self.changed.notify_waiters();
        }
    }

    async fn wait_until_past(&self, step: Step) {
        while self.step.get() == step {
            self.changed.notified().await;
        }
    }
}

impl Pods {
    /// Without `objects`, pods start without their ConfigMaps and Secrets.
    pub fn new(node: Rc<Node>, objects: Option<ObjectWatches>) -> Self {
        Self { node, objects: objects.map(Rc::new), by_uid: BTreeMap::new() }
    }

    pub fn apply(&mut self, update: Update<'_>) {
        match update {
            Update::Listing => self.by_uid.values_mut().for_each(|entry| entry.is_listed = false),
            Update::Listed => self.by_uid.retain(|_, entry| entry.is_listed),
            Update::Delete(pod) => drop(self.by_uid.remove(pod.at(METADATA).text(meta::UID))),
            Update::Put(pod) => match self.by_uid.get_mut(pod.at(METADATA).text(meta::UID)) {
                Some(entry) => {
                    entry.is_listed = true;
                    entry.progress.observe(pod);
                }
                None => self.add(pod),
            },
        }
    }

    fn add(&mut self, pod: Message<'_>) {
        let metadata = pod.at(METADATA);
        let uid: Rc<str> = metadata.text(meta::UID).into();
        let progress = Rc::new(Progress { version: Cell::new(0), step: Cell::new(Step::Done), changed: Notify::new() });
        progress.observe(pod);
        let worker = Box::new(Worker {
            node: self.node.clone(),
            objects: self.objects.clone(),
            progress: progress.clone(),
            path: format!("/api/v1/namespaces/{}/pods/{}", metadata.text(meta::NAMESPACE), metadata.text(meta::NAME)),
            uid: uid.clone(),
            unmounted: Some(pod.0.into()),
            watched: Vec::new(),
            tokens: Vec::new(),
            finish_at: None,
            announced: None,
        });
        let task = AbortOnDropHandle::new(tokio::task::spawn_local(worker.run()));
        self.by_uid.insert(
            uid,
            WorkerHandle { progress, is_listed: true, _task: task, _counted: GaugeGuard::new(&STATS.pods) },
        );
    }
}

struct Token {
    path: String,
    request: Box<[u8]>,
    refresh_after: Duration,
    due: Instant,
}

struct Worker {
    node: Rc<Node>,
    objects: Option<Rc<ObjectWatches>>,
    progress: Rc<Progress>,
    path: String,
    uid: Rc<str>,
    /// The encoded pod, until `watched` and `tokens` are filled from it.
    unmounted: Option<Box<[u8]>>,
    /// Each object, and whether it is optional.
    watched: Vec<(Rc<WatchedObject>, bool)>,
    tokens: Vec<Token>,
    finish_at: Option<Instant>,
    /// The last step whose Events were recorded, so that a retry does not repeat them.
    announced: Option<Step>,
}

impl Worker {
    /// Short-lived futures are boxed, so that a running pod takes little memory.
    async fn run(mut self: Box<Self>) {
        let progress = self.progress.clone();
        loop {
            let step = progress.step.get();
            match step {
                Step::Accept | Step::Ready | Step::Kill => {}
                Step::Start | Step::Run | Step::Finish => tokio::select! {
                    biased;
                    () = progress.wait_until_past(step) => continue,
                    () = Box::pin(self.mount_volumes(step)) => {}
                },
                Step::Delete => return drop(tokio::task::spawn_local(self.delete())),
                Step::Done => {
                    (self.unmounted, self.watched) = (None, Vec::new());
                    progress.wait_until_past(step).await;
                    continue;
                }
            }
            if let Some(deadline) = self.idle_until(step) {
                let _ = timeout_at(deadline, progress.wait_until_past(step)).await;
                continue;
            }
            match Box::pin(self.report_status(step)).await {
                Ok(()) if progress.step.get() != step => {}
                Err(Failure::Status(404)) => return,
                result => sleep(retry_delay(step, result).mul_f64(rand::random_range(0.5..1.5))).await,
            }
        }
    }

    /// Returns when a running pod next needs attention, or `None` if there is a status to report now.
    fn idle_until(&mut self, step: Step) -> Option<Instant> {
        let now = Instant::now();
        let end = match step {
            Step::Run => now + MAX_TOKEN_AGE,
            Step::Finish => {
                *self.finish_at.get_or_insert(now + Duration::from_millis(self.node.flags.run_milliseconds))
            }
            _ => return None,
        };
        (end > now).then(|| self.tokens.iter().map(|token| token.due).fold(end, Instant::min))
    }

    /// Requests the tokens that are due. Before the start, also waits for ConfigMaps and Secrets. It can be cancelled.
    async fn mount_volumes(&mut self, step: Step) {
        if let Some(pod) = self.unmounted.take() {
            self.read_volumes(Message(&pod));
        }
        for token in self.tokens.iter_mut().filter(|token| token.due <= Instant::now()) {
            let mut backoff = INITIAL_MOUNT_BACKOFF;
            while self.node.api.call(Request::protobuf(Method::POST, &token.path, token.request.clone())).await.is_err()
            {
                sleep(backoff).await;
                backoff = MAX_MOUNT_BACKOFF.min(backoff * 2);
            }
            STATS.token_requests.inc();
            token.due = Instant::now() + token.refresh_after;
        }
        if step == Step::Start {
            for (object, is_optional) in &self.watched {
                object.wait_until_available(*is_optional).await;
            }
        }
    }

    fn read_volumes(&mut self, pod: Message<'_>) {
        let (namespace, name) = (pod.at(METADATA).text(meta::NAMESPACE), pod.at(METADATA).text(meta::NAME));
        if let Some(objects) = &self.objects {
            let watch = |it: &pod_spec::Reference<'_>| (objects.watch(&self.node.api, namespace, it), it.is_optional);
            self.watched = pod_spec::references(pod).iter().map(watch).collect();
        }
        for (audience, seconds) in pod_spec::tokens(pod).filter(|_| self.node.flags.kubelet.token_requests) {
            let spec = if audience.is_empty() { message() } else { message().with(1, audience) };
            let bound_object = message().with(1, "Pod").with(2, "v1").with(3, name).with(4, &*self.uid);
            let request = message().with(METADATA, "").with(SPEC, spec.with(3, bound_object).integer(4, seconds));
            self.tokens.push(Token {
                path: format!(
                    "/api/v1/namespaces/{namespace}/serviceaccounts/{}/token",
                    pod.at(SPEC).text(SERVICE_ACCOUNT)
                ),
                request: request.envelope("authentication.k8s.io/v1", "TokenRequest").into(),
                refresh_after: Duration::from_secs(seconds).mul_f64(TOKEN_REFRESH_FRACTION).min(MAX_TOKEN_AGE),
                due: Instant::now(),
            });
        }
        self.tokens.shrink_to_fit();
    }

    /// Reads the pod and patches its status, as the kubelet's status manager does.
    async fn report_status(&mut self, step: Step) -> Result<(), Failure> {
        let reply = self.node.api.call(Request::get(&self.path)).await?;
        self.observe(&reply)?;
        if self.progress.step.get() != step {
            return Ok(());
        }
        if self.announced.replace(step) != Some(step) {
            self.record_events(reply.object(), step);
        }
        let [_, a, b, c] = NEXT_IP.fetch_add((step == Step::Start).into(), Ordering::Relaxed).to_be_bytes();
        let (path, pod_ip) = (format!("{}/status", self.path), Ipv4Addr::new(10, a, b, c));
        let patch = Request::patch(
            &path,
            &pod_status::patch(reply.object(), step, self.node.address, pod_ip, Timestamp::now()),
        );
        let reply = self.node.api.call(patch).await?;
        STATS.pod_status_updates.inc();
        self.observe(&reply)
    }

    /// Fails with 404 if another pod has taken the name.
    fn observe(&self, reply: &Reply) -> Result<(), Failure> {
        if reply.object().at(METADATA).text(meta::UID) != &*self.uid {
            return Err(Failure::Status(404));
        }
        self.progress.observe(reply.object());
        Ok(())
    }

    fn record_events(&self, pod: Message<'_>, step: Step) {
        for container in pod_spec::containers(pod) {
            let list = if container.is_init { "initContainers" } else { "containers" };
            let record = |reason: &str, text: &str| {
                self.node.events.record("Pod", pod, &format!("spec.{list}{{{}}}", container.name), reason, text);
            };
            if step == Step::Start {
                record("Pulled", &format!("Container image {:?} already present on machine", container.image));
                record("Created", "Container created");
                record("Started", "Container started");
            } else if step == Step::Kill && container.keeps_running() {
                record("Killing", &format!("Stopping container {}", container.name));
            }
        }
    }

    /// Runs as a separate task, because the watch event that aborts the worker can arrive before the response.
    async fn delete(mut self: Box<Self>) {
        self.watched.clear();
        // The DeleteOptions set a grace period of zero, and the UID as a precondition.
        let options = message().integer(1, 0).with(2, message().with(1, &*self.uid)).envelope("v1", "DeleteOptions");
        // Retry while the node still has the pod, whose `WorkerHandle` holds the other reference to `progress`.
        while Rc::strong_count(&self.progress) > 1 {
            match self.node.api.call(Request::protobuf(Method::DELETE, &self.path, options.clone())).await {
                Ok(_) => {
                    STATS.pod_deletes.inc();
                    return;
                }
                Err(Failure::Status(404 | 409)) => return,
                Err(_) => sleep(STATUS_RETRY).await,
            }
        }
    }
}

/// Returns the mean wait before a status is reported again. Upstream's Node authorizer often denies the first request
/// for a new pod, because it learns of the pod later than the node does.
fn retry_delay(step: Step, result: Result<(), Failure>) -> Duration {
    let is_starting = matches!(step, Step::Accept | Step::Start);
    if is_starting && result == Err(Failure::Status(403)) { NEXT_STATUS_DELAY } else { STATUS_RETRY }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_authorizer_does_not_delay_a_start_by_a_whole_period() {
        let delay = |step, code| retry_delay(step, Err(Failure::Status(code))).as_secs();
        assert_eq!([delay(Step::Accept, 403), delay(Step::Accept, 500), delay(Step::Kill, 403)], [1, 10, 10]);
    }
}
