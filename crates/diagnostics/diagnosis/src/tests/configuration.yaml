evicted and replaced:
  expect: PodFailed
  prints: [sizeLimit]
  objects:
    - ReplicaSet/rs: {}
    - Pod/p: {owner: rs}
    - Event/e: {reason: Evicted, message: exceeds the limit, involvedObject: {uid: gone, name: rs-a}}
preempted once:
  expect: Healthy ?PodFailed
  objects: [ReplicaSet/rs: {}, Pod/p: {owner: rs}, Event/e: {reason: Preempted, involvedObject: {uid: gone, name: rs-a}}]
listens on loopback:
  expect: PortClosed
  closed: [8080]
  prints: ["127.0.0.1:8080 in the container's command"]
  objects: [Service/web: {}, Pod/p: {container: {args: ['--listen=127.0.0.1:8080']}}, EndpointSlice/s: {}]
# Without pods/proxy this is "wrong port number" of network.yaml, so `forbid` turns off the loop over permissions.
undeclared port that answers:
  forbid: timeline
  expect: Healthy
  closed: []
  objects: [Service/web: {spec: {ports: [{port: 80, targetPort: 80}]}}, Pod/p: {}, EndpointSlice/s: {}]
Service that no client can reach:
  expect: NetworkPolicy
  prints: ["Allowed ports: 80/TCP"]
  objects: [Service/web: {}, Pod/p: {}, EndpointSlice/s: {}, Inbound/i: {spec: {ingress: [{ports: [{port: 80}]}]}}]
typo in a peer:
  expect: Unknown ?NetworkPolicy
  prints: ["has labels app=client"]
  objects:
    - Service/web: {}
    - Pod/p: {}
    - Client/a: {}
    - EndpointSlice/s: {}
    - Inbound/i: {spec: {ingress: [{from: [{podSelector: {matchLabels: {app: clinet}}}]}]}}
workload whose Service misses it:
  expect: Unknown ?NoEndpoints
  objects: [Deployment/d: {}, ReplicaSet/rs: {}, Pod/p: {owner: rs}, Service/web: {spec: {selector: {app: webb}}}]
policy blocks the ingress controller:
  expect: Unknown ?NetworkPolicy
  prints: [edge/proxy]
  objects:
    - Ingress/i: {spec: {ingressClassName: traefik, defaultBackend: {service: {port: {number: 80}}}}, status: {loadBalancer: {ingress: [{}]}}}
    - Client/proxy: {metadata: {namespace: edge, labels: {app.kubernetes.io/name: traefik}}}
    - Service/web: {}
    - Pod/p: {}
    - EndpointSlice/s: {}
    - Inbound/i: {spec: {ingress: [{from: [{podSelector: {}}]}]}}
invalid certificate:
  expect: Certificate
  objects: [Secret/s: {type: kubernetes.io/tls, data: {tls.crt: YQ==}}]
route:
  expect: Healthy
  objects: [HTTPRoute/r: {}, Gateway/g: {}, GatewayClass/c: {}]
route to the wrong host and namespace:
  expect: Misconfigured MissingReference MissingService
  prints: ["has hostname *.a.test", "No ReferenceGrant"]
  objects:
    - HTTPRoute/r: {spec: {hostnames: [b.test], rules: [{backendRefs: [{name: web, namespace: other, port: 80}]}]}}
    - Gateway/g: {}
    - GatewayClass/c: {}
alias for an address:
  expect: Misconfigured
  objects: [Service/web: {spec: {type: ExternalName, externalName: 192.0.2.1}}]
manual endpoints with another port name:
  expect: WrongPort
  objects: [Service/web: {spec: {selector: null}}, EndpointSlice/s: {ports: [{name: db}]}]
autoscaler without a target:
  expect: MissingReference
  objects: [HPA/h: {}]
two autoscalers:
  expect: FieldConflict
  objects: [HPA/h: {}, HPA/i: {}, Deployment/d: {}]
30 February:
  expect: NeverRuns
  objects: [CronJob/d: {metadata: {creationTimestamp: T-5}, spec: {schedule: 0 0 30 2 *}}]
blocked CronJob:
  expect: Unknown ?NeverRuns
  prints: [Forbid]
  objects: [CronJob/d: {spec: {schedule: '* * * * *', concurrencyPolicy: Forbid}, status: {lastScheduleTime: T-300, active: [{name: j}]}}]
DaemonSet without nodes:
  expect: Unknown ?NeverRuns
  prints: ["it has zone=a"]
  objects: [DaemonSet/rs: {spec: {template: {spec: {nodeSelector: {zone: b}}}}, status: {observedGeneration: 1, desiredNumberScheduled: 0}}]
partition:
  expect: Unknown ?RolloutPaused
  objects: [StatefulSet/rs: {spec: {updateStrategy: {rollingUpdate: {partition: 3}}}, status: {replicas: 1}}, Pod/p: {owner: rs}]
