//! The admission chain: built-in plugins, then policies and webhooks, then quota.

use std::ops::Deref;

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

use crate::config::PluginName::{
    self, ExtendedResourceToleration, ImagePolicyWebhook, LimitPodHardAntiAffinityTopology, NamespaceAutoProvision,
    NamespaceExists, OwnerReferencesPermissionEnforcement, PodNodeSelector, PodTolerationRestriction,
};
use crate::dynamic::{DynamicAdmission, DynamicContext};
use crate::metrics::Step;
use crate::metrics::pod_security::PodSecurityMetrics;
use crate::operation::Operation;
use crate::plugin::{Attributes, Plugin, PluginRuntime, run};
use crate::plugins::{
    admin_access, always_pull_images, anti_affinity_topology, certificates, claim_resize, claim_status,
    custom_warnings, declared_features, default_classes, default_tolerations, deny_external_ips, event_rate_limit,
    extended_resource_toleration, image_policy, limit_ranger, namespace_exists, namespace_lifecycle, node_restriction,
    node_token, owner_references, pod_groups, pod_node_selector, pod_resize, pod_security, policy_parameters, priority,
    privileged, runtime_class, service_account, signers, storage_protection, taint_nodes, toleration_restriction,
    topology_labels,
};
use crate::resource_quota;
use crate::resource_quota::evaluator::{Charge, QuotaEvaluator, QuotaStorage};

/// Provides the dependencies of the whole admission chain.
pub trait AdmissionContext: DynamicContext + QuotaStorage {
    /// Returns the evaluator that batches ResourceQuota updates.
    fn quota_evaluator(&self) -> &QuotaEvaluator;

    /// Returns the value of `--allow-privileged`.
    fn allow_privileged(&self) -> bool;

    /// Returns the counters of the PodSecurity plugin.
    fn pod_security_metrics(&self) -> &PodSecurityMetrics;

    /// Creates a namespace as the API server itself, unless it exists. The default returns an error.
    fn create_namespace(&self, name: String) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move { Err(ApiError::internal(format!("this server cannot create namespace {name}"))) })
    }

    /// Returns the plural of a kind that an aggregated API serves, and whether it is namespaced.
    fn aggregated_resource(&self, _kind: &Gvk) -> Option<(String, bool)> {
        None
    }
}

impl<P: Deref<Target: AdmissionContext> + Send + Sync> AdmissionContext for P {
    fn quota_evaluator(&self) -> &QuotaEvaluator {
        (**self).quota_evaluator()
    }

    fn allow_privileged(&self) -> bool {
        (**self).allow_privileged()
    }

    fn pod_security_metrics(&self) -> &PodSecurityMetrics {
        (**self).pod_security_metrics()
    }

    fn create_namespace(&self, name: String) -> BoxFuture<'_, Result<(), ApiError>> {
        (**self).create_namespace(name)
    }

    fn aggregated_resource(&self, kind: &Gvk) -> Option<(String, bool)> {
        (**self).aggregated_resource(kind)
    }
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

    let provision = namespace_exists::provision(a, o.object, |name| api.create_namespace(name));
    run(api, NamespaceAutoProvision, Step::Admit, a.operation, provision).await?;
    admit::<namespace_lifecycle::NamespaceLifecycle>(api, a, o.edit(nothing)).await?;
    if run(api, PluginName::LimitRanger, Step::Admit, a.operation, limit_ranger::apply_defaults(a, o.object)).await? {
        o.changed = Changed::Anything;
    }
    admit::<service_account::ServiceAccount>(api, a, o.edit(additions)).await?;
    // Before validation, whose errors would reveal other nodes' pods to a node.
    admit::<node_restriction::NodeRestriction>(api, a, o.edit(nothing)).await?;
    admit::<taint_nodes::TaintNodesByCondition>(api, a, o.edit(creates(&["nodes"]))).await?;
    admit::<always_pull_images::AlwaysPullImages>(api, a, o.edit(pods_with(PluginName::AlwaysPullImages))).await?;
    let phase = pod_node_selector::admit(a, o.edit(pods_with(PodNodeSelector)));
    run(api, PodNodeSelector, Step::Admit, a.operation, phase).await?;
    admit::<priority::Priority>(api, a, o.edit(additions)).await?;
    admit::<default_tolerations::DefaultTolerationSeconds>(api, a, o.edit(additions)).await?;
    let phase = toleration_restriction::admit(a, o.edit(pods_with(PodTolerationRestriction)));
    run(api, PodTolerationRestriction, Step::Admit, a.operation, phase).await?;
    let phase = extended_resource_toleration::admit(a, o.edit(additions));
    run(api, ExtendedResourceToleration, Step::Admit, a.operation, phase).await?;
    admit::<storage_protection::StorageObjectInUseProtection>(api, a, o.edit(metadata)).await?;
    admit::<pod_groups::PodGroupProtection>(api, a, o.edit(metadata)).await?;
    let has_class = a.writes_pod() && o.object["spec"].get("runtimeClassName").is_some();
    admit::<runtime_class::RuntimeClass>(api, a, o.edit(anything_if(has_class))).await?;
    admit::<topology_labels::PodTopologyLabels>(api, a, o.edit(metadata)).await?;
    admit::<certificates::Certificates>(api, a, o.edit(creates(&["certificatesigningrequests"]))).await?;
    admit::<default_classes::DefaultClasses>(api, a, o.edit(creates(&["persistentvolumeclaims", "ingresses"]))).await
}

