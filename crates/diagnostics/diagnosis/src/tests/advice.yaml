# Blame only a field that explains the failure.
drain after a scale-up:
  expect: Unschedulable
  prints: ["node/n1 was updated", '{"op":"remove","path":"/spec/unschedulable"}']
  omits: [spec.replicas]
  changes:
    - {kind: Node, namespace: '', name: n1, time: T-20, fields: [{path: spec.unschedulable, after: 'true'}]}
    - &scale {kind: Deployment, name: d, time: T-600, fields: [{path: spec.replicas, before: '1', after: '4'}]}
  versions: [{object: {spec: {}}}, {resourceVersion: '7', object: {spec: {unschedulable: true}}}]
  objects: [Deployment/d: {}, ReplicaSet/rs: {}, Pending/p: &new {owner: rs, metadata: {creationTimestamp: T-8}}, Cordoned/n1: {}]
old scale-up:
  expect: Unschedulable
  omits: ["Change:"]
  changes: [*scale]
  objects: [Deployment/d: {}, ReplicaSet/rs: {}, Pending/p: *new, Cordoned/n1: {}]
scale-up that does not fit:
  expect: Unschedulable
  prints: ["spec.replicas: 1 -> 4", "because it removes capacity"]
  omits: ["Undo:", "undo the change"]
  changes: [{kind: Deployment, name: d, fields: [{path: spec.replicas, before: '1', after: '4'}]}]
  objects: [Deployment/d: {}, ReplicaSet/rs: {}, Pending/p: *new, Cordoned/n1: {}]
full disk on a node whose taint was removed:
  expect: Unschedulable
  omits: ["Change:"]
  changes: [{kind: Node, namespace: '', name: n1, fields: [{path: spec.taints, before: '[{"key":"node-role.kubernetes.io/control-plane"}]'}]}]
  objects: [Pending/p: {}, Node/n1: {spec: {taints: [{key: node.kubernetes.io/disk-pressure, effect: NoSchedule}]}}]
new taint:
  expect: Unschedulable
  prints: ["node/n1 was updated", "Fix:      Find out why the node is tainted", "Caution: bypassing a taint removes a security control"]
  omits: ["Undo:"]
  changes: [{kind: Node, namespace: '', name: n1, fields: [{path: spec.taints, after: '[{"key":"quarantine"}]'}]}]
  objects: [Pending/p: {}, Node/n1: {spec: {taints: [{key: quarantine, effect: NoSchedule}]}}]
request that was rolled out before the node shrank:
  expect: Unschedulable
  omits: ["Change:"]
  changes: &request [{kind: Deployment, name: d, fields: [{path: 'spec.template.spec.containers[c].resources.requests.cpu', before: '1', after: '3'}]}]
  objects:
    - Deployment/d: &done {status: {conditions: [{type: Progressing, status: 'True', reason: NewReplicaSetAvailable}]}}
    - ReplicaSet/rs: {}
    - Pending/p: &large {owner: rs, metadata: {creationTimestamp: T-8}, container: {resources: {requests: {cpu: '3'}}}}
request that never fitted:
  expect: Unschedulable
  prints: ["requests.cpu: 1 -> 3"]
  changes: *request
  objects: [Deployment/d: {}, ReplicaSet/rs: {}, Pending/p: *large]
image that ran for half an hour:
  expect: CrashLoop
  omits: ["Change:"]
  changes: &old [{kind: Deployment, name: d, time: T-1800, fields: [&image {path: 'spec.template.spec.containers[c].image', before: a, after: b}]}]
  objects: [Deployment/d: *done, ReplicaSet/rs: {}, Crashing/rs-p: *new]
image that has crashed for half an hour:
  expect: CrashLoop
  prints: ["image: a -> b"]
  changes: *old
  objects:
    - Deployment/d: *done
    - ReplicaSet/rs: {}
    - Crashing/rs-p: *new
    - Event/e: {message: Back-off restarting, firstTimestamp: T-1790, involvedObject: {uid: rs-p, name: rs-p}}
Pod Security tightened:
  expect: PodSecurity
  prints: ["Fix:      Change the pod template", "namespace/ns was updated", "because it removes a security control"]
  omits: ["Undo:"]
  changes: [{kind: Namespace, namespace: '', name: ns, fields: [{path: metadata.labels.pod-security.kubernetes.io/enforce, after: restricted}]}]
  objects: &rejected [ReplicaSet/rs: {}, Rejection/e: {message: 'violates PodSecurity "restricted:latest"'}]
other label of the namespace:
  expect: PodSecurity
  omits: ["Change:"]
  changes: [{kind: Namespace, namespace: '', name: ns, fields: [{path: metadata.labels.team, after: a}]}]
  objects: *rejected
hardened container:
  expect: CrashLoop
  prints: ["because it removes a security control"]
  omits: ["Undo:"]
  changes: [{kind: Deployment, name: d, fields: [{path: 'spec.template.spec.containers[c].securityContext.readOnlyRootFilesystem', after: 'true'}]}]
  objects: &crashing [Deployment/d: {}, ReplicaSet/rs: {}, Crashing/p: *new]
raised memory limit:
  expect: CrashLoop
  omits: ["Change:"]
  changes: [{kind: Deployment, name: d, fields: [{path: 'spec.template.spec.containers[c].resources.limits.memory', before: 1Gi, after: 2Gi}]}]
  objects: *crashing
key that the pod does not use:
  expect: CrashLoop
  omits: ["Change:"]
  changes: [{kind: ConfigMap, name: m, fields: [{path: data.other, before: a, after: b}]}]
  objects: [Crashing/p: {container: {env: [{name: K, valueFrom: {configMapKeyRef: {name: m, key: k}}}]}}, ConfigMap/m: {data: {k: v}}]
