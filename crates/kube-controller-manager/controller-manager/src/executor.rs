//! Executes plans. All controller writes go through here.
//!
//! Consecutive creates are sent in slow-start batches of 1, 2, 4, ..., so that a failure of all creates, as with an
//! exhausted quota, costs one request. Consecutive deletes run concurrently, and everything else in order. The first
//! group with a failure ends its sequence of the plan, and the rest is planned again from the new state.
//!
//! There are two exceptions. A status update may tolerate a conflict, so that other writers of an object cannot block
//! its controller. An independent write may be rejected, so that a webhook that protects one pod does not block the
//! writes to all others.
//!
//! A create that gets no response, or a server error, may still have succeeded. The executor therefore resolves
//! `generateName` itself, so that a retry finds the object instead of creating a second one.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use client::kube::{self, Client};
use client::leader::LeadershipDeadline;
use client::rate::RateLimiter;
use client::{Key, Recorder, recorder};
use controllers::metrics::Sample;
use controllers::plan::{Event, EventType, Guard, Op, Plan, Target, Verb};
use controllers::{Failure, Kind};
use daemon::CancellationToken;
use futures::stream::{self, StreamExt};
use k8s_openapi::api::authorization::v1::{SubjectAccessReview, SubjectAccessReviewSpec};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::expectations::AcceptedWrite;
use crate::request;

/// Longer than the API server's default `--request-timeout`, because webhooks can use all of that time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// The maximum number of concurrent requests per plan.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// The maximum number of concurrent writes per controller. The queues of its default priority level hold 300 requests
/// per namespace, and reject more.
const MAX_CONCURRENT_WRITES: usize = 204;
/// Additional concurrent writes per namespace, because namespaces with hanging webhooks can use up the shared ones.
const EXTRA_WRITES_PER_NAMESPACE: usize = 4;
/// How many generated names are tried for one object, as in the API server.
const MAX_NAME_ATTEMPTS: usize = 8;
const INITIAL_BATCH_SIZE: usize = 1;
/// How long to retry a create with an unknown outcome. A restarting API server is back by then.
const UNKNOWN_OUTCOME_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_ATTEMPTS: u32 = 4;
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LONGEST_RETRY: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The object changed concurrently. The informer will deliver the change.
    #[error("{what}: conflict with a concurrent change")]
    Conflict { what: String, exists: bool },
    #[error("{what}: {message}")]
    Refused { what: String, code: u16, message: String, causes: Vec<String>, create: bool, delete: bool },
    #[error("{what}: request timed out")]
    Timeout { what: String },
    #[error("{what}")]
    Transport {
        what: String,
        #[source]
        source: Box<kube::Error>,
    },
    #[error("{what}: access denied")]
    NotPermitted { what: String },
    #[error("{what} no longer exists or is being deleted")]
    OwnerGone { what: String },
    #[error("{what} exists but was expected to be absent")]
    UnexpectedlyPresent { what: String },
    #[error("request cancelled because this instance is no longer the leader")]
    NotLeader,
}

impl Error {
    /// Returns the failure that the next plan reports in a condition.
    pub fn failure(&self) -> Option<Failure> {
        match self {
            Self::Refused { message, create: true, .. } => {
                Some(Failure { reason: "FailedCreate", message: message.clone() })
            }
            Self::Refused { message, delete: true, .. } => {
                Some(Failure { reason: "FailedDelete", message: message.clone() })
            }
            _ => None,
        }
    }

    /// Returns the HTTP status code.
    pub fn code(&self) -> u16 {
        match self {
            Self::Refused { code, .. } => *code,
            Self::Conflict { .. } => 409,
            _ => 500,
        }
    }

    /// Whether admission or authorization may have denied the write. That includes 500, which an unreachable webhook
    /// causes. Only the message distinguishes that from a storage error, after which the write may have succeeded.
    fn is_denial(&self) -> bool {
        matches!(self, Self::Refused { code: 400 | 403 | 422 | 500, .. })
    }

    fn got_no_response(&self) -> bool {
        matches!(self, Self::Timeout { .. } | Self::Transport { .. })
    }

    /// Whether retrying is useless, because leadership is lost or the namespace is terminating.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::NotLeader)
            || matches!(self, Self::Refused { causes, .. } if causes.iter().any(|cause| cause == "NamespaceTerminating"))
    }
}

