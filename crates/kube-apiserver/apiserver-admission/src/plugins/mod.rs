//! The built-in plugins. The `chain` module lists the order in which they run.
//!
//! A plugin's `admit` function mutates or rejects an object before validation. It runs again if a webhook or policy
//! changes the object, so it must be idempotent. Its `validate` function accepts or rejects the final object. For a
//! deletion, that is the stored object.

pub(crate) mod admin_access;
pub(crate) mod always_pull_images;
pub(crate) mod anti_affinity_topology;
pub(crate) mod certificates;
pub(crate) mod claim_resize;
pub(crate) mod claim_status;
pub(crate) mod custom_warnings;
pub(crate) mod declared_features;
pub(crate) mod default_classes;
pub(crate) mod default_tolerations;
pub(crate) mod deny_external_ips;
pub(crate) mod event_rate_limit;
pub(crate) mod extended_resource_toleration;
pub(crate) mod image_policy;
pub(crate) mod limit_ranger;
pub(crate) mod mountable_secrets;
pub(crate) mod namespace_exists;
pub(crate) mod namespace_lifecycle;
mod node_certificate;
pub(crate) mod node_restriction;
pub(crate) mod node_token;
pub(crate) mod owner_references;
pub(crate) mod pod_groups;
pub(crate) mod pod_node_selector;
pub(crate) mod pod_resize;
pub(crate) mod pod_security;
pub(crate) mod policy_parameters;
pub(crate) mod priority;
pub(crate) mod privileged;
pub(crate) mod runtime_class;
pub(crate) mod service_account;
pub(crate) mod signers;
pub(crate) mod storage_protection;
pub(crate) mod taint_nodes;
pub(crate) mod toleration_restriction;
pub(crate) mod topology_labels;

/// Returns the response that upstream sends when a plugin's error has no status code.
fn plain_error(message: String) -> api::ApiError {
    let mut status = api::ApiError::new(500, "", message).into_status();
    status.reason = None;
    status.into()
}
