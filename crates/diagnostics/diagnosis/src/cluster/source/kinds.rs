//! The built-in and Gateway API kinds that checks read.

use super::Kind;

const fn v1(group: &'static str, kind: &'static str, plural: &'static str) -> Kind<'static> {
    Kind { group, version: "v1", kind, plural }
}

pub(crate) const API_SERVICE: Kind<'static> = v1("apiregistration.k8s.io", "APIService", "apiservices");
pub(crate) const CLUSTER_ROLE: Kind<'static> = v1("rbac.authorization.k8s.io", "ClusterRole", "clusterroles");
pub(crate) const CLUSTER_ROLE_BINDING: Kind<'static> =
    v1("rbac.authorization.k8s.io", "ClusterRoleBinding", "clusterrolebindings");
pub const CONFIG_MAP: Kind<'static> = v1("", "ConfigMap", "configmaps");
pub const CRD: Kind<'static> = v1("apiextensions.k8s.io", "CustomResourceDefinition", "customresourcedefinitions");
pub(crate) const CRON_JOB: Kind<'static> = v1("batch", "CronJob", "cronjobs");
pub const DAEMON_SET: Kind<'static> = v1("apps", "DaemonSet", "daemonsets");
pub(crate) const DEPLOYMENT: Kind<'static> = v1("apps", "Deployment", "deployments");
pub(crate) const ENDPOINT_SLICE: Kind<'static> = v1("discovery.k8s.io", "EndpointSlice", "endpointslices");
pub(crate) const EVENT: Kind<'static> = v1("", "Event", "events");
pub const GATEWAY: Kind<'static> = v1("gateway.networking.k8s.io", "Gateway", "gateways");
pub(crate) const GATEWAY_CLASS: Kind<'static> = v1("gateway.networking.k8s.io", "GatewayClass", "gatewayclasses");
pub(crate) const GRPC_ROUTE: Kind<'static> = v1("gateway.networking.k8s.io", "GRPCRoute", "grpcroutes");
pub(crate) const HPA: Kind<'static> =
    Kind { version: "v2", ..v1("autoscaling", "HorizontalPodAutoscaler", "horizontalpodautoscalers") };
pub(crate) const HTTP_ROUTE: Kind<'static> = v1("gateway.networking.k8s.io", "HTTPRoute", "httproutes");
pub const INGRESS: Kind<'static> = v1("networking.k8s.io", "Ingress", "ingresses");
pub(crate) const INGRESS_CLASS: Kind<'static> = v1("networking.k8s.io", "IngressClass", "ingressclasses");
pub(crate) const JOB: Kind<'static> = v1("batch", "Job", "jobs");
/// The namespace of the Leases that kubelets renew as heartbeats.
pub const NODE_LEASES: &str = "kube-node-lease";
pub const LEASE: Kind<'static> = v1("coordination.k8s.io", "Lease", "leases");
pub(crate) const LIMIT_RANGE: Kind<'static> = v1("", "LimitRange", "limitranges");
pub(crate) const MUTATING_WEBHOOKS: Kind<'static> =
    v1("admissionregistration.k8s.io", "MutatingWebhookConfiguration", "mutatingwebhookconfigurations");
pub const NAMESPACE: Kind<'static> = v1("", "Namespace", "namespaces");
pub(crate) const NETWORK_POLICY: Kind<'static> = v1("networking.k8s.io", "NetworkPolicy", "networkpolicies");
pub const NODE: Kind<'static> = v1("", "Node", "nodes");
pub(crate) const PDB: Kind<'static> = v1("policy", "PodDisruptionBudget", "poddisruptionbudgets");
pub const POD: Kind<'static> = v1("", "Pod", "pods");
pub(crate) const POD_METRICS: Kind<'static> = Kind { version: "v1beta1", ..v1("metrics.k8s.io", "PodMetrics", "pods") };
pub(crate) const PRIORITY_CLASS: Kind<'static> = v1("scheduling.k8s.io", "PriorityClass", "priorityclasses");
pub const PV: Kind<'static> = v1("", "PersistentVolume", "persistentvolumes");
pub const PVC: Kind<'static> = v1("", "PersistentVolumeClaim", "persistentvolumeclaims");
pub(crate) const REFERENCE_GRANT: Kind<'static> =
    Kind { version: "v1beta1", ..v1("gateway.networking.k8s.io", "ReferenceGrant", "referencegrants") };
pub(crate) const REPLICATION_CONTROLLER: Kind<'static> = v1("", "ReplicationController", "replicationcontrollers");
pub(crate) const REPLICA_SET: Kind<'static> = v1("apps", "ReplicaSet", "replicasets");
pub(crate) const RESOURCE_QUOTA: Kind<'static> = v1("", "ResourceQuota", "resourcequotas");
pub(crate) const ROLE: Kind<'static> = v1("rbac.authorization.k8s.io", "Role", "roles");
pub(crate) const ROLE_BINDING: Kind<'static> = v1("rbac.authorization.k8s.io", "RoleBinding", "rolebindings");
pub(crate) const RUNTIME_CLASS: Kind<'static> = v1("node.k8s.io", "RuntimeClass", "runtimeclasses");
pub const SECRET: Kind<'static> = v1("", "Secret", "secrets");
pub const SERVICE: Kind<'static> = v1("", "Service", "services");
pub(crate) const SERVICE_ACCOUNT: Kind<'static> = v1("", "ServiceAccount", "serviceaccounts");
pub(crate) const STATEFUL_SET: Kind<'static> = v1("apps", "StatefulSet", "statefulsets");
pub(crate) const STORAGE_CLASS: Kind<'static> = v1("storage.k8s.io", "StorageClass", "storageclasses");
pub(crate) const VALIDATING_WEBHOOKS: Kind<'static> =
    v1("admissionregistration.k8s.io", "ValidatingWebhookConfiguration", "validatingwebhookconfigurations");
