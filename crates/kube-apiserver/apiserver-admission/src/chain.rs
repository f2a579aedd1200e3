//! The admission chain: built-in plugins, then policies and webhooks, then quota.

use api::ApiError;
use apiserver_auth::authz::escalation;
use apiserver_model::catalog::Kind;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::options::Deletion;
use apiserver_request::flow_control;
use apiserver_request::request::Writer;
use futures::future::BoxFuture;
use registry::Changed;
use schema::Gvk;
use serde_json::{Value, json};

use crate::config::PluginName::{self, *};
use crate::dynamic::{DynamicAdmission, DynamicContext};
use crate::metrics::Step;
use crate::metrics::pod_security::PodSecurityMetrics;
use crate::operation::Operation;
use crate::plugin::{Attributes, Runner};
use crate::plugins::{
    admin_access, always_pull_images, anti_affinity_topology, certificates, claim_resize, claim_status,
    custom_warnings, declared_features, default_classes, default_tolerations, deny_external_ips, event_rate_limit,
    extended_resource_toleration, image_policy, limit_ranger, mountable_secrets, namespace_exists, namespace_lifecycle,
    node_restriction, node_token, owner_references, pod_groups, pod_node_selector, pod_resize, pod_security,
    policy_parameters, priority, privileged, runtime_class, service_account, signers, storage_protection, taint_nodes,
    toleration_restriction, topology_labels,
};
use crate::resource_quota;
use crate::resource_quota::evaluator::{Charge, QuotaEvaluator, QuotaStorage};

/// Provides the dependencies of the whole admission chain.
pub trait AdmissionContext: DynamicContext + QuotaStorage {
    /// Returns the evaluator that batches ResourceQuota updates.
    fn quota_evaluator(&self) -> &QuotaEvaluator;

    fn allow_privileged(&self) -> bool;

    fn pod_security_metrics(&self) -> &PodSecurityMetrics;

    /// Creates a namespace as the API server itself, unless it exists.
    fn create_namespace(&self, name: String) -> BoxFuture<'_, Result<(), ApiError>>;

    /// Returns the plural of a kind that an aggregated API serves, and whether it is namespaced.
    fn aggregated_resource(&self, kind: &Gvk) -> Option<(String, bool)>;
}

/// An object in the mutating phase, and the parts of it that may have been edited.
struct Edited<'a> {
    object: &'a mut Value,
    changed: Changed,
}

impl Edited<'_> {
    fn edit(&mut self, changed: Changed) -> &mut Value {
        self.changed = self.changed.max(changed);
        self.object
    }
}

/// Runs the built-in mutating plugins in order.
///
/// Each line declares the fields that its plugin may edit. Validation decodes those fields again, and also any
/// undeclared edits. `Changed::Anything` is always correct.
async fn mutating_plugins(api: &dyn AdmissionContext, a: &Attributes<'_>, o: &mut Edited<'_>) -> Result<(), ApiError> {
    let (nothing, metadata) = (Changed::Nothing, Changed::Metadata);
    let anything_if = |condition: bool| if condition { Changed::Anything } else { nothing };
    let creates =
        |plurals: &[&str]| anything_if(a.operation == Operation::Create && plurals.contains(&&*a.kind.row.plural));
    let pods_if = |condition: bool| anything_if(condition && a.kind.is("", "pods"));
    let pods_with = |plugin: PluginName| pods_if(a.is_on(plugin));
    let additions = if a.writes_pod() { Changed::PodAdditions } else { nothing };

    let plugins = Runner { api, step: Step::Admit, operation: a.operation };

    plugins
        .run(NamespaceAutoProvision, namespace_exists::provision(a, o.object, |name| api.create_namespace(name)))
        .await?;
    plugins.run(NamespaceLifecycle, namespace_lifecycle::active_revision(a, o.object)).await?;
    if plugins.run(LimitRanger, limit_ranger::apply_defaults(a, o.object)).await? {
        o.changed = Changed::Anything;
    }
    plugins.run(ServiceAccount, service_account::admit(a, o.edit(additions))).await?;
    // NodeRestriction runs before validation, whose errors would reveal other nodes' pods to a node.
    plugins.run(NodeRestriction, node_restriction::check(a, o.object)).await?;
    plugins.run(TaintNodesByCondition, taint_nodes::admit(a, o.edit(creates(&["nodes"])))).await?;
    plugins.run(AlwaysPullImages, always_pull_images::admit(a, o.edit(pods_with(AlwaysPullImages)))).await?;
    plugins.run(PodNodeSelector, pod_node_selector::admit(a, o.edit(pods_with(PodNodeSelector)))).await?;
    plugins.run(Priority, priority::admit(a, o.edit(additions))).await?;
    plugins.run(DefaultTolerationSeconds, default_tolerations::admit(a, o.edit(additions))).await?;
    let tolerations = toleration_restriction::admit(a, o.edit(pods_with(PodTolerationRestriction)));
    plugins.run(PodTolerationRestriction, tolerations).await?;
    plugins.run(ExtendedResourceToleration, extended_resource_toleration::admit(a, o.edit(additions))).await?;
    plugins.run(StorageObjectInUseProtection, storage_protection::admit(a, o.edit(metadata))).await?;
    plugins.run(PodGroupProtection, pod_groups::admit(a, o.edit(metadata))).await?;
    let has_class = a.writes_pod() && o.object["spec"].get("runtimeClassName").is_some();
    plugins.run(RuntimeClass, runtime_class::admit(a, o.edit(anything_if(has_class)))).await?;
    plugins.run(PodTopologyLabels, topology_labels::admit(a, o.edit(metadata))).await?;
    certificates::admit(a, o.edit(creates(&["certificatesigningrequests"])))?;
    default_classes::admit(a, o.edit(creates(&["persistentvolumeclaims", "ingresses"]))).await
}