/// The result of executing a plan, including the writes that succeeded before a failure.
#[derive(Default)]
pub struct Execution {
    pub written: Vec<AcceptedWrite>,
    pub samples: Vec<Sample>,
    pub error: Option<Error>,
    /// An error that did not stop the plan, but still requires a retry.
    tolerated_error: Option<Error>,
    /// Objects whose remaining writes are skipped.
    skipped: HashSet<Target>,
}

impl Execution {
    fn skips(&self, op: &Op) -> bool {
        op.depends_on.iter().chain([&op.target]).any(|target| self.skipped.contains(target))
    }

    fn fail(&mut self, op: &Op, error: Error) {
        match error {
            Error::Conflict { .. } if op.conflict_is_ok => self.tolerated_error = Some(error),
            _ if (op.is_independent && !error.got_no_response()) || (op.denied_is_ok && error.is_denial()) => {
                self.skipped.insert(op.target.clone());
                self.tolerated_error = Some(error);
            }
            _ => self.error = Some(error),
        }
    }
}

#[derive(Clone)]
pub struct Executor {
    client: Client,
    /// The manager's own client, which may list everything. Many controllers' roles cannot read what they create.
    lister: Client,
    recorder: Recorder,
    rate: Option<Arc<RateLimiter>>,
    slots: Arc<Semaphore>,
    /// The per-namespace semaphores. Each exists while a write holds or awaits it.
    by_namespace: Arc<Mutex<HashMap<String, Weak<Semaphore>>>>,
    term: CancellationToken,
    tenure: LeadershipDeadline,
}

impl Executor {
    pub fn new(client: Client, lister: Client, recorder: Recorder) -> Self {
        Self {
            client,
            lister,
            recorder,
            rate: None,
            slots: Arc::new(Semaphore::new(MAX_CONCURRENT_WRITES)),
            by_namespace: Arc::default(),
            term: CancellationToken::new(),
            tenure: LeadershipDeadline::default(),
        }
    }

    /// Stops sending writes, even in the middle of a plan, once `term` is cancelled or `tenure` has lapsed.
    #[must_use]
    pub fn while_leading(self, term: CancellationToken, tenure: LeadershipDeadline) -> Self {
        Self { term, tenure, ..self }
    }

    #[must_use]
    pub fn with_rate(self, rate: Option<RateLimiter>) -> Self {
        Self { rate: rate.map(Arc::new), ..self }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn list_client(&self) -> &Client {
        &self.lister
    }

    /// Waits for the rate limit, and returns whether this instance still leads. For writes that are not part of a plan.
    pub async fn may_write(&self) -> bool {
        self.throttle().await;
        !self.term.is_cancelled() && !self.tenure.has_lapsed()
    }

    /// Waits for the client rate limit, if there is one.
    async fn throttle(&self) {
        if let Some(rate) = &self.rate {
            self.term.run_until_cancelled(rate.acquire()).await;
        }
    }

    pub async fn execute(&self, plan: &Plan) -> Execution {
        plan.events.iter().for_each(|event| self.emit_event(event, "", ""));
        let mut done = Execution { samples: plan.samples.clone(), ..Execution::default() };
        let mut first_error = None;
        for sequence in plan.ops.chunk_by(|a, b| a.sequence == b.sequence) {
            self.run_sequence(sequence, &mut done).await;
            first_error = first_error.or(done.error.take());
        }
        done.error = first_error.or(done.tolerated_error.take());
        done
    }

    async fn run_sequence(&self, ops: &[Op], done: &mut Execution) {
        let mut guards = HashMap::new();
        for group in ops.chunk_by(|a, b| a.is_create() && b.is_create() || a.is_delete() && b.is_delete()) {
            for op in group {
                if let Some(guard) = op.guard.as_ref().filter(|_| done.error.is_none()) {
                    self.check_precondition(guard, &mut guards).await.unwrap_or_else(|error| done.fail(op, error));
                }
            }
            let mut rest = &Vec::from_iter(group.iter().filter(|op| !done.skips(op)))[..];
            let mut size = if group[0].is_create() { INITIAL_BATCH_SIZE } else { group.len() };
            while !rest.is_empty() && done.error.is_none() {
                let (batch, later) = rest.split_at(size.min(rest.len()));
                self.run_pods_last(batch, done).await;
                (rest, size) = (later, size * 2);
            }
            if done.error.is_some() {
                break;
            }
        }
    }

    /// Creates pods after the rest of the batch, because a StatefulSet's pod needs its PVCs.
    async fn run_pods_last(&self, batch: &[&Op], done: &mut Execution) {
        let (pods, others): (Vec<&Op>, Vec<&Op>) =
            batch.iter().copied().partition(|op| op.is_create() && op.target.kind == Kind::of::<Pod>());
        self.run_batch(&others, done).await;
        if done.error.is_none() {
            self.run_batch(&pods, done).await;
        }
    }

    async fn run_batch(&self, batch: &[&Op], done: &mut Execution) {
        let requests: Vec<_> = batch.iter().map(|op| self.apply(op)).collect();
        let mut results = stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS);
        for op in batch {
            match results.next().await.expect("one result for each request") {
                Ok(written) => {
                    // A write without effect, because the object already existed or was gone, has been counted before.
                    done.samples.extend(op.samples.iter().filter(|_| written.is_some()).cloned());
                    done.written.extend(written);
                }
                Err(error) => {
                    done.samples.extend_from_slice(&op.failure_samples);
                    done.fail(op, error);
                }
            }
        }
    }

