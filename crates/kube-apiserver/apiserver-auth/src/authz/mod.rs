//! Authorization. By default, kubelets are authorized by the pods on their node and all users by RBAC, both evaluated
//! from the watch cache. Flags can select other authorizers.

mod abac;
pub mod bootstrap;
mod chain;
pub mod escalation;
pub mod index;
mod metrics;
pub mod node;
pub mod rules;
mod webhook;

use std::sync::Arc;

use anyhow::Context as _;
use api::ApiError;
use apiserver_model::authz::{Attributes, Authorize, Decision};
use apiserver_model::blocking;
use apiserver_model::config_file::Reloadable;
use apiserver_model::egress::Dialer;
use apiserver_model::user::{MASTERS, User};
use apiserver_storage::cache::Caches;
use futures::FutureExt as _;
use k8s_openapi::api::rbac::v1::PolicyRule;
use tokio::sync::Semaphore;

use self::chain::{AuthorizerType, Chain, Entry};
use self::index::{Index, Rbac};
use self::node::Nodes;

pub use self::chain::Flags;

/// The group of nodes whose certificate has expired.
const EXPIRED_NODES: &str = "coxswain:expired-nodes";
const OVERLOADED: &str = "too many requests are waiting for an authorization webhook";

/// Returns the error if a request was not allowed and an authorization webhook could not be consulted.
pub fn webhook_failure(decision: &Decision) -> Option<&str> {
    decision.reason.lines().find(|line| !decision.allowed && [webhook::FAILED, OVERLOADED].contains(line))
}

pub struct Authorizer {
    rbac: Arc<Rbac>,
    nodes: Arc<Nodes>,
    configured: Reloadable<Chain>,
}

impl Authorizer {
    /// Builds the authorizer chain, which reaches its webhooks through `dialer`. Needs a Tokio runtime.
    pub fn new(
        caches: &Arc<Caches>,
        flags: &Flags,
        metrics: &daemon::metrics::Metrics,
        dialer: Dialer,
    ) -> anyhow::Result<Self> {
        const MISSING_KINDS: &str = "internal error: kinds required for authorization are not registered";
        let sources: Option<_> = index::RESOURCES.iter().map(|path| caches.get(path).cloned()).collect();
        let rbac = Arc::new(Rbac::new(sources.context(MISSING_KINDS)?));
        let nodes = Arc::new(Nodes::new(caches).context(MISSING_KINDS)?);
        let configured = flags.build_chain(metrics, dialer)?;
        if configured.get().allows_all() {
            tracing::warn!(
                "the AlwaysAllow authorizer gives every authenticated user, ServiceAccount and node full access to the \
                 cluster; anonymous authentication is disabled"
            );
        }
        Ok(Self { rbac, nodes, configured })
    }

    pub async fn decide_async(&self, user: &User, attrs: &Attributes) -> Decision {
        decide(&self.configured.get().0, &self.rbac, &self.nodes, user, attrs).await
    }

    /// Decides synchronously, for the rare checks within a write. It blocks this thread while a webhook is called.
    pub fn decide(&self, user: &User, attrs: &Attributes) -> Decision {
        block_on_decision(self.decide_async(user, attrs))
    }

    /// Returns a function that decides later or on another thread.
    pub fn decision_fn(&self) -> impl Fn(&User, &Attributes) -> Decision + Send + Sync + use<> {
        let (configured, rbac, nodes) = (self.configured.get(), self.rbac.clone(), self.nodes.clone());
        move |user, attrs| block_on_decision(decide(&configured.0, &rbac, &nodes, user, attrs))
    }

    pub fn authorize(&self, user: &User, attrs: &Attributes) -> Result<(), ApiError> {
        self.decide(user, attrs).enforce(user, attrs)
    }

    pub fn has_webhook(&self) -> bool {
        self.configured.get().0.iter().any(|entry| matches!(entry.authorizer, AuthorizerType::Webhook(_)))
    }

    /// Returns whether the AlwaysAllow authorizer is configured.
    pub fn allows_all(&self) -> bool {
        self.configured.get().allows_all()
    }

    /// Returns the rules of the configured authorizers. Unlike [`Self::rules_for`], it omits RBAC if that is not one.
    pub fn effective_rules(&self, user: &User, namespace: &str) -> Vec<PolicyRule> {
        let rules = |entry: &Entry| match &entry.authorizer {
            AuthorizerType::Rbac => self.rules_for(user, namespace),
            AuthorizerType::Abac(policies) => policies.rules(user, namespace),
            AuthorizerType::AlwaysAllow => rules::allow_all_rules().into(),
            AuthorizerType::Node | AuthorizerType::Webhook(_) | AuthorizerType::AlwaysDeny => Vec::new(),
        };
        self.configured.get().0.iter().flat_map(rules).collect()
    }