/// Runs the built-in validating plugins in order. A check that is called directly is not timed, and no flag skips the
/// call.
async fn validating_plugins(api: &dyn AdmissionContext, a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    let plugins = Runner { api, step: Step::Validate, operation: a.operation };
    plugins.run(NamespaceLifecycle, namespace_lifecycle::validate(a, object)).await?;
    plugins.run(NamespaceExists, namespace_exists::validate(a, object)).await?;
    plugins.run(LimitPodHardAntiAffinityTopology, anti_affinity_topology::validate(a, object)).await?;
    plugins.run(LimitRanger, limit_ranger::validate(a, object)).await?;
    plugins.run(Priority, priority::validate(a, object)).await?;
    plugins.run(ServiceAccount, mountable_secrets::validate(a, object)).await?;
    privileged::validate(a, object)?;
    plugins.run(AlwaysPullImages, always_pull_images::validate(a, object)).await?;
    plugins.run(ImagePolicyWebhook, image_policy::validate(a, object)).await?;
    plugins.run(PodSecurity, pod_security::validate(a, object)).await?;
    plugins.run(PodNodeSelector, pod_node_selector::validate(a, object)).await?;
    plugins.run(PodTolerationRestriction, toleration_restriction::validate(a, object)).await?;
    plugins.run(EventRateLimit, event_rate_limit::validate(a, object)).await?;
    let owners = owner_references::validate(a, object, |kind: &Gvk| resource_of(api, kind));
    plugins.run(OwnerReferencesPermissionEnforcement, owners).await?;
    certificates::validate(a, object)?;
    if signers::writes_trust_bundle(a) {
        plugins.run(ClusterTrustBundleAttest, signers::validate_trust_bundle(a, object)).await?;
    }
    signers::validate_pod_certificate(a, object)?;
    plugins.run(PersistentVolumeClaimResize, claim_resize::validate(a, object)).await?;
    plugins.run(PodGroupWorkloadExists, pod_groups::validate(a, object)).await?;
    plugins.run(NodeDeclaredFeatureValidator, declared_features::validate(a, object)).await?;
    plugins.run(PodResizeValidator, pod_resize::validate(a, object)).await?;
    plugins.run(DenyServiceExternalIPs, deny_external_ips::validate(a, object)).await?;
    admin_access::validate(a, object).await?;
    claim_status::validate(a, object)?;
    policy_parameters::validate(a, object)
}

/// Returns the plural of a built-in, custom or aggregated kind, and whether it is namespaced.
fn resource_of(api: &dyn AdmissionContext, kind: &Gvk) -> Option<(String, bool)> {
    let catalog = api.catalog();
    let row = catalog.table.by_kind(&kind.group, &kind.version, &kind.kind);
    row.map(|row| (row.plural.to_string(), row.namespaced())).or_else(|| api.aggregated_resource(kind))
}

/// Builds the attributes that plugins receive for a write.
pub fn attributes<'a>(
    api: &'a dyn AdmissionContext,
    kind: &'a Kind,
    writer: &'a Writer<'a>,
    operation: Operation,
    subresource: &'a str,
    old: Option<&'a Value>,
) -> Attributes<'a> {
    Attributes {
        kind,
        writer,
        operation,
        subresource,
        old,
        options: None,
        is_abridged: false,
        listers: api,
        authorizer: api.authorizer(),
        flags: api.admission_flags(),
        allow_privileged: api.allow_privileged(),
        pod_security_metrics: api.pod_security_metrics(),
    }
}

/// Runs the mutating plugins and webhooks in upstream's order. Returns the parts of the object that may have changed.
pub fn mutate<'a>(
    api: &'a dyn AdmissionContext,
    a: Attributes<'a>,
    object: &'a mut Value,
) -> BoxFuture<'a, Result<Changed, ApiError>> {
    Box::pin(async move {
        api.admission_metrics().measure(None, Step::Admit, a.operation, run_mutating(api, &a, object)).await
    })
}