    async fn check_precondition(&self, guard: &Guard, known: &mut HashMap<Target, Option<Value>>) -> Result<(), Error> {
        let target = match guard {
            Guard::Alive { target, .. } | Guard::Absent { target, .. } | Guard::Unchanged { target, .. } => target,
            Guard::Permitted(reviews) => return self.check_permitted(reviews).await,
        };
        if !known.contains_key(target) {
            known.insert(target.clone(), self.read(target).await?);
        }
        check_guard(guard, known.get(target).and_then(Option::as_ref))
    }

    async fn check_permitted(&self, reviews: &[SubjectAccessReviewSpec]) -> Result<(), Error> {
        let target = Target { kind: Kind::of::<SubjectAccessReview>(), namespace: None, name: String::new() };
        let what = describe_target(&target);
        for spec in reviews {
            let review = SubjectAccessReview { spec: spec.clone(), ..SubjectAccessReview::default() };
            let asked = request::build(&target, &Verb::Create(json!(review)));
            let transport = |source| Error::Transport { what: what.clone(), source: Box::new(source) };
            let asked = asked.map_err(|error| transport(kube::Error::HttpError(error)))?;
            let answer: SubjectAccessReview = self.client.request(asked).await.map_err(transport)?;
            if answer.status.is_some_and(|status| status.allowed) {
                return Ok(());
            }
        }
        Err(Error::NotPermitted { what })
    }

    async fn read(&self, target: &Target) -> Result<Option<Value>, Error> {
        let what = describe_target(target);
        let found = request::get(&self.client, target).await;
        found.map_err(|source| Error::Transport { what, source: Box::new(source) })
    }