policy without pods:
  expect: Unknown ?NoEffect
  objects: [Inbound/i: {spec: {podSelector: {matchLabels: {app: webb}}}}, Pod/p: {}]
volume on a removed node:
  expect: VolumeNodeLost
  objects:
    - Claiming/p: {}
    - PVC/data: {spec: {volumeName: v}, status: {phase: Bound}}
    - PersistentVolume/v: {spec: {nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [b]}]}]}}}}
volume above its request:
  expect: VolumeOverRequest
  prints: [The volume uses 3Gi, kubeadm volumes move ns/data --to-class local-limited]
  objects:
    - Pod/p: {spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}}
    - PVC/data: {spec: {volumeName: v}, status: {phase: Bound}}
    - PersistentVolume/v: {metadata: {annotations: {pv.kubernetes.io/provisioned-by: coxswain.io/local}}}
    - Event/e: {reason: VolumeOverRequest, message: The volume uses 3Gi, involvedObject: {uid: data, name: data}}
volume back within its request:
  expect: Healthy
  objects:
    - PVC/data: {spec: {volumeName: v}, status: {phase: Bound}}
    - PersistentVolume/v: {metadata: {annotations: {pv.kubernetes.io/provisioned-by: coxswain.io/local}}}
    - Event/e: {reason: VolumeOverRequest, involvedObject: {uid: data, name: data}}
    - Event/f:
        reason: VolumeWithinRequest
        involvedObject: {uid: data, name: data}
        lastTimestamp: T-5
interrupted volume move:
  expect: VolumeFailed
  prints: ['run `kubeadm volumes move ns/data` to finish it']
  objects:
    - Claiming/p: {}
    - PVC/data: {spec: {volumeName: v}, status: {phase: Bound}}
    - PersistentVolume/v:
        metadata:
          annotations: {pv.kubernetes.io/provisioned-by: coxswain.io/local, local.coxswain.io/move: '{"phase": "Paused"}'}
volume move interrupted without a PVC:
  expect: VolumeFailed
  prints: ['run `kubeadm volumes move ns/data` to finish it']
  objects:
    - Claiming/p: {}
    - PersistentVolume/v:
        metadata: {annotations: {local.coxswain.io/incoming: old}}
        spec: {claimRef: {namespace: ns, name: data}}
no controller manager:
  expect: NoController
  objects:
    - StatefulSet/rs: {metadata: {generation: 2}}
    - Lease/kube-controller-manager: {metadata: {namespace: kube-system}, spec: {renewTime: T-90}}
fight:
  expect: FieldConflict
  prints: ["Writers: a, b"]
  changes:
    - &a {kind: ConfigMap, name: m, user: a, fields: [{path: data.k, before: '1', after: '2'}]}
    - &b {kind: ConfigMap, name: m, user: b, fields: [{path: data.k, before: '2', after: '1'}]}
    - *a
    - *b
  objects: [ConfigMap/m: {}]
change and undo:
  expect: Healthy
  changes: [*a, *b]
  objects: [ConfigMap/m: {}]
deleted ConfigMap:
  expect: MissingConfigMap
  prints: ["was deleted 9s ago by ann", "coxswain history configmap/m -n ns --before 7 | kubectl apply -f -"]
  omits: ["Create it"]
  changes: [{kind: ConfigMap, name: m, operation: Deleted}]
  objects: [Pod/p: {container: {envFrom: [{configMapRef: {name: m}}]}}]
deleted Secret:
  expect: MissingSecret
  prints: ["cannot restore"]
  omits: [Undo]
  changes: [{kind: Secret, name: m, operation: Deleted, redacted: true}]
  objects: [Pod/p: {container: {envFrom: [{secretRef: {name: m}}]}}]
template change, then scaling:
  expect: CrashLoop
  prints: ["image: a -> b", '{"op":"replace","path":"/spec/template/spec/containers/0/image","value":"a"}]']
  omits: [/replicas]
  versions:
    - object: {spec: {replicas: 1, template: {spec: {containers: [{name: c, image: a}]}}}}
    - {resourceVersion: '7', object: {spec: {replicas: 1, template: &b-image {spec: {containers: [{name: c, image: b}]}}}}}
    - object: {spec: {replicas: 4, template: *b-image}}
  changes:
    - {kind: Deployment, name: d, fields: [{path: 'spec.template.spec.containers[c].image', before: a, after: b}]}
    - {kind: Deployment, name: d, resourceVersion: '8', fields: [{path: spec.replicas}]}
  objects: [Deployment/d: {}, ReplicaSet/rs: {}, Crashing/p: {owner: rs, metadata: {creationTimestamp: T-8}}]
