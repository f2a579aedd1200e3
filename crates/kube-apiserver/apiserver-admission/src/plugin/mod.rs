//! The interface of built-in admission plugins.

#[cfg(test)]
pub(crate) mod testing;

use std::ops::Deref;
use std::sync::Arc;

use api::status::GroupResource;
use api::{ApiError, meta};
use apiserver_model::authz::Authorize;
use apiserver_model::catalog::Kind;
use apiserver_model::options::Deletion;
use apiserver_request::request::Writer;
use apiserver_storage::cache::Entry;
use apiserver_storage::listers::Listers;
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;

use crate::config::{AdmissionFlags, PluginName};
use crate::metrics::pod_security::PodSecurityMetrics;
use crate::metrics::{AdmissionMetrics, Step};
use crate::operation::Operation;

/// A built-in admission plugin. Both phases accept everything by default.
///
/// To add a plugin, implement this trait and list the type in `chain::mutating_plugins`, `chain::validating_plugins`
/// or both. Plugins are dispatched statically, so calling one does not allocate.
///
/// In a status write, the spec of a pod, ReplicaSet or Deployment may be incomplete: see docs/design/api-server.md.
pub(crate) trait Plugin {
    /// The plugin's name in flags and metrics. A plugin without one always runs and is not timed.
    const NAME: Option<PluginName>;

    /// Mutates or rejects an object before validation. Runs again if a webhook or policy changes the object, so it
    /// must be idempotent.
    fn admit(_attributes: &Attributes<'_>, _object: &mut Value) -> impl Future<Output = Result<(), ApiError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Accepts or rejects the final object. For a deletion, this is the stored object.
    fn validate(_attributes: &Attributes<'_>, _object: &Value) -> impl Future<Output = Result<(), ApiError>> + Send {
        std::future::ready(Ok(()))
    }
}

/// The write being admitted, and the dependencies that a plugin may use.
#[derive(Clone, Copy)]
pub struct Attributes<'a> {
    /// The kind of the object.
    pub kind: &'a Kind,
    /// The user, time and dry-run mode of the write.
    pub writer: &'a Writer<'a>,
    /// The operation being performed.
    pub operation: Operation,
    /// The subresource, or empty for the main resource.
    pub subresource: &'a str,
    /// The stored object, for updates and deletions.
    pub old: Option<&'a Value>,
    /// The options of a deletion.
    pub options: Option<&'a Deletion>,
    /// Read access to other objects.
    pub listers: &'a dyn Listers,
    /// Checks additional permissions of the user.
    pub authorizer: &'a dyn Authorize,
    /// The admission flags and plugin configuration.
    pub flags: &'a AdmissionFlags,
    /// The value of `--allow-privileged`.
    pub allow_privileged: bool,
    /// The counters of the PodSecurity plugin.
    pub pod_security_metrics: &'a PodSecurityMetrics,
}

impl Attributes<'_> {
    /// Returns whether this is `operation` on the core resource `plural`, and not on a subresource.
    pub(crate) fn is(&self, operation: Operation, plural: &str) -> bool {
        self.operation == operation && self.subresource.is_empty() && self.kind.is("", plural)
    }

    /// Whether this creates or updates a pod, other than through a subresource.
    pub(crate) fn writes_pod(&self) -> bool {
        self.is(Operation::Create, "pods") || self.is(Operation::Update, "pods")
    }

    /// Returns a namespace, or a 404 error if it does not exist.
    pub(crate) async fn namespace(&self, name: &str) -> Result<Arc<Entry>, ApiError> {
        let cache = self.listers.cached("namespaces");
        self.listers.caches().own_writes(cache).await?;
        if let Some(found) = cache.get(name) {
            return Ok(found);
        }
        // Another API server may have just created it.
        self.listers.caches().fresh().await?;
        cache.get(name).ok_or_else(|| ApiError::not_found(GroupResource { group: "", resource: "namespaces" }, name))
    }

    pub(crate) fn is_on(&self, plugin: PluginName) -> bool {
        self.flags.is_enabled(plugin)
    }

    /// Returns the old pod, if this write resizes it.
    pub(crate) fn resized(&self, pod: &Value) -> Option<&Value> {
        self.old.filter(|old| self.subresource == "resize" && self.kind.is("", "pods") && old["spec"] != pod["spec"])
    }

    /// Returns the pod's node, or `None` if it is not bound. Fails if the node does not exist.
    pub(crate) async fn node_of(&self, pod: &Value) -> Result<Option<Node>, ApiError> {
        let Some(name) = pod["spec"]["nodeName"].as_str().filter(|name| !name.is_empty()) else { return Ok(None) };
        let nodes = self.listers.cached("minions");
        self.listers.caches().own_writes(nodes).await?;
        let node = nodes.get(name).ok_or_else(|| self.refuse(meta::name(pod), &format!("node {name:?} not found")))?;
        node.typed().map(Some).map_err(ApiError::internal)
    }

    pub(crate) fn refuse(&self, name: &str, why: &str) -> ApiError {
        ApiError::forbidden(self.kind.row.group_resource(), name, why)
    }
}

/// Provides the flags that enable plugins and the metrics that time them.
pub trait PluginRuntime: Send + Sync {
    /// Returns the admission flags and plugin configuration.
    fn admission_flags(&self) -> &AdmissionFlags;

    /// Returns the admission metrics.
    fn admission_metrics(&self) -> &AdmissionMetrics;
}

impl<P: Deref<Target: PluginRuntime> + Send + Sync> PluginRuntime for P {
    fn admission_flags(&self) -> &AdmissionFlags {
        (**self).admission_flags()
    }

    fn admission_metrics(&self) -> &AdmissionMetrics {
        (**self).admission_metrics()
    }
}

/// Runs and times a plugin's work, unless the plugin is disabled.
pub(crate) async fn run<T: Default>(
    api: &dyn PluginRuntime,
    plugin: PluginName,
    step: Step,
    operation: Operation,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    if !api.admission_flags().is_enabled(plugin) {
        return Ok(T::default());
    }
    api.admission_metrics().measure(Some(plugin), step, operation, work).await
}