/// Runs the built-in validating plugins in order.
async fn validating_plugins(api: &dyn AdmissionContext, a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    check::<namespace_lifecycle::NamespaceLifecycle>(api, a, object).await?;
    run(api, NamespaceExists, Step::Validate, a.operation, namespace_exists::validate(a, object)).await?;
    run(
        api,
        LimitPodHardAntiAffinityTopology,
        Step::Validate,
        a.operation,
        anti_affinity_topology::validate(a, object),
    )
    .await?;
    check::<limit_ranger::LimitRanger>(api, a, object).await?;
    check::<priority::Priority>(api, a, object).await?;
    check::<service_account::ServiceAccount>(api, a, object).await?;
    check::<privileged::Privileged>(api, a, object).await?;
    check::<always_pull_images::AlwaysPullImages>(api, a, object).await?;
    run(api, ImagePolicyWebhook, Step::Validate, a.operation, image_policy::validate(a, object)).await?;
    check::<pod_security::PodSecurity>(api, a, object).await?;
    run(api, PodNodeSelector, Step::Validate, a.operation, pod_node_selector::validate(a, object)).await?;
    run(api, PodTolerationRestriction, Step::Validate, a.operation, toleration_restriction::validate(a, object))
        .await?;
    check::<event_rate_limit::EventRateLimit>(api, a, object).await?;
    let owners = owner_references::validate(a, object, |kind: &Gvk| resource_of(api, kind));
    run(api, OwnerReferencesPermissionEnforcement, Step::Validate, a.operation, owners).await?;
    check::<certificates::Certificates>(api, a, object).await?;
    if signers::ClusterTrustBundleAttest::applies_to(a) {
        check::<signers::ClusterTrustBundleAttest>(api, a, object).await?;
    }
    check::<signers::PodCertificateSigning>(api, a, object).await?;
    check::<claim_resize::PersistentVolumeClaimResize>(api, a, object).await?;
    check::<pod_groups::PodGroupWorkloadExists>(api, a, object).await?;
    check::<declared_features::NodeDeclaredFeatureValidator>(api, a, object).await?;
    check::<pod_resize::PodResizeValidator>(api, a, object).await?;
    check::<deny_external_ips::DenyServiceExternalIPs>(api, a, object).await?;
    check::<admin_access::AdminAccess>(api, a, object).await?;
    check::<claim_status::ResourceClaimStatus>(api, a, object).await?;
    check::<policy_parameters::PolicyParameters>(api, a, object).await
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
    kind: &'a Kind,
    writer: &'a Writer<'a>,
    operation: Operation,
    subresource: &'a str,
    old: Option<&'a Value>,
    object: &'a mut Value,
) -> BoxFuture<'a, Result<Changed, ApiError>> {
    Box::pin(async move {
        let attributes = attributes(api, kind, writer, operation, subresource, old);
        api.admission_metrics().measure(None, Step::Admit, operation, changes(api, &attributes, object)).await
    })
}

async fn changes(api: &dyn AdmissionContext, a: &Attributes<'_>, object: &mut Value) -> Result<Changed, ApiError> {
    let mut edited = Edited { object, changed: Changed::Nothing };
    mutating_plugins(api, a, &mut edited).await?;
    let Some(mut asking) = DynamicAdmission::of(api, *a, edited.object).await? else { return Ok(edited.changed) };
    if !Box::pin(asking.mutate(edited.object)).await? {
        return Ok(edited.changed);
    }
    // A container that a webhook added needs the plugins' defaults too.
    let before = edited.object.clone();
    mutating_plugins(api, a, &mut edited).await?;
    let differs = before != *edited.object;
    Box::pin(asking.reinvoke(edited.object, differs)).await.map(|()| Changed::Anything)
}

/// Runs the mutating phase of a plugin, unless the plugin is disabled.
async fn admit<P: Plugin>(api: &dyn PluginRuntime, a: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
    match P::NAME {
        Some(id) => run(api, id, Step::Admit, a.operation, P::admit(a, object)).await,
        None => P::admit(a, object).await,
    }
}

/// Runs the validating phase of a plugin, unless the plugin is disabled.
async fn check<P: Plugin>(api: &dyn PluginRuntime, a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    match P::NAME {
        Some(id) => run(api, id, Step::Validate, a.operation, P::validate(a, object)).await,
        None => P::validate(a, object).await,
    }
}

/// Checks the permissions that parts of a ResourceClaim's status require. Other writes pass.
pub fn authorize_claim_status<'a>(a: Attributes<'a>, object: &'a Value) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move { claim_status::ResourceClaimStatus::validate(&a, object).await })
}