change after the failure:
  expect: CrashLoop
  omits: ["Change:"]
  changes: [{kind: Deployment, name: d, fields: [{path: 'spec.template.spec.containers[c].image'}]}]
  objects: [Deployment/d: {}, ReplicaSet/rs: {}, Crashing/p: {owner: rs}]
new policy:
  expect: NetworkPolicy
  prints: ["networkpolicy/deny was created", "to all traffic"]
  omits: ["Undo:"]
  changes: [{kind: NetworkPolicy, name: deny, operation: Created}]
  objects: [Service/web: {metadata: {creationTimestamp: T-90}}, Pod/p: {}, EndpointSlice/s: {}, Inbound/deny: {}]
crashes before the change too:
  expect: CrashLoop
  prints: [also failed before]
  omits: ["Change:"]
  changes: [{kind: Deployment, name: d, fields: [{path: 'spec.template.spec.containers[c].image'}]}]
  objects:
    - Deployment/d: {}
    - ReplicaSet/rs: {}
    - Crashing/p: {owner: rs, metadata: {creationTimestamp: T-8}}
    - Event/e: {message: Back-off restarting, firstTimestamp: T-60, involvedObject: {uid: gone, name: d-old-a}}
volume on another node:
  expect: Unschedulable
  prints: ['PersistentVolume v, which requires zone In ["a"]']
  objects:
    - Claiming/p: {spec: {nodeSelector: {zone: b}}}
    - PVC/data: {spec: {volumeName: v}, status: {phase: Bound}}
    - PersistentVolume/v: {spec: {nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a]}]}]}}}}
pattern in a prefix, and TLS for another host:
  expect: Unknown ?Misconfigured ?Misconfigured
  objects:
    - Ingress/i:
        spec: {defaultBackend: null, tls: [{hosts: [b.test]}], rules: [{host: a.test, http: {paths: [{path: /a/*, pathType: Prefix}]}}]}
        status: {loadBalancer: {ingress: [{}]}}
autoscaler that cannot scale up:
  expect: Unknown ?Misconfigured ?Misconfigured
  prints: [selectPolicy, cpu limit]
  objects:
    - HPA/h: {spec: {behavior: {scaleUp: {selectPolicy: Disabled}}, metrics: [{resource: {name: cpu, target: {averageUtilization: 150}}}]}}
    - Deployment/d: {spec: {template: {spec: {containers: [{resources: {limits: {cpu: '1'}}}]}}}}
first member waits for the second:
  expect: DNSFailure CrashLoop
  log: "cannot connect to rs-1.web:80"
  prints: [Parallel]
  objects: [StatefulSet/rs: {spec: {replicas: 2, podManagementPolicy: OrderedReady}}, Crashing/rs-0: {owner: rs}, Service/web: {}]
port change, then session affinity:
  expect: PortClosed
  closed: [8080]
  prints: ['ports[0].targetPort']
  changes:
    - {kind: Service, name: web, fields: [{path: 'spec.ports[0].targetPort'}]}
    - {kind: Service, name: web, resourceVersion: '8', fields: [{path: spec.sessionAffinity}]}
  objects: &service [Service/web: {}, Pod/p: {}, EndpointSlice/s: {}]
image change, then a variable:
  expect: ImagePull
  prints: ['[c].image: a -> app']
  changes:
    - {kind: Deployment, name: d, fields: [{path: 'spec.template.spec.containers[c].image', before: a, after: app}]}
    - {kind: Deployment, name: d, resourceVersion: '8', fields: [{path: 'spec.template.spec.containers[c].env[image]'}]}
  objects: [Deployment/d: {}, ReplicaSet/rs: {}, Creating/p: {owner: rs, metadata: {creationTimestamp: T-8}, state: {state: {waiting: {reason: ErrImagePull}}}}]
server that hangs:
  expect: Unknown ?HTTPError
  closed: []
  silent: 8080
  objects: *service
pod that the API server cannot reach:
  expect: Healthy
  closed: []
  slow: 8080
  prints: [port 8080 of pod p]
  objects: *service
template that never fits:
  expect: Unknown ?Unschedulable
  prints: [900Gi]
  objects: [CronJob/d: {spec: {jobTemplate: {spec: {template: {spec: {containers: [{name: c, resources: {limits: {memory: 900Gi}}}]}}}}}}]
template that fits a cordoned node:
  expect: Healthy
  objects: [CronJob/d: {spec: {jobTemplate: {spec: {template: {spec: {containers: [{name: c}]}}}}}}, Cordoned/n1: {}]
two budgets for one pod:
  expect: DisruptionBudget
  prints: ["a, b"]
  objects: [PDB/a: {status: {disruptionsAllowed: 1}}, PDB/b: {}, Pod/p: {}]
node whose clock is ahead:
  expect: WrongClock
  objects: [Node/n1: {}, Lease/n1: {metadata: {namespace: kube-node-lease}, spec: {renewTime: '2100-01-01T00:00:00Z'}}]
