//! The `default` ServiceAccount and the `kube-root-ca.crt` ConfigMap of every namespace.

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::meta::Meta;
use crate::plan::{Op, Plan};
use crate::selector::Labels;

pub const DEFAULT_ACCOUNT: &str = "default";
pub const ROOT_CA: &str = "kube-root-ca.crt";
const DESCRIPTION_ANNOTATION: &str = "kubernetes.io/description";

fn is_active(namespace: &Namespace) -> bool {
    let phase = namespace.status.as_ref().and_then(|status| status.phase.as_deref());
    !namespace.deleting() && phase != Some("Terminating")
}

/// Creates the `default` ServiceAccount if it is missing.
pub fn plan_account(namespace: &Namespace, exists: bool) -> Plan {
    let mut plan = Plan::default();
    if is_active(namespace) && !exists {
        let account = ServiceAccount { metadata: in_namespace(namespace, DEFAULT_ACCOUNT), ..Default::default() };
        plan.push(Op::create(&account).tolerate_exists());
    }
    plan
}

/// Publishes the CA bundle with which pods verify the API server.
pub fn plan_root_ca(namespace: &Namespace, current: Option<&ConfigMap>, pem: &str) -> Plan {
    let mut plan = Plan::default();
    if !is_active(namespace) {
        return plan;
    }
    let new = || ConfigMap { metadata: in_namespace(namespace, ROOT_CA), ..Default::default() };
    let mut wanted = current.cloned().unwrap_or_else(new);
    wanted.data = Some(Labels::from([("ca.crt".to_owned(), pem.to_owned())]));
    let text = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
                endpoints such as the internal service IP or kubernetes.default.svc. No other usage is \
                guaranteed across distributions of Kubernetes clusters.";
    wanted
        .metadata
        .annotations
        .get_or_insert_default()
        .entry(DESCRIPTION_ANNOTATION.to_owned())
        .or_insert_with(|| text.to_owned());
    if current != Some(&wanted) {
        plan.push(if current.is_some() { Op::update(&wanted) } else { Op::create(&wanted).tolerate_exists() });
    }
    plan
}

fn in_namespace(namespace: &Namespace, name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: Some(namespace.name().to_owned()), ..ObjectMeta::default() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{object, writes};

    #[test]
    fn an_active_namespace_gets_a_service_account_and_the_root_ca() {
        let check = |phase: &str, data: Value, expected: &[&str]| {
            let namespace = object(json!({"metadata": {"name": "n"}, "status": {"phase": phase}}));
            let metadata = json!({"name": ROOT_CA, "annotations": {DESCRIPTION_ANNOTATION: "said"}});
            let current = (!data.is_null()).then(|| object(json!({"metadata": metadata, "data": data})));
            let plans =
                [plan_account(&namespace, current.is_some()), plan_root_ca(&namespace, current.as_ref(), "pem")];
            assert_eq!(Vec::from_iter(plans.iter().flat_map(writes)), expected);
        };
        check("Active", Value::Null, &["create serviceaccounts/default", "create configmaps/kube-root-ca.crt"]);
        check("Active", json!({"ca.crt": "old"}), &["update configmaps/kube-root-ca.crt"]);
        check("Active", json!({"ca.crt": "pem"}), &[]);
        check("Terminating", Value::Null, &[]);
    }
}
