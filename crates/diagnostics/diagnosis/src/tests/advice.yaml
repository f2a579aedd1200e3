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
deleted PVC, whose manifest alone would never bind:
  expect: MissingPVC
  prints: ["`kubeadm restore-namespace ns --pvc data`"]
  omits: ["Undo:"]
  changes: [{kind: PersistentVolumeClaim, name: data, operation: Deleted}]
  objects: [Claiming/p: {}]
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
# A rollout whose old pods are in the way.
surge pod that the old pods keep off every node:
  expect: Unschedulable
  prints: ["The rollout is stuck", "Set maxUnavailable: 1 in spec.strategy.rollingUpdate of deployment/d", "Caution: maxUnavailable removes capacity"]
  omits: [preferred]
  objects: [Surging/d: {}, Revision/d-new: {}, Revision/d-old: {}, Surplus/p: {}, Pod/old: {owner: d-old}]
surge pod whose predecessor is on a cordoned node:
  expect: Unschedulable
  omits: [maxUnavailable]
  objects: [Surging/d: {}, Revision/d-new: {}, Revision/d-old: {}, Surplus/p: {}, Pod/old: {owner: d-old}, Cordoned/n1: {}]
surge pod that needs more than an old pod frees:
  expect: Unschedulable
  omits: [maxUnavailable]
  objects:
    - Surging/d: {}
    - Revision/d-new: {spec: {template: {spec: {containers: [{name: c, resources: {requests: {memory: 9Gi}}}]}}}}
    - Revision/d-old: {}
    - Surplus/p: {}
    - Pod/old: {owner: d-old}
surge pod over the quota:
  expect: Quota
  prints: ["Fix:      Raise the quota by one pod, or set maxUnavailable: 1"]
  objects:
    - Surging/d: {status: {replicas: 2, updatedReplicas: 0}}
    - Revision/d-new: {}
    - Revision/d-old: {}
    - Pod/old: {owner: d-old}
    - Rejection/e:
        involvedObject: {uid: d-new}
        message: 'pods "d-new-ddglf" is forbidden: exceeded quota: team, requested: requests.memory=32Mi, used: requests.memory=64Mi, limited: requests.memory=64Mi'
surge pod over a quota that the old pods already exceed:
  expect: Quota
  omits: [maxUnavailable]
  objects:
    - Surging/d: {status: {replicas: 2, updatedReplicas: 0}}
    - Revision/d-new: {}
    - Revision/d-old: {}
    - Pod/old: {owner: d-old}
    - Rejection/e: {involvedObject: {uid: d-new}, message: 'exceeded quota: team, requested: pods=1, used: pods=2, limited: pods=1'}
# Advice names the object that sets the value.
image that a Kustomization overrides:
  expect: ImagePull
  prints: ["make any change to it in spec.images of the Kustomization"]
  objects: &overridden
    - Deployment/d: {metadata: {labels: {kustomize.toolkit.fluxcd.io/name: apps, kustomize.toolkit.fluxcd.io/namespace: ns}}}
    - Revision/d-new: {spec: {template: {spec: {containers: [{name: c, image: 'nginx:debain'}]}}}}
    - Unpulled/p: {container: {image: 'nginx:debain'}}
    - Kustomization/apps: {spec: {images: [{name: redis, newTag: '7'}, {name: nginx, newTag: debain}]}}
image that a Kustomization overrides, with its change:
  expect: ImagePull
  prints: ["revert the change in spec.images of the Kustomization"]
  changes:
    - {apiVersion: apps/v1, kind: Deployment, name: d, time: T-9010, manager: kustomize-controller,
       fields: [{path: 'spec.template.spec.containers[c].image', before: 'nginx:debian', after: 'nginx:debain'}]}
  objects: *overridden
image that a policy rewrites:
  expect: ImagePull
  prints: ["The template of replicaset/d-new has image app", "Correct the image that policy.kyverno.io/mirror sets"]
  omits: [kyverno.io/other]
  objects:
    - Unpulled/p: &mirrored {container: {image: mirror.corp.test/library/app}}
    - Revision/d-new: {}
    - Policy/other: {apiVersion: kyverno.io/v1, spec: {rules: [{validate: {pattern: {image: 'mirror.corp.test/*'}}}]}}
    - Policy/mirror:
        apiVersion: kyverno.io/v1
        spec: {rules: [{mutate: {patchStrategicMerge: {spec: {containers: [{name: c, image: mirror.corp.test/library/app}]}}}}]}
image that an unknown webhook rewrites:
  expect: ImagePull
  prints: ["Mutating webhooks for pods: rewriter"]
  objects: [Unpulled/p: *mirrored, Revision/d-new: {}, Webhooks/rewriter: {kind: MutatingWebhookConfiguration}]
