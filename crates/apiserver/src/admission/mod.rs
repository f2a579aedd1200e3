//! Admission: what a write must pass beside validation. One plugin, one file, one row; most decide purely on the
//! objects they are given.

mod admin_access;
mod always_pull_images;
mod certificates;
mod claim_resize;
mod claim_status;
mod custom_warnings;
mod declared_features;
mod default_classes;
mod default_tolerations;
mod deny_external_ips;
pub mod dynamic;
mod event_rate_limit;
pub mod ledger;
mod limit_ranger;
mod mountable_secrets;
mod namespace_lifecycle;
mod node_restriction;
mod node_token;
mod pod_groups;
mod pod_resize;
mod pod_security;
mod policy_parameters;
mod priority;
mod privileged;
mod resource_quota;
mod runtime_class;
mod service_account;
mod settings;
mod storage_protection;
mod switches;
mod taint_nodes;
mod topology_labels;

use api::{ApiError, meta};
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use crate::authz::escalation;
use crate::catalog::Kind;
use crate::metrics::Step;
use crate::rest::Call;
use crate::rest::options::Deletion;
use crate::rest::write::Writer;
use crate::state::Api;
use dynamic::Asking;
use ledger::Charge;
pub use switches::{Plugin, Switches};

type Check = fn(&Attributes<'_>, &Value) -> Result<(), ApiError>;

/// The plugins that are off unless somebody asks for them.
const OPTIONAL_CHECKS: [(Plugin, Check); 3] = [
    (Plugin::AlwaysPullImages, always_pull_images::check),
    (Plugin::EventRateLimit, event_rate_limit::check),
    (Plugin::DenyServiceExternalIPs, deny_external_ips::check),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    /// A stream is opened.
    Connect,
}

impl Operation {
    /// As rules and reviews call it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// What a plugin sees of a write.
pub struct Attributes<'a> {
    pub api: &'a Api,
    pub kind: &'a Kind,
    pub writer: &'a Writer<'a>,
    pub operation: Operation,
    pub subresource: &'a str,
    pub old: Option<&'a Value>,
    /// Of a deletion.
    pub options: Option<&'a Deletion>,
}

impl Attributes<'_> {
    /// A write of the main resource of a kind of the legacy group.
    fn is(&self, operation: Operation, plural: &str) -> bool {
        self.operation == operation && self.subresource.is_empty() && self.kind.is("", plural)
    }

    fn is_on(&self, plugin: Plugin) -> bool {
        self.api.config.admission.is_on(plugin)
    }

    /// What a plugin does to an object, if it is on.
    async fn admit(&self, plugin: Plugin, work: impl Future<Output = Result<(), ApiError>>) -> Result<(), ApiError> {
        run(self.api, plugin, Step::Admit, self.operation, work).await
    }

    /// What it has against one.
    async fn check(&self, plugin: Plugin, work: impl Future<Output = Result<(), ApiError>>) -> Result<(), ApiError> {
        run(self.api, plugin, Step::Validate, self.operation, work).await
    }

    /// The pod as it was, if this write resizes it.
    fn resized(&self, pod: &Value) -> Option<&Value> {
        self.old.filter(|old| self.subresource == "resize" && self.kind.is("", "pods") && old["spec"] != pod["spec"])
    }

    /// None while the pod is not bound; a node that is gone is a refusal.
    async fn node_of(&self, pod: &Value) -> Result<Option<Node>, ApiError> {
        let Some(name) = pod["spec"]["nodeName"].as_str().filter(|name| !name.is_empty()) else { return Ok(None) };
        let nodes = self.api.cached("minions");
        self.api.caches.own_writes(nodes).await?;
        let node = nodes.get(name).ok_or_else(|| self.refuse(meta::name(pod), &format!("node {name:?} not found")))?;
        node.typed().map(Some).map_err(ApiError::internal)
    }

    fn refuse(&self, name: &str, why: &str) -> ApiError {
        ApiError::forbidden(self.kind.row.group_resource(), name, why)
    }
}