unrelated deleted policy:
  expect: NetworkPolicy
  omits: ["Change:"]
  changes: &policy [{kind: NetworkPolicy, name: allow, operation: Deleted}]
  versions: [{object: {kind: NetworkPolicy, metadata: {namespace: ns}, spec: {podSelector: {matchLabels: {app: other}}, ingress: [{}]}}}, resourceVersion: '7']
  objects: &isolated [Service/web: {}, Pod/p: {}, EndpointSlice/s: {}, Inbound/deny: {}]
deleted policy that allowed the traffic:
  expect: NetworkPolicy
  prints: ["networkpolicy/allow was deleted", "because it removes a security control"]
  changes: *policy
  versions: [{object: {kind: NetworkPolicy, metadata: {namespace: ns}, spec: {podSelector: {matchLabels: {app: web}}, ingress: [{}]}}}, resourceVersion: '7']
  objects: *isolated

# Undo only those fields.
variable that the log names, with an image and replicas:
  expect: CrashLoop
  log: "panic: BASKET_MODE is not set"
  prints: ['{"op":"add","path":"/spec/template/spec/containers/0/env","value":[{"name":"BASKET_MODE"}]}]']
  omits: [/image, /replicas]
  changes:
    - kind: Deployment
      name: d
      fields: [{path: spec.replicas}, *image, {path: 'spec.template.spec.containers[c].env[BASKET_MODE]', before: '{"name":"BASKET_MODE"}'}]
  versions:
    - object: {spec: {replicas: 1, template: {spec: {containers: [{name: c, image: a, env: [name: BASKET_MODE]}]}}}}
    - {resourceVersion: '7', object: {spec: {replicas: 4, template: {spec: {containers: [{name: c, image: b}]}}}}}
  objects: *crashing
change that was already undone:
  expect: CrashLoop
  omits: ["Change:"]
  changes: [&config {kind: ConfigMap, name: m, manager: helm, fields: [{path: data.k, before: a, after: b}]}]
  versions: [object: {data: {k: a}}, {resourceVersion: '7', object: {data: {k: b}}}, object: {data: {k: a}}]
  objects: [Crashing/p: &user {owner: rs, metadata: {creationTimestamp: T-8}, container: {envFrom: [configMapRef: {name: m}]}}, ConfigMap/m: {}]

# Advise through the manager.
Helm changes a ConfigMap and its checksum:
  expect: CrashLoop
  prints: ["configmap/m was updated", "Fix:      configmap/m is managed by Helm release shop", "Undo:     helm rollback shop 2 -n ns"]
  omits: [checksum]
  changes:
    - &record {kind: Secret, name: sh.helm.release.v1.shop.v3, operation: Created}
    - *config
    - {kind: Deployment, name: d, fields: [{path: spec.template.metadata.annotations.checksum/config, before: a, after: b}]}
  objects: &release
    - Deployment/d: &helm {metadata: {annotations: {meta.helm.sh/release-name: shop, meta.helm.sh/release-namespace: ns}}}
    - ReplicaSet/rs: {}
    - Crashing/p: *user
    - ConfigMap/m: *helm
Helm also scales up:
  expect: CrashLoop
  prints: ["helm rollback also reverts spec.replicas of deployment/d, which removes capacity"]
  omits: ["Undo:"]
  changes: [*record, *config, *scale]
  objects: *release
direct edit of a Helm object:
  expect: CrashLoop
  prints: ["was edited directly: run helm upgrade"]
  omits: ["Undo:"]
  changes: [*record, {kind: ConfigMap, name: m, manager: kubectl-edit, fields: [{path: data.k, before: a, after: b}]}]
  objects: *release
Flux installs the chart:
  expect: CrashLoop
  prints: ["is managed by Flux HelmRelease flux/shop"]
  omits: ["Undo:"]
  changes: [*record, *config]
  objects:
    - Crashing/p: *user
    - ConfigMap/m:
        metadata:
          annotations: {meta.helm.sh/release-name: shop, meta.helm.sh/release-namespace: ns}
          labels: {helm.toolkit.fluxcd.io/name: shop, helm.toolkit.fluxcd.io/namespace: flux}
Argo CD, without history:
  expect: CrashLoop
  prints: ["deployment/d is managed by Argo CD Application shop"]
  objects:
    - Crashing/p: {metadata: {ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: rs, uid: rs}]}}
    - ReplicaSet/rs: {owner: null, metadata: {ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: d, uid: d}]}}
    - Deployment/d: {metadata: {annotations: {argocd.argoproj.io/tracking-id: 'shop:apps/Deployment:ns/d'}}}
operator's ConfigMap:
  expect: CrashLoop
  prints: ["configmap/m is managed by widget.example.test/w: revert the change in the spec"]
  omits: ["Undo:"]
  changes: [*config]
  objects: [Crashing/p: *user, ConfigMap/m: {metadata: {ownerReferences: [{apiVersion: example.test/v1, kind: Widget, name: w}]}}]
# Advice about an object that does not exist is guarded too.
missing workload whose operator is kept off a tainted node:
  expect: Unschedulable MissingReference
  absent: shop
  prints: ["Fix:      Find out why the node is tainted", "Caution: bypassing a taint removes a security control"]
  objects:
    - HelmRelease/shop: {metadata: {generation: 2}, status: {observedGeneration: 1}}
    - Deployment/helm-controller: {}
    - ReplicaSet/rs: {owner: helm-controller}
    - Pending/p: {owner: rs}
    - Node/n1: {spec: {taints: [{key: quarantine, effect: NoSchedule}]}}