    /// Every rule that holds for a user in a namespace (and cluster-wide).
    pub(crate) fn rules_for(&self, user: &User, namespace: &str) -> Vec<PolicyRule> {
        let index = self.rbac.index();
        index.grants(user, namespace).filter_map(|g| index.rules(g)).flat_map(|r| r.to_vec()).collect()
    }

    /// Describes the roles that are bound to the user but do not exist.
    pub fn missing_roles(&self, user: &User, namespace: &str) -> Option<String> {
        let index = self.configured.get().has_rbac().then(|| self.rbac.index())?;
        join_errors(index.grants(user, namespace).filter(|g| index.rules(g).is_none()).map(|g| g.missing()).collect())
    }

    /// The rules of a role, as a binding would grant them.
    pub fn role(&self, kind: &str, namespace: &str, name: &str) -> Option<Arc<Vec<PolicyRule>>> {
        self.rbac.index().role(kind, namespace, name).cloned()
    }
}

async fn decide(configured: &[Entry], rbac: &Rbac, nodes: &Nodes, user: &User, attrs: &Attributes) -> Decision {
    if user.in_group(MASTERS) {
        return Decision::of(true, String::new());
    }
    let mut reasons = Vec::new();
    for entry in configured {
        let decision = match (&entry.authorizer, user.node_name()) {
            (AuthorizerType::Node, Some(node)) => {
                let error = nodes.decide(node, attrs).err();
                Decision::of(error.is_none(), error.unwrap_or_default())
            }
            (AuthorizerType::Node, None) => continue,
            (AuthorizerType::Rbac, _) => decide_by_rbac(&rbac.index(), user, attrs),
            (AuthorizerType::Webhook(webhook), _) => {
                Box::pin(webhook.decide(user, attrs, &entry.name, &entry.metrics)).await
            }
            (AuthorizerType::Abac(policies), _) if policies.allows(user, attrs) => Decision::of(true, String::new()),
            (AuthorizerType::Abac(_), _) => Decision::of(false, "No policy matched.".to_owned()),
            // An expired certificate must not give more than RBAC grants for its renewal.
            (AuthorizerType::AlwaysAllow, _) => Decision::of(!user.in_group(EXPIRED_NODES), String::new()),
            (AuthorizerType::AlwaysDeny, _) => Decision::of(false, "Everything is forbidden.".to_owned()),
        };
        if decision.allowed || decision.denied {
            let counter = if decision.allowed { &entry.allowed } else { &entry.denied };
            counter.inc();
            return decision;
        }
        reasons.extend(Some(decision.reason).filter(|reason| !reason.is_empty()));
    }
    Decision::of(false, reasons.join("\n"))
}

/// Blocks on a decision. It is ready at once if there is no webhook, or if its response is cached.
fn block_on_decision(decision: impl Future<Output = Decision>) -> Decision {
    /// Each waiter blocks a thread, and some threads must remain to receive the responses.
    static WAITING: Semaphore = Semaphore::const_new(64);
    let mut decision = std::pin::pin!(decision);
    match (decision.as_mut().now_or_never(), WAITING.try_acquire()) {
        (Some(decision), _) => decision,
        (None, Ok(_place)) => blocking::run_blocking(|| tokio::runtime::Handle::current().block_on(decision)),
        (None, Err(_)) => Decision::of(false, OVERLOADED.to_owned()),
    }
}

fn decide_by_rbac(index: &Index, user: &User, attrs: &Attributes) -> Decision {
    let mut missing = Vec::new();
    for grant in index.grants(user, &attrs.namespace) {
        match index.rules(grant) {
            Some(rules) if rules.iter().any(|rule| rules::allows(rule, attrs)) => {
                return Decision::of(true, format!("RBAC: allowed by {}", grant.reason(user)));
            }
            Some(_) => {}
            None => missing.push(grant.missing()),
        }
    }
    Decision::of(false, join_errors(missing).map(|all| format!("RBAC: {all}")).unwrap_or_default())
}

fn join_errors(mut errors: Vec<String>) -> Option<String> {
    errors.sort();
    errors.dedup();
    if errors.len() > 1 { Some(format!("[{}]", errors.join(", "))) } else { errors.pop() }
}

impl Authorize for Authorizer {
    fn decide(&self, user: &User, attributes: &Attributes) -> Decision {
        Authorizer::decide(self, user, attributes)
    }
}