/// Does and times a plugin's work, unless it is off.
async fn run<T: Default>(
    api: &Api,
    plugin: Plugin,
    step: Step,
    operation: Operation,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    if !api.config.admission.is_on(plugin) {
        return Ok(T::default());
    }
    api.metrics.admission.timed(Some(plugin), step, operation, work).await
}

/// Lets plugins and webhooks change the object, in upstream's order.
pub async fn mutate(
    api: &Api,
    kind: &Kind,
    writer: &Writer<'_>,
    operation: Operation,
    subresource: &str,
    old: Option<&Value>,
    object: &mut Value,
) -> Result<(), ApiError> {
    let attributes = Attributes { api, kind, writer, operation, subresource, old, options: None };
    api.metrics.admission.timed(None, Step::Admit, operation, Box::pin(changes(&attributes, object))).await
}

async fn changes(a: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
    plugins(a, object).await?;
    let Some(mut asking) = Asking::of(a, object).await? else { return Ok(()) };
    if !asking.mutate(object).await? {
        return Ok(());
    }
    // What was added may lack what plugins give.
    let left = object.clone();
    plugins(a, object).await?;
    asking.mutate_again(object, left != *object).await
}

async fn plugins(a: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
    a.admit(Plugin::NamespaceLifecycle, namespace_lifecycle::admit(a, object)).await?;
    a.admit(Plugin::LimitRanger, limit_ranger::admit(a, object)).await?;
    a.admit(Plugin::ServiceAccount, service_account::admit(a, object)).await?;
    // Before validation, whose refusals would show a node what other nodes' pods are like.
    a.admit(Plugin::NodeRestriction, node_restriction::check(a, object)).await?;
    a.admit(Plugin::TaintNodesByCondition, surely(a, taint_nodes::admit, object)).await?;
    a.admit(Plugin::AlwaysPullImages, surely(a, always_pull_images::admit, object)).await?;
    a.admit(Plugin::Priority, priority::admit(a, object)).await?;
    a.admit(Plugin::DefaultTolerationSeconds, surely(a, default_tolerations::admit, object)).await?;
    a.admit(Plugin::StorageObjectInUseProtection, surely(a, storage_protection::admit, object)).await?;
    a.admit(Plugin::PodGroupProtection, surely(a, pod_groups::protect, object)).await?;
    a.admit(Plugin::RuntimeClass, runtime_class::admit(a, object)).await?;
    a.admit(Plugin::PodTopologyLabels, topology_labels::admit(a, object)).await?;
    certificates::admit(a, object);
    default_classes::admit(a, object).await
}