    fn namespace_slots(&self, namespace: &str) -> Arc<Semaphore> {
        let mut by_namespace = self.by_namespace.lock();
        if let Some(share) = by_namespace.get(namespace).and_then(Weak::upgrade) {
            return share;
        }
        by_namespace.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(EXTRA_WRITES_PER_NAMESPACE));
        by_namespace.insert(namespace.to_owned(), Arc::downgrade(&share));
        share
    }

    async fn apply(&self, op: &Op) -> Result<Option<AcceptedWrite>, Error> {
        self.throttle().await;
        let share = self.namespace_slots(op.target.namespace.as_deref().unwrap_or_default());
        let _slot = tokio::select! { biased; own = share.acquire() => own, shared = self.slots.acquire() => shared };
        if self.term.is_cancelled() {
            return Err(Error::NotLeader);
        }
        let result = if op.is_create() { self.create(op).await } else { self.send(op).await };
        match &result {
            Ok(None) if op.exists_is_ok => {}
            Ok(written) => {
                let name = written.as_ref().map_or(op.target.name.as_str(), |written| written.key.name.as_str());
                op.events.success.iter().for_each(|event| self.emit_event(event, name, ""));
            }
            Err(error @ Error::Refused { message, .. }) if !error.is_permanent() => {
                op.events.failure.iter().for_each(|event| self.emit_event(event, &op.target.name, message));
            }
            Err(_) => {}
        }
        result
    }

    /// Creates an object, retrying with another generated name if the first is taken.
    async fn create(&self, op: &Op) -> Result<Option<AcceptedWrite>, Error> {
        let mut tried = 0;
        loop {
            tried += 1;
            let generated = with_generated_name(op);
            match self.create_until_resolved(generated.as_ref().unwrap_or(op)).await {
                Err(Error::Conflict { exists: true, .. }) if generated.is_some() && tried < MAX_NAME_ATTEMPTS => {}
                Err(Error::Conflict { exists: true, .. }) if op.exists_is_ok => return Ok(None),
                outcome => return outcome,
            }
        }
    }

    /// Retries until the outcome is known. Otherwise the next plan could create a duplicate, or attach a disk to a
    /// second node.
    async fn create_until_resolved(&self, op: &Op) -> Result<Option<AcceptedWrite>, Error> {
        let (started, mut wait, mut attempt) = (Instant::now(), FIRST_RETRY, 0);
        loop {
            attempt += 1;
            let mut outcome = self.send(op).await;
            // A retry may be rejected because the first attempt succeeded, for example if that exhausted a quota.
            let may_have_succeeded = match &outcome {
                Err(Error::Refused { code: 500.., .. }) => true,
                Err(Error::Refused { .. } | Error::Conflict { .. }) => attempt > 1,
                _ => false,
            };
            if may_have_succeeded {
                outcome = self.find_created(op).await.and_then(|found| found.map_or(outcome, |found| Ok(Some(found))));
            }
            let is_unknown = outcome.as_ref().is_err_and(Error::got_no_response);
            if !is_unknown || (attempt >= MIN_ATTEMPTS && started.elapsed() > UNKNOWN_OUTCOME_TIMEOUT) {
                return outcome;
            }
            tokio::time::sleep(client::queue::jittered(wait)).await;
            wait = (wait * 2).min(LONGEST_RETRY);
        }
    }

    async fn find_created(&self, op: &Op) -> Result<Option<AcceptedWrite>, Error> {
        let all = request::path(&Target { name: String::new(), ..op.target.clone() }, None);
        let path = format!("{all}?fieldSelector=metadata.name%3D{}", op.target.name);
        match tokio::time::timeout(REQUEST_TIMEOUT, request::read(&self.lister, &path)).await {
            Ok(Ok(list)) => Ok(to_written(op, WriteResponse::deserialize(&list["items"][0]).unwrap_or_default())),
            Ok(Err(source)) => Err(Error::Transport { what: describe(op), source: Box::new(source) }),
            Err(_) => Err(Error::Timeout { what: describe(op) }),
        }
    }

    async fn send(&self, op: &Op) -> Result<Option<AcceptedWrite>, Error> {
        let what = describe(op);
        let request = request::build(&op.target, &op.verb).map_err(|error| Error::Refused {
            what: what.clone(),
            code: 400,
            message: error.to_string(),
            causes: Vec::new(),
            create: op.is_create(),
            delete: op.is_delete(),
        })?;
        if self.tenure.has_lapsed() {
            // Give up leadership. If a late Lease renewal kept it, this aborted plan would never be retried.
            self.term.cancel();
            return Err(Error::NotLeader);
        }
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, self.client.request(request)).await;
        match answer {
            Err(_) => Err(Error::Timeout { what }),
            Ok(Ok(answer)) => Ok(to_written(op, answer)),
            Ok(Err(kube::Error::Api(status))) => classify_rejection(op, what, &status),
            Ok(Err(source)) => Err(Error::Transport { what, source: Box::new(source) }),
        }
    }

    fn emit_event(&self, event: &Event, name: &str, error: &str) {
        let kind = match event.kind {
            EventType::Normal => recorder::Type::Normal,
            EventType::Warning => recorder::Type::Warning,
        };
        let mut message = Cow::Borrowed(event.message.as_str());
        for (mark, value) in [("{name}", name), ("{error}", error)] {
            if message.contains(mark) {
                message = Cow::Owned(message.replace(mark, value));
            }
        }
        self.recorder.event(&event.regarding, kind, &event.reason, message.into_owned());
    }
}