configuration that an operator copies from a Secret:
  expect: CrashLoop
  log: 'level=ERROR source=main.go:274 msg="error loading configuration file" err="undefined receiver \"pagerduty\" used in route"'
  prints: ["Correct the configuration in Secret alertmanager-team"]
  omits: ["in the spec of that resource"]
  objects:
    - Crashing/p: {metadata: {ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: s, uid: s}]}}
    - StatefulSet/s: {owner: null, metadata: {ownerReferences: [{apiVersion: monitoring.coreos.com/v1, kind: Alertmanager, name: team}]}}
    - Alertmanager/team: {apiVersion: monitoring.coreos.com/v1}
    - Secret/alertmanager-team: {}
selector that also matches a worker:
  expect: PortClosed
  closed: [worker]
  prints: ["Service web also selects pod/worker", "Fix:      Add component=web to the selector"]
  objects:
    - Service/web: {}
    - Pod/p: {metadata: {labels: {component: web, pod-template-hash: a}}}
    - Pod/worker: {metadata: {labels: {component: worker}}, container: {ports: null}, status: {podIPs: [{ip: 10.0.0.3}]}}
    - EndpointSlice/s: {}
binding for a ServiceAccount of another namespace:
  expect: Forbidden
  log: &refused |
    E0104 1 reflector.go:150] configmaps is forbidden: User "system:serviceaccount:ns:watcher" cannot list resource "configmaps" in API group ""
    E0104 1 reflector.go:150] configmaps is forbidden: User "system:serviceaccount:ns:watcher" cannot list resource "configmaps" in API group ""
    E0104 1 reflector.go:150] configmaps is forbidden: User "system:serviceaccount:ns:watcher" cannot list resource "configmaps" in API group ""
  prints: ["In RoleBinding b, change the namespace of subject watcher from staging to ns"]
  objects: &staging
    - Pod/p: {spec: {serviceAccountName: watcher}}
    - ServiceAccount/watcher: {}
    - Role/raeder: {rules: [{apiGroups: [''], resources: [configmaps], verbs: [list]}]}
    - RoleBinding/b: {subjects: [{kind: ServiceAccount, name: watcher, namespace: staging}]}
binding for a ServiceAccount of another namespace, in a scan:
  expect: Forbidden
  scan: ''
  log: *refused
  objects: *staging
policy that allows the Service's port instead of the pod's:
  expect: NetworkPolicy
  to: "svc/web:80"
  prints: ["In NetworkPolicy ns/in, change port 80 to 8080"]
  objects:
    - Client/a: {}
    - Service/web: {}
    - Pod/p: {}
    - EndpointSlice/s: {}
    - Inbound/in: {spec: {ingress: [{from: [{podSelector: {matchLabels: {app: client}}}], ports: [{port: 80}]}]}}
policy advice has only lasting labels:
  expect: NetworkPolicy
  to: "svc/web:80"
  omits: [pod-template-hash]
  objects: [Client/a: {metadata: {labels: {pod-template-hash: a}}}, Service/web: {}, Pod/p: {}, EndpointSlice/s: {}, Inbound/deny: {}]
status that an operator writes without a subresource:
  expect: Condition
  omits: ["Change:", "undo"]
  changes:
    - {apiVersion: velero.io/v1, kind: BackupStorageLocation, name: s3, user: 'system:serviceaccount:velero:velero',
       fields: [{path: status.message, before: 'RequestID: 18F7AAFD693422DA', after: 'RequestID: 18F7AB7F9DE49666'}]}
  objects: [BackupStorageLocation/s3: {}]
advice for an effect defers to its cause:
  expect: MissingService CrashLoop
  log: "ERROR cannot connect to ledger:5433"
  prints: ["Fix:      Fix the cause above first. If this remains: Fix the error"]
  objects: [Crashing/p: {}]
change of a resource that only refers to the failing one:
  expect: Condition
  omits: ["Change:", "undo"]
  changes: [{apiVersion: velero.io/v1, kind: Schedule, name: nightly, fields: [{path: spec.skipImmediately, after: 'false'}]}]
  objects: [Schedule/nightly: {}, BackupStorageLocation/s3: {}]
reference that was changed to the failing resource:
  expect: Condition
  prints: ["storageLocation: default -> s3"]
  changes: [{apiVersion: velero.io/v1, kind: Schedule, name: nightly, fields: [{path: spec.template.storageLocation, before: default, after: s3}]}]
  objects: [Schedule/nightly: {}, BackupStorageLocation/s3: {}]