/// A change that neither waits nor fails.
async fn surely(
    a: &Attributes<'_>,
    change: fn(&Attributes<'_>, &mut Value),
    object: &mut Value,
) -> Result<(), ApiError> {
    change(a, object);
    Ok(())
}

/// Runs what only refuses.
pub async fn validate(
    api: &Api,
    kind: &Kind,
    writer: &Writer<'_>,
    operation: Operation,
    subresource: &str,
    old: Option<&Value>,
    object: &Value,
) -> Result<(), ApiError> {
    let attributes = Attributes { api, kind, writer, operation, subresource, old, options: None };
    let verdict = async {
        crate::flow::check_mandatory(kind, object)?;
        checks(&attributes, object).await?;
        custom_warnings::warn(&attributes, object);
        escalation::check(&api.authorizer, kind, writer, old, object)?;
        match Asking::of(&attributes, object).await? {
            Some(asking) => asking.validate(Some(object)).await,
            None => Ok(()),
        }
    };
    api.metrics.admission.timed(None, Step::Validate, operation, Box::pin(verdict)).await
}

/// The same of a deletion, with its options.
pub async fn delete(
    api: &Api,
    kind: &Kind,
    writer: &Writer<'_>,
    old: &Value,
    options: &Deletion,
) -> Result<(), ApiError> {
    let (operation, options) = (Operation::Delete, Some(options));
    let attributes = Attributes { api, kind, writer, operation, subresource: "", old: Some(old), options };
    let verdict = async {
        attributes.admit(Plugin::NodeRestriction, node_restriction::check(&attributes, old)).await?;
        checks(&attributes, old).await?;
        match Asking::of(&attributes, old).await? {
            Some(mut asking) => asking.delete().await,
            None => Ok(()),
        }
    };
    api.metrics.admission.timed(None, Step::Validate, operation, Box::pin(verdict)).await
}

async fn checks(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    a.check(Plugin::NamespaceLifecycle, async { namespace_lifecycle::check(a, object) }).await?;
    a.check(Plugin::LimitRanger, limit_ranger::check(a, object)).await?;
    a.check(Plugin::Priority, async { priority::check(a, object) }).await?;
    a.check(Plugin::ServiceAccount, async { mountable_secrets::check(a, object) }).await?;
    privileged::check(a, object)?;
    a.check(Plugin::PodSecurity, async { pod_security::check(a, object) }).await?;
    certificates::check(a, object)?;
    a.check(Plugin::PersistentVolumeClaimResize, claim_resize::check(a, object)).await?;
    a.check(Plugin::PodGroupWorkloadExists, pod_groups::check(a, object)).await?;
    a.check(Plugin::NodeDeclaredFeatureValidator, declared_features::check(a, object)).await?;
    a.check(Plugin::PodResizeValidator, pod_resize::check(a, object)).await?;
    for (plugin, check) in OPTIONAL_CHECKS {
        a.check(plugin, async { check(a, object) }).await?;
    }
    admin_access::check(a, object).await?;
    claim_status::check(a, object)?;
    policy_parameters::check(a, object)
}

/// What is posted to a subresource counts as new content of its namespace. `kubectl drain` knows this refusal, and waits.
pub async fn posted(call: &Call<'_>, writer: &Writer<'_>) -> Result<(), ApiError> {
    let (Call { api, kind, .. }, info) = (call, &call.request.info);
    let (operation, subresource) = (Operation::Create, &info.subresource);
    let attributes = Attributes { api, kind, writer, operation, subresource, old: None, options: None };
    if !attributes.is_on(Plugin::NamespaceLifecycle) {
        return Ok(());
    }
    let target = json!({"metadata": {"namespace": info.namespace, "name": info.name}});
    namespace_lifecycle::admit(&attributes, &target).await
}

/// The revision at which the namespace of a new object was last seen to take it, if it has one and must.
pub async fn open_namespace(
    api: &Api,
    kind: &Kind,
    writer: &Writer<'_>,
    object: &Value,
) -> Result<Option<u64>, ApiError> {
    let attributes =
        Attributes { api, kind, writer, operation: Operation::Create, subresource: "", old: None, options: None };
    if !attributes.is_on(Plugin::NamespaceLifecycle) {
        return Ok(None);
    }
    namespace_lifecycle::open_at(&attributes, object).await
}

/// What a kubelet may ask a token for.
pub async fn token(
    api: &Api,
    kind: &Kind,
    writer: &Writer<'_>,
    namespace: &str,
    account: &str,
    token: &Value,
) -> Result<(), ApiError> {
    let (operation, subresource) = (Operation::Create, "token");
    let attributes = Attributes { api, kind, writer, operation, subresource, old: None, options: None };
    if !attributes.is_on(Plugin::NodeRestriction) {
        return Ok(());
    }
    node_token::check(&attributes, namespace, account, token)
}

/// Lets plugins change what is posted to `pods/binding`.
pub async fn binding(api: &Api, binding: &mut Value) -> Result<(), ApiError> {
    if !api.config.admission.is_on(Plugin::PodTopologyLabels) {
        return Ok(());
    }
    topology_labels::admit_binding(api, binding).await
}

/// Charges a creation or a change to the quotas of its namespace. Comes last: what is refused must not have cost.
pub async fn charge(
    api: &Api,
    kind: &Kind,
    writer: &Writer<'_>,
    operation: Operation,
    subresource: &str,
    old: Option<&Value>,
    object: &Value,
) -> Result<Charge, ApiError> {
    let attributes = Attributes { api, kind, writer, operation, subresource, old, options: None };
    run(api, Plugin::ResourceQuota, Step::Validate, operation, Box::pin(resource_quota::charge(&attributes, object)))
        .await
}

/// Of a list that may not be there.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
