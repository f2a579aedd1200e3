//! What a built-in admission plugin is given, and how it is run and timed.

#[cfg(test)]
pub(crate) mod testing;

use std::sync::Arc;

use api::status::GroupResource;
use api::{ApiError, ErrorList, meta};
use apiserver_model::authz::Authorize;
use apiserver_model::catalog::Kind;
use apiserver_model::options::Deletion;
use apiserver_model::validation;
use apiserver_request::request::Writer;
use apiserver_storage::cache::Entry;
use apiserver_storage::listers::Listers;
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;

use crate::config::{AdmissionFlags, PluginName};
use crate::metrics::pod_security::PodSecurityMetrics;
use crate::metrics::{AdmissionMetrics, Step};
use crate::operation::Operation;

/// The write being admitted, and the dependencies that a plugin may use.
///
/// In a status write, the spec of a pod, ReplicaSet or Deployment may be incomplete: see docs/design/api-server.md.
#[derive(Clone, Copy)]
pub struct Attributes<'a> {
    pub kind: &'a Kind,
    pub writer: &'a Writer<'a>,
    pub operation: Operation,
    /// The subresource, or empty for the main resource.
    pub subresource: &'a str,
    /// The stored object, for updates and deletions.
    pub old: Option<&'a Value>,
    pub options: Option<&'a Deletion>,
    /// Whether the objects lack parts of their spec. Webhooks and policies must not see them, and are skipped.
    pub is_abridged: bool,
    /// Read access to other objects.
    pub listers: &'a dyn Listers,
    /// Checks additional permissions of the user.
    pub authorizer: &'a dyn Authorize,
    pub flags: &'a AdmissionFlags,
    pub allow_privileged: bool,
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
        self.listers.caches().wait_for_own_writes(cache).await?;
        if let Some(found) = cache.get(name) {
            return Ok(found);
        }
        // Another API server may have just created it.
        self.listers.caches().wait_until_fresh().await?;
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
        self.listers.caches().wait_for_own_writes(nodes).await?;
        let node =
            nodes.get(name).ok_or_else(|| self.forbidden(meta::name(pod), &format!("node {name:?} not found")))?;
        node.typed().map(Some).map_err(ApiError::internal)
    }

    pub(crate) fn forbidden(&self, name: &str, why: &str) -> ApiError {
        ApiError::forbidden(self.kind.row.group_resource(), name, why)
    }

    /// Fails with 422 if there are any errors.
    pub(crate) fn require_valid(&self, object: &Value, errors: &ErrorList) -> Result<(), ApiError> {
        validation::require_valid(self.kind, object, errors)
    }
}

/// Provides the flags that enable plugins and the metrics that time them.
pub trait PluginRuntime: Send + Sync {
    fn admission_flags(&self) -> &AdmissionFlags;

    fn admission_metrics(&self) -> &AdmissionMetrics;
}

/// Runs the plugins of one admission step.
pub(crate) struct Runner<'a> {
    pub api: &'a dyn PluginRuntime,
    pub step: Step,
    pub operation: Operation,
}

impl Runner<'_> {
    /// Runs and times a plugin's work, unless the plugin is disabled.
    pub async fn run<T: Default>(
        &self,
        plugin: PluginName,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        if !self.api.admission_flags().is_enabled(plugin) {
            return Ok(T::default());
        }
        self.api.admission_metrics().measure(Some(plugin), self.step, self.operation, work).await
    }
}
