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
use crate::rest::Call;
use crate::rest::options::Deletion;
use crate::rest::write::Writer;
use crate::state::Api;
use dynamic::Asking;
use ledger::Charge;
use switches::Plugin;
pub use switches::Switches;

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
    plugins(&attributes, object).await?;
    let Some(mut asking) = Asking::of(&attributes, object).await? else { return Ok(()) };
    if !asking.mutate(object).await? {
        return Ok(());
    }
    // What was added may lack what plugins give.
    let left = object.clone();
    plugins(&attributes, object).await?;
    asking.mutate_again(object, left != *object).await
}

async fn plugins(attributes: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
    if attributes.is_on(Plugin::NamespaceLifecycle) {
        namespace_lifecycle::admit(attributes, object).await?;
    }
    if attributes.is_on(Plugin::LimitRanger) {
        limit_ranger::admit(attributes, object).await?;
    }
    if attributes.is_on(Plugin::ServiceAccount) {
        service_account::admit(attributes, object).await?;
    }
    // Before validation, whose refusals would show a node what other nodes' pods are like.
    if attributes.is_on(Plugin::NodeRestriction) {
        node_restriction::check(attributes, object).await?;
    }
    if attributes.is_on(Plugin::TaintNodesByCondition) {
        taint_nodes::admit(attributes, object);
    }
    if attributes.is_on(Plugin::AlwaysPullImages) {
        always_pull_images::admit(attributes, object);
    }
    if attributes.is_on(Plugin::Priority) {
        priority::admit(attributes, object).await?;
    }
    if attributes.is_on(Plugin::DefaultTolerationSeconds) {
        default_tolerations::admit(attributes, object);
    }
    if attributes.is_on(Plugin::StorageObjectInUseProtection) {
        storage_protection::admit(attributes, object);
    }
    if attributes.is_on(Plugin::RuntimeClass) {
        runtime_class::admit(attributes, object).await?;
    }
    if attributes.is_on(Plugin::PodTopologyLabels) {
        topology_labels::admit(attributes, object).await?;
    }
    certificates::admit(attributes, object);
    default_classes::admit(attributes, object).await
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
    crate::flow::check_mandatory(kind, object)?;
    checks(&attributes, object).await?;
    custom_warnings::warn(&attributes, object);
    escalation::check(&api.authorizer, kind, writer, old, object)?;
    match Asking::of(&attributes, object).await? {
        Some(asking) => asking.validate(Some(object)).await,
        None => Ok(()),
    }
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
    if attributes.is_on(Plugin::NodeRestriction) {
        node_restriction::check(&attributes, old).await?;
    }
    checks(&attributes, old).await?;
    match Asking::of(&attributes, old).await? {
        Some(mut asking) => asking.delete().await,
        None => Ok(()),
    }
}

async fn checks(attributes: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    if attributes.is_on(Plugin::NamespaceLifecycle) {
        namespace_lifecycle::check(attributes, object)?;
    }
    if attributes.is_on(Plugin::LimitRanger) {
        limit_ranger::check(attributes, object).await?;
    }
    if attributes.is_on(Plugin::Priority) {
        priority::check(attributes, object)?;
    }
    if attributes.is_on(Plugin::ServiceAccount) {
        mountable_secrets::check(attributes, object)?;
    }
    privileged::check(attributes, object)?;
    if attributes.is_on(Plugin::PodSecurity) {
        pod_security::check(attributes, object)?;
    }
    certificates::check(attributes, object)?;
    if attributes.is_on(Plugin::PersistentVolumeClaimResize) {
        claim_resize::check(attributes, object).await?;
    }
    if attributes.is_on(Plugin::NodeDeclaredFeatureValidator) {
        declared_features::check(attributes, object).await?;
    }
    if attributes.is_on(Plugin::PodResizeValidator) {
        pod_resize::check(attributes, object).await?;
    }
    for (plugin, check) in OPTIONAL_CHECKS {
        if attributes.is_on(plugin) {
            check(attributes, object)?;
        }
    }
    admin_access::check(attributes, object).await?;
    claim_status::check(attributes, object)?;
    policy_parameters::check(attributes, object)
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
    if !attributes.is_on(Plugin::ResourceQuota) {
        return Ok(Charge::default());
    }
    resource_quota::charge(&attributes, object).await
}

/// Of a list that may not be there.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