/// For a create with `generateName`, returns a copy with a generated name.
fn with_generated_name(op: &Op) -> Option<Op> {
    let Verb::Create(object) = &op.verb else { return None };
    if !op.target.name.is_empty() {
        return None;
    }
    let prefix = object["metadata"]["generateName"].as_str().filter(|prefix| !prefix.is_empty())?;
    let name = api::names::generate(prefix, uuid::Uuid::new_v4().as_u64_pair().0);
    let mut op = op.clone();
    if let Verb::Create(object) = &mut op.verb {
        object["metadata"]["name"] = name.as_str().into();
    }
    op.target.name = name;
    Some(op)
}

fn check_guard(guard: &Guard, found: Option<&Value>) -> Result<(), Error> {
    let is = |uid: &str| found.is_some_and(|object| object["metadata"]["uid"] == uid);
    match guard {
        Guard::Alive { target, uid } => {
            let deleting = found.is_some_and(|object| !object["metadata"]["deletionTimestamp"].is_null());
            let alive = is(uid) && !deleting;
            if alive { Ok(()) } else { Err(Error::OwnerGone { what: describe_target(target) }) }
        }
        Guard::Unchanged { target, version } => match found.map(api::meta::resource_version) == Some(version) {
            true => Ok(()),
            false => Err(Error::Conflict { what: describe_target(target), exists: false }),
        },
        Guard::Permitted(_) => Ok(()),
        Guard::Absent { target, uid } => {
            let back = if uid.is_empty() { found.is_some() } else { is(uid) };
            if back { Err(Error::UnexpectedlyPresent { what: describe_target(target) }) } else { Ok(()) }
        }
    }
}

fn classify_rejection(op: &Op, what: String, status: &kube::core::Status) -> Result<Option<AcceptedWrite>, Error> {
    let gone = request::is_gone(status) && !op.is_create();
    let exists = status.code == 409 && status.reason == "AlreadyExists";
    match status.code {
        // A missing object needs no deletion or update. A failed precondition of a deletion is not an error either.
        _ if gone => Ok(None),
        409 if op.is_delete() => Ok(None),
        code if code == 409 || client::is_replaced(status) => Err(Error::Conflict { what, exists }),
        _ => Err(Error::Refused {
            what,
            code: status.code,
            message: status.message.clone(),
            causes: status
                .details
                .iter()
                .flat_map(|details| &details.causes)
                .map(|cause| cause.reason.clone())
                .collect(),
            create: op.is_create(),
            delete: op.is_delete(),
        }),
    }
}

/// The response to a write: the object, or a Status for an immediate deletion.
#[derive(Default, Deserialize)]
struct WriteResponse {
    metadata: Option<ResponseMetadata>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResponseMetadata {
    name: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
}

fn to_written(op: &Op, answer: WriteResponse) -> Option<AcceptedWrite> {
    let (deleted, meta) = (op.is_delete(), answer.metadata.unwrap_or_default());
    let name = meta.name.as_deref().unwrap_or(&op.target.name);
    let uid = match &op.verb {
        Verb::Delete { uid, .. } => uid.clone().unwrap_or_default(),
        _ => meta.uid.unwrap_or_default(),
    };
    if uid.is_empty() {
        return None;
    }
    Some(AcceptedWrite {
        kind: op.target.kind.clone(),
        key: Key::new(op.target.namespace.as_deref().unwrap_or_default(), name),
        uid,
        version: meta.resource_version.and_then(|version| version.parse().ok()).unwrap_or_default(),
        deleted,
    })
}

fn describe(op: &Op) -> String {
    let verb = match op.verb {
        Verb::Create(_) => "create",
        Verb::Update { .. } => "update",
        Verb::Patch { .. } => "patch",
        Verb::Delete { .. } => "delete",
    };
    format!("{verb} {}", describe_target(&op.target))
}

fn describe_target(target: &Target) -> String {
    let namespace = target.namespace.as_deref().unwrap_or_default();
    format!("{} {namespace}/{}", target.kind.plural, target.name)
}

#[cfg(test)]
mod tests;