/// Runs validating admission: plugins, policies and webhooks.
pub fn validate<'a>(
    api: &'a dyn AdmissionContext,
    kind: &'a Kind,
    writer: &'a Writer<'a>,
    operation: Operation,
    subresource: &'a str,
    old: Option<&'a Value>,
    object: &'a Value,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        let attributes = attributes(api, kind, writer, operation, subresource, old);
        let verdict = async {
            built_in_checks(api, &attributes, object).await?;
            match DynamicAdmission::of(api, attributes, object).await? {
                Some(asking) => Box::pin(asking.validate(Some(object))).await,
                None => Ok(()),
            }
        };
        api.admission_metrics().measure(None, Step::Validate, operation, verdict).await
    })
}

async fn built_in_checks(api: &dyn AdmissionContext, a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    flow_control::check_mandatory(a.kind, object)?;
    validating_plugins(api, a, object).await?;
    custom_warnings::warn(a, object);
    escalation::check(api.authorizer(), a.kind, a.writer, a.old, object)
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

/// Like [`mutate`], for a request for which [`has_dynamic_rules`] returned false.
pub fn mutate_built_in<'a>(
    api: &'a dyn AdmissionContext,
    a: Attributes<'a>,
    object: &'a mut Value,
) -> BoxFuture<'a, Result<Changed, ApiError>> {
    Box::pin(async move {
        let mut edited = Edited { object, changed: Changed::Nothing };
        api.admission_metrics().measure(None, Step::Admit, a.operation, mutating_plugins(api, &a, &mut edited)).await?;
        Ok(edited.changed)
    })
}

/// Like [`validate`], for a request for which [`has_dynamic_rules`] returned false.
pub fn validate_built_in<'a>(
    api: &'a dyn AdmissionContext,
    a: Attributes<'a>,
    object: &'a Value,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        api.admission_metrics().measure(None, Step::Validate, a.operation, built_in_checks(api, &a, object)).await
    })
}

/// Admits a deletion with its options.
pub fn delete<'a>(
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
            run(api, PluginName::NodeRestriction, Step::Admit, operation, node_restriction::check(&attributes, old))
                .await?;
            validating_plugins(api, &attributes, old).await?;
            match DynamicAdmission::of(api, attributes, old).await? {
                Some(mut asking) => Box::pin(asking.delete()).await,
                None => Ok(()),
            }
        };
        api.admission_metrics().measure(None, Step::Validate, operation, verdict).await
    })
}

/// Admits a POST to a subresource. A terminating namespace rejects it, and `kubectl drain` retries on that error.
pub async fn posted(
    api: &dyn AdmissionContext,
    kind: &Kind,
    info: &RequestInfo,
    writer: &Writer<'_>,
) -> Result<(), ApiError> {
    let (operation, subresource) = (Operation::Create, &info.subresource);
    let attributes = attributes(api, kind, writer, operation, subresource, None);
    if !attributes.is_on(PluginName::NamespaceLifecycle) {
        return Ok(());
    }
    let target = json!({"metadata": {"namespace": info.namespace, "name": info.name}});
    namespace_lifecycle::open_at(&attributes, &target).await.map(drop)
}

/// Returns the revision at which the namespace of a new object was last seen to be active, or `None` if the create does
/// not depend on a namespace.
pub async fn open_namespace(
    api: &dyn AdmissionContext,
    kind: &Kind,
    writer: &Writer<'_>,
    object: &Value,
) -> Result<Option<u64>, ApiError> {
    let attributes = attributes(api, kind, writer, Operation::Create, "", None);
    if !attributes.is_on(PluginName::NamespaceLifecycle) {
        return Ok(None);
    }
    namespace_lifecycle::open_at(&attributes, object).await
}

/// Admits a TokenRequest, restricting the tokens that a kubelet may request.
pub async fn token(
    api: &dyn AdmissionContext,
    kind: &Kind,
    writer: &Writer<'_>,
    namespace: &str,
    account: &str,
    token: &Value,
) -> Result<(), ApiError> {
    let (operation, subresource) = (Operation::Create, "token");
    let attributes = attributes(api, kind, writer, operation, subresource, None);
    if !attributes.is_on(PluginName::NodeRestriction) {
        return Ok(());
    }
    node_token::check(&attributes, namespace, account, token)
}

/// Lets plugins change what is posted to `pods/binding`.
pub async fn binding(api: &dyn AdmissionContext, binding: &mut Value) -> Result<(), ApiError> {
    if !api.admission_flags().is_enabled(PluginName::PodTopologyLabels) {
        return Ok(());
    }
    topology_labels::admit_binding(api, binding).await
}

/// Charges a create or update to the quotas of its namespace. It runs last, so that a rejected write uses no quota.
pub fn charge<'a>(
    api: &'a dyn AdmissionContext,
    kind: &'a Kind,
    writer: &'a Writer<'a>,
    operation: Operation,
    subresource: &'a str,
    old: Option<&'a Value>,
    object: &'a Value,
) -> BoxFuture<'a, Result<Charge, ApiError>> {
    Box::pin(async move {
        let attributes = attributes(api, kind, writer, operation, subresource, old);
        run(
            api,
            PluginName::ResourceQuota,
            Step::Validate,
            operation,
            resource_quota::charge(api.quota_evaluator(), api, &attributes, object),
        )
        .await
    })
}