async fn run_mutating(api: &dyn AdmissionContext, a: &Attributes<'_>, object: &mut Value) -> Result<Changed, ApiError> {
    let mut edited = Edited { object, changed: Changed::Nothing };
    mutating_plugins(api, a, &mut edited).await?;
    let Some(mut dynamic) = DynamicAdmission::of(api, *a, edited.object).await? else { return Ok(edited.changed) };
    if !Box::pin(dynamic.mutate(edited.object)).await? {
        return Ok(edited.changed);
    }
    // A container that a webhook added needs the plugins' defaults too.
    let before = edited.object.clone();
    mutating_plugins(api, a, &mut edited).await?;
    let differs = before != *edited.object;
    Box::pin(dynamic.reinvoke(edited.object, differs)).await.map(|()| Changed::Anything)
}

/// Checks the permissions that parts of a ResourceClaim's status require. Other writes pass.
pub fn authorize_claim_status(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    claim_status::validate(a, object)
}

/// Runs validating admission: plugins, policies and webhooks.
pub fn validate<'a>(
    api: &'a dyn AdmissionContext,
    a: Attributes<'a>,
    object: &'a Value,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let verdict = async {
            flow_control::check_mandatory(a.kind, object)?;
            validating_plugins(api, &a, object).await?;
            custom_warnings::warn(&a, object);
            escalation::check(api.authorizer(), a.kind, a.writer, a.old, object)?;
            match DynamicAdmission::of(api, a, object).await? {
                Some(dynamic) => Box::pin(dynamic.validate(Some(object))).await,
                None => Ok(()),
            }
        };
        api.admission_metrics().measure(None, Step::Validate, a.operation, verdict).await
    })
}

/// Returns whether any webhook or policy has a rule that matches the update of a named object.
pub fn has_dynamic_rules<'a>(
    api: &'a dyn AdmissionContext,
    a: Attributes<'a>,
) -> BoxFuture<'a, Result<bool, ApiError>> {
    Box::pin(async move {
        let dynamic = DynamicAdmission::of(api, a, &Value::Null).await?;
        Ok(dynamic.is_some_and(|dynamic| dynamic.has_rules(&[Step::Admit, Step::Validate])))
    })
}

/// Admits a deletion with its options.
pub fn admit_delete<'a>(
    api: &'a dyn AdmissionContext,
    kind: &'a Kind,
    writer: &'a Writer<'a>,
    old: &'a Value,
    options: &'a Deletion,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let (operation, options) = (Operation::Delete, Some(options));
        let attributes = Attributes { options, ..attributes(api, kind, writer, operation, "", Some(old)) };
        let verdict = async {
            let plugins = Runner { api, step: Step::Admit, operation };
            plugins.run(NodeRestriction, node_restriction::check(&attributes, old)).await?;
            validating_plugins(api, &attributes, old).await?;
            match DynamicAdmission::of(api, attributes, old).await? {
                Some(mut dynamic) => Box::pin(dynamic.delete()).await,
                None => Ok(()),
            }
        };
        api.admission_metrics().measure(None, Step::Validate, operation, verdict).await
    })
}

/// Admits a POST to a subresource. A terminating namespace rejects it, and `kubectl drain` retries on that error.
pub async fn admit_subresource_post(
    api: &dyn AdmissionContext,
    kind: &Kind,
    info: &RequestInfo,
    writer: &Writer<'_>,
) -> Result<(), ApiError> {
    let target = json!({"metadata": {"namespace": info.namespace, "name": info.name}});
    active_namespace_revision(&attributes(api, kind, writer, Operation::Create, &info.subresource, None), &target)
        .await
        .map(drop)
}

/// Returns the revision at which the namespace of a new object was last seen to be active, or `None` if the create does
/// not depend on a namespace.
pub async fn active_namespace_revision(a: &Attributes<'_>, object: &Value) -> Result<Option<u64>, ApiError> {
    if a.is_on(NamespaceLifecycle) { namespace_lifecycle::active_revision(a, object).await } else { Ok(None) }
}

/// Admits a TokenRequest, restricting the tokens that a kubelet may request.
pub fn admit_token(
    api: &dyn AdmissionContext,
    kind: &Kind,
    writer: &Writer<'_>,
    info: &RequestInfo,
    token: &Value,
) -> Result<(), ApiError> {
    let a = attributes(api, kind, writer, Operation::Create, "token", None);
    if a.is_on(NodeRestriction) { node_token::check(&a, &info.namespace, &info.name, token) } else { Ok(()) }
}

/// Lets plugins change what is posted to `pods/binding`.
pub async fn admit_binding(api: &dyn AdmissionContext, binding: &mut Value) -> Result<(), ApiError> {
    if !api.admission_flags().is_enabled(PodTopologyLabels) {
        return Ok(());
    }
    topology_labels::admit_binding(api, binding).await
}

/// Charges a create or update to the quotas of its namespace. It runs last, so that a rejected write uses no quota.
pub fn charge_quota<'a>(
    api: &'a dyn AdmissionContext,
    a: Attributes<'a>,
    object: &'a Value,
) -> BoxFuture<'a, Result<Charge, ApiError>> {
    Box::pin(async move {
        let plugins = Runner { api, step: Step::Validate, operation: a.operation };
        plugins.run(ResourceQuota, resource_quota::charge(api.quota_evaluator(), api, &a, object)).await
    })
}
