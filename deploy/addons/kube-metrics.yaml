# metrics.k8s.io, which `kubectl top` and autoscalers ask. Like kube-dns, kube-metrics runs as a daemon beside the cluster:
# replace ${METRICS_ADDRESS} by the address that `kube-metrics --bind-address` answers on, and ${CA_BUNDLE} by the
# authority of its certificate in base64.
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata:
  name: v1beta1.metrics.k8s.io
spec:
  group: metrics.k8s.io
  version: v1beta1
  groupPriorityMinimum: 100
  versionPriority: 100
  caBundle: ${CA_BUNDLE}
  service:
    name: kube-metrics
    namespace: kube-system
---
apiVersion: v1
kind: Service
metadata:
  name: kube-metrics
  namespace: kube-system
spec:
  ports:
  - name: https
    port: 443
    targetPort: 4443
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: kube-metrics
  namespace: kube-system
  labels:
    kubernetes.io/service-name: kube-metrics
    endpointslice.kubernetes.io/managed-by: addons.coxswain.io
addressType: IPv4
endpoints:
- addresses:
  - ${METRICS_ADDRESS}
  conditions:
    ready: true
    serving: true
    terminating: false
ports:
- name: https
  port: 4443
  protocol: TCP
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system:kube-metrics
rules:
- apiGroups: [""]
  resources: [nodes, pods]
  verbs: [get, list]
- apiGroups: [""]
  resources: [nodes/metrics]
  verbs: [get]
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
- apiGroups: [authorization.k8s.io]
  resources: [subjectaccessreviews]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: system:kube-metrics
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:kube-metrics
subjects:
- apiGroup: rbac.authorization.k8s.io
  kind: User
  name: system:kube-metrics
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: coxswain:aggregated-metrics-reader
  labels:
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- apiGroups: [metrics.k8s.io]
  resources: [nodes, pods]
  verbs: [get, list, watch]
