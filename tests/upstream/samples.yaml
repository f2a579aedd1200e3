# Valid objects, by "apiVersion Kind [variant]". `parts` only holds what several share.
# `only` lists the path prefixes to mutate; `createOnly` leaves out the updates.
parts:
- &sel {matchLabels: {a: b}, matchExpressions: [{key: a, operator: In, values: [b]}]}
- &ab {matchLabels: {a: b}}
- &c {name: c, image: "i:1"}
- &tpl {metadata: {labels: {a: b}}, spec: {containers: [*c]}}
- &jobtpl {metadata: {labels: {a: b}}, spec: {restartPolicy: Never, containers: [*c]}}
- &t "2024-01-01T00:00:00Z"
- &mt "2024-01-01T00:00:00.000000Z"
- &cond [{type: Foo, status: "True", reason: R, message: m, lastTransitionTime: *t}]
- &term {matchExpressions: [{key: a, operator: In, values: [b]}], matchFields: [{key: metadata.name, operator: In, values: [n1]}]}
- &nodes {nodeSelectorTerms: [*term]}
- &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- &pv {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}}
- &s {name: s}
- &sn {name: s, namespace: ns}
- &tol [{key: k, operator: Equal, value: v, effect: NoExecute, tolerationSeconds: 5}]
- &rule {operations: [CREATE], apiGroups: [x.io], apiVersions: [v1], resources: [xs]}
- &match {namespaceSelector: *ab, resourceRules: [{<<: *rule, resourceNames: [x]}], excludeResourceRules: [*rule]}
- &hook {name: a.b.io, rules: [*rule], sideEffects: None, admissionReviewVersions: [v1], objectSelector: *sel, matchConditions: [{name: m, expression: "true"}]}
- &subjects [{kind: User, name: u}, {kind: ServiceAccount, name: s, namespace: ns}]
- &cel [{cel: {expression: "device.driver == 'a'"}}]
- &opaque {driver: d.io, parameters: {a: b}}
- &lb {ingress: [{ip: 1.2.3.4, hostname: a.b, ports: [{port: 80, protocol: TCP}]}]}
- &counts {replicas: 3, readyReplicas: 2, availableReplicas: 1, observedGeneration: 1, conditions: *cond}
- &items [{key: k, path: p, mode: 256}]
v1 ConfigMap: {metadata: {labels: {a: b}, annotations: {a: b}, finalizers: [a.io/b], ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: u, controller: true}]}, data: {a: b}, binaryData: {b: YQ==}, immutable: true}
v1 Secret tls: {type: kubernetes.io/tls, data: {tls.crt: YQ==, tls.key: YQ==}}
v1 Secret docker: {type: kubernetes.io/dockerconfigjson, stringData: {.dockerconfigjson: "{}"}, immutable: true}
v1 Secret ssh: {type: kubernetes.io/ssh-auth, data: {ssh-privatekey: YQ==}}
v1 Namespace: {spec: {finalizers: [a.io/b]}, status: {phase: Active, conditions: *cond}}
v1 ServiceAccount: {metadata: {annotations: {kubernetes.io/enforce-mountable-secrets: "true"}}, secrets: [*sn], imagePullSecrets: [*s]}
v1 Service lb: {spec: {type: LoadBalancer, clusterIP: 10.96.0.50, selector: {a: b}, externalIPs: [1.2.3.4], externalTrafficPolicy: Local, healthCheckNodePort: 30011, loadBalancerClass: a.io/b, loadBalancerSourceRanges: [10.0.0.0/8], sessionAffinity: ClientIP, ports: [{name: p, port: 80, targetPort: web, nodePort: 30010, appProtocol: http}]}, status: {loadBalancer: *lb, conditions: *cond}}
v1 Service headless: {spec: {clusterIP: None, ports: [{port: 80}]}}
v1 Service external: {spec: {type: ExternalName, externalName: a.b}}
v1 Endpoints: {subsets: [{addresses: [{ip: 1.2.3.4, hostname: h, nodeName: n1}], notReadyAddresses: [{ip: 1.2.3.5}], ports: [{name: p, port: 80}]}]}
v1 Node: {spec: {podCIDR: 10.0.0.0/24, podCIDRs: [10.0.0.0/24], providerID: p, taints: [{key: k, value: v, effect: NoSchedule}]}, status: {capacity: {cpu: "1", pods: "3"}, addresses: [{type: InternalIP, address: 1.2.3.4}], conditions: *cond, nodeInfo: {swap: {capacity: 1}}}}
v1 Event: {involvedObject: {kind: Pod, namespace: default, name: p}, reason: r, type: Normal, source: {component: c}}
v1 Event new: {involvedObject: {kind: Node, name: p}, reason: r, eventTime: *mt, action: a, reportingComponent: c, reportingInstance: i}
events.k8s.io/v1 Event: {regarding: {kind: Pod, namespace: default, name: p}, reason: r, type: Normal, eventTime: *mt, action: a, reportingController: c, reportingInstance: i, series: {count: 2, lastObservedTime: *mt}}
v1 PersistentVolumeClaim: {spec: {<<: *claim, selector: *sel, storageClassName: s, volumeAttributesClassName: v, dataSource: {kind: PersistentVolumeClaim, name: p}}, status: {phase: Bound, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, allocatedResources: {storage: 1Gi}, allocatedResourceStatuses: {storage: NodeResizePending}, conditions: *cond}}
v1 PersistentVolumeClaim ref: {only: [spec.data], spec: {<<: *claim, dataSourceRef: {apiGroup: a.io, kind: K, name: p}}}
v1 PersistentVolume: {spec: {<<: *pv, claimRef: *sn, nodeAffinity: {required: *nodes}, csi: {driver: d.io, volumeHandle: h, nodePublishSecretRef: *sn, controllerExpandSecretRef: *sn}}, status: {phase: Bound}}
v1 PersistentVolume local: {only: [spec.local, spec.nodeAffinity], spec: {<<: *pv, local: {path: /a}, nodeAffinity: {required: *nodes}}}
v1 PersistentVolume nfs: {only: [spec.nfs], spec: {<<: *pv, nfs: {server: s, path: /a}}}
v1 PersistentVolume host: {only: [spec.hostPath, spec.pers, spec.mount], spec: {<<: *pv, hostPath: {path: /}}}
v1 PersistentVolume iscsi: {only: [spec.iscsi], spec: {<<: *pv, iscsi: {targetPortal: a, iqn: "iqn.2001-04.com.example:a", lun: 1}}}
v1 Pod: {spec: {containers: [*c], nodeName: n1, activeDeadlineSeconds: 9, tolerations: *tol}, status: {phase: Running, podIP: 1.2.3.4, podIPs: [{ip: 1.2.3.4}], hostIP: 1.2.3.5, hostIPs: [{ip: 1.2.3.5}], conditions: *cond, containerStatuses: [{name: c, state: {terminated: {exitCode: 1}}, user: {linux: {uid: 1, gid: 1}}}]}}
v1 Pod gated: {only: [spec.aff, spec.sched, spec.node, spec.topo], spec: {containers: [*c], schedulingGates: [{name: g}], nodeSelector: {a: b}, topologySpreadConstraints: [{maxSkew: 1, topologyKey: k, whenUnsatisfiable: DoNotSchedule, labelSelector: *ab, matchLabelKeys: [z]}], affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: *nodes, preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: *term}]}, podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: k, labelSelector: *ab, matchLabelKeys: [z]}}]}}}, metadata: {labels: {z: z}}}
v1 Pod container:
  createOnly: true
  spec:
    volumes: [{name: v}, {name: b, persistentVolumeClaim: {claimName: b}}]
    resourceClaims: [{name: r, resourceClaimName: r}]
    dnsConfig: {nameservers: [1.2.3.4], searches: [a.b], options: [{name: o}]}
    hostAliases: [{ip: 1.2.3.4, hostnames: [h]}]
    readinessGates: [{conditionType: a}]
    imagePullSecrets: [*s]
    securityContext: {sysctls: [{name: a.b, value: "1"}], supplementalGroups: [1], seccompProfile: {type: Localhost, localhostProfile: p}, windowsOptions: {}}
    initContainers: [{name: i, image: i}]
    containers:
    - <<: *c
      ports: [{name: p, containerPort: 80, hostPort: 80}]
      env: [{name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}, {name: B, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}, {name: C, valueFrom: {secretKeyRef: {name: s, key: k}}}]
      envFrom: [{prefix: P, configMapRef: *s}]
      resources: {limits: {cpu: "1", memory: 1Gi, a.io/g: "1", hugepages-2Mi: 2Mi}, requests: {cpu: "1"}, claims: [{name: r}]}
      resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]
      volumeMounts: [{name: v, mountPath: /v, subPath: s}]
      volumeDevices: [{name: b, devicePath: /b}]
      livenessProbe: {httpGet: {port: 80, httpHeaders: [{name: h, value: v}]}}
      readinessProbe: {grpc: {port: 80}}
      lifecycle: {preStop: {sleep: {seconds: 1}}, postStart: {exec: {command: [a]}}}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {add: [X]}, appArmorProfile: {type: Localhost, localhostProfile: p}}
v1 Pod windows: {createOnly: true, only: [spec.sec, spec.host, spec.os, spec.share, spec.containers.0.sec], spec: {os: {name: windows}, securityContext: {}, containers: [{<<: *c, securityContext: {}}]}}
v1 Pod resources: {createOnly: true, only: [spec.resources, spec.containers.0.resources, spec.containers.0.ports, metadata], metadata: {annotations: {controller.kubernetes.io/pod-deletion-cost: "1", container.apparmor.security.beta.kubernetes.io/c: runtime/default, seccomp.security.alpha.kubernetes.io/pod: runtime/default, scheduler.alpha.kubernetes.io/tolerations: "[]"}}, spec: {hostNetwork: true, resources: {limits: {cpu: "2"}}, containers: [{<<: *c, ports: [{containerPort: 80}], resources: {limits: {cpu: "1"}}}]}}
v1 Pod volumes:
  createOnly: true
  only: [spec.volumes]
  spec:
    containers: [*c]
    volumes:
    - {name: a, secret: {secretName: s, items: *items}}
    - {name: b, projected: {sources: [{configMap: {name: s, items: *items}}, {serviceAccountToken: {path: t}}, {downwardAPI: {items: [{path: d, fieldRef: {fieldPath: metadata.name}}]}}]}}
    - {name: c, ephemeral: {volumeClaimTemplate: {metadata: {labels: {a: b}}, spec: *claim}}}
    - {name: d, csi: {driver: d.io}}
    - {name: e, emptyDir: {}}
    - {name: f, fc: {targetWWNs: [a], lun: 1}}
    - {name: g, azureDisk: {diskName: d, diskURI: "https://a"}}
    - {name: h, gcePersistentDisk: {pdName: d}}
v1 PodTemplate: {template: *tpl}
v1 ReplicationController: {spec: {selector: {a: b}, template: *tpl}, status: *counts}
apps/v1 Deployment: {spec: {selector: *sel, template: *tpl, strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 10%}}}, status: {<<: *counts, collisionCount: 2}}
apps/v1 ReplicaSet: {spec: {selector: *ab, template: *tpl}, status: *counts}
apps/v1 DaemonSet: {spec: {selector: *ab, template: *tpl, updateStrategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 10%}}}, status: {collisionCount: 2}}
apps/v1 StatefulSet: {spec: {selector: *ab, template: *tpl, serviceName: s, ordinals: {start: 1}, volumeClaimTemplates: [{metadata: *s, spec: *claim}]}, status: {<<: *counts, collisionCount: 2}}
apps/v1 ControllerRevision: {revision: 1, data: {a: b}}
batch/v1 Job: {spec: {template: *jobtpl, suspend: true}, status: {}}
batch/v1 Job indexed: {spec: {manualSelector: true, selector: *ab, template: *jobtpl, completionMode: Indexed, completions: 5, parallelism: 5, backoffLimitPerIndex: 1, maxFailedIndexes: 2, successPolicy: {rules: [{succeededIndexes: 0-2, succeededCount: 1}]}, podFailurePolicy: {rules: [{action: FailIndex, onExitCodes: {containerName: c, operator: In, values: [1]}}, {action: Ignore, onPodConditions: [{type: A}]}]}}, status: {startTime: *t, active: 2, ready: 1, succeeded: 1, failed: 1, completedIndexes: "0", failedIndexes: "1", uncountedTerminatedPods: {failed: [u]}}}
batch/v1 Job done: {only: [status], spec: {template: *jobtpl}, status: {startTime: *t, completionTime: *t, succeeded: 1, conditions: [{type: SuccessCriteriaMet, status: "True"}, {type: Complete, status: "True"}]}}
batch/v1 CronJob: {spec: {schedule: "* * * * *", timeZone: UTC, jobTemplate: {metadata: {labels: {a: b}}, spec: {template: *jobtpl}}}, status: {}}
autoscaling/v1 HorizontalPodAutoscaler: {spec: {scaleTargetRef: &target {apiVersion: apps/v1, kind: Deployment, name: d}, maxReplicas: 3}, status: {}}
autoscaling/v2 HorizontalPodAutoscaler: {spec: {scaleTargetRef: *target, maxReplicas: 3, behavior: {scaleUp: {policies: [{type: Pods, value: 1, periodSeconds: 5}]}}, metrics: [{type: ContainerResource, containerResource: {name: cpu, container: c, target: {type: Utilization, averageUtilization: 5}}}, {type: Object, object: {describedObject: *target, metric: *s, target: {type: Value, value: "1"}}}, {type: External, external: {metric: *s, target: {type: Value, value: "1"}}}]}, status: {}}
policy/v1 PodDisruptionBudget: {spec: {minAvailable: 1, selector: *sel}, status: {conditions: *cond}}
networking.k8s.io/v1 Ingress: {metadata: {annotations: {kubernetes.io/ingress.class: c}}, spec: {ingressClassName: c, defaultBackend: {resource: {apiGroup: a.io, kind: K, name: r}}, tls: [{hosts: [a.b], secretName: s}], rules: [{host: a.b, http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: s, port: {number: 80}}}}]}}]}, status: {loadBalancer: *lb}}
networking.k8s.io/v1 IngressClass: {spec: {controller: a.io/b, parameters: {apiGroup: a.io, kind: K, name: p, scope: Namespace, namespace: ns}}}
networking.k8s.io/v1 NetworkPolicy: {spec: {podSelector: *ab, ingress: [{ports: [{port: 80, endPort: 90}], from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}]}], egress: [{to: [{podSelector: *sel}]}]}}
networking.k8s.io/v1 IPAddress: {metadata: {name: 10.5.0.1}, spec: {parentRef: {group: a.io, resource: rs, name: p, namespace: ns}}}
networking.k8s.io/v1 ServiceCIDR: {spec: {cidrs: [10.7.0.0/24]}, status: {conditions: *cond}}
discovery.k8s.io/v1 EndpointSlice: {addressType: IPv4, ports: [{name: p, port: 80}], endpoints: [{addresses: [1.2.3.4], deprecatedTopology: {a: b}, hints: {forZones: [*s], forNodes: [*s]}}]}
coordination.k8s.io/v1 Lease: {spec: {}}
rbac.authorization.k8s.io/v1 Role: {rules: [{apiGroups: [a], resources: [b], verbs: [get]}]}
rbac.authorization.k8s.io/v1 ClusterRole: {rules: [{nonResourceURLs: [/a], verbs: [get]}], aggregationRule: {clusterRoleSelectors: [*sel]}}
rbac.authorization.k8s.io/v1 RoleBinding: {roleRef: {kind: Role, name: r}, subjects: *subjects}
rbac.authorization.k8s.io/v1 ClusterRoleBinding: {roleRef: {kind: ClusterRole, name: r}, subjects: *subjects}
storage.k8s.io/v1 StorageClass: {provisioner: a.io/b, parameters: {a: b}, allowedTopologies: [{matchLabelExpressions: [{key: k, values: [v]}]}]}
storage.k8s.io/v1 CSIDriver: {spec: {tokenRequests: [{audience: a, expirationSeconds: 600}]}}
storage.k8s.io/v1 CSINode: {spec: {drivers: [{name: d.io, nodeID: i, topologyKeys: [k], allocatable: {count: 1}}]}}
storage.k8s.io/v1 CSIStorageCapacity: {storageClassName: s, capacity: 1Gi, nodeTopology: *sel}
storage.k8s.io/v1 VolumeAttachment: {spec: {attacher: d.io, nodeName: n1, source: {persistentVolumeName: p}}, status: {attached: true, attachError: {message: m}}}
storage.k8s.io/v1 VolumeAttributesClass: {driverName: d.io, parameters: {a: b}}
scheduling.k8s.io/v1 PriorityClass: {value: 1}
node.k8s.io/v1 RuntimeClass: {handler: h, overhead: {podFixed: {cpu: "1"}}, scheduling: {nodeSelector: {a: b}, tolerations: *tol}}
resource.k8s.io/v1 DeviceClass: {spec: {selectors: *cel, config: [{opaque: *opaque}]}}
resource.k8s.io/v1 ResourceClaim: {spec: {devices: {requests: [{name: r, exactly: {deviceClassName: c, selectors: *cel}}, {name: q, firstAvailable: [{name: s, deviceClassName: c}]}], constraints: [{requests: [r], matchAttribute: a.io/b}], config: [{requests: [q/s], opaque: *opaque}]}}, status: {allocation: {nodeSelector: *nodes, devices: {results: [{request: r, driver: d.io, pool: p, device: d}]}}, reservedFor: [{resource: pods, name: p, uid: u}], devices: [{driver: d.io, pool: p, device: d, conditions: *cond, networkData: {ips: [1.2.3.4/24]}}]}}
resource.k8s.io/v1 ResourceClaimTemplate: {spec: {metadata: {labels: {a: b}}, spec: {devices: {requests: [{name: r, exactly: {deviceClassName: c}}]}}}}
resource.k8s.io/v1 ResourceSlice: {spec: {driver: d.io, nodeName: n1, pool: {name: p, generation: 1, resourceSliceCount: 1}, devices: [{name: d, attributes: {a: {version: 1.0.0}}, capacity: {m: {value: "1"}}}]}}
certificates.k8s.io/v1 CertificateSigningRequest: {spec: {request: $CSR, signerName: a.io/b, usages: [client auth]}, status: {conditions: *cond}}
flowcontrol.apiserver.k8s.io/v1 FlowSchema: {spec: {priorityLevelConfiguration: *s, distinguisherMethod: {type: ByUser}, rules: [{subjects: [{kind: User, user: *s}, {kind: ServiceAccount, serviceAccount: *sn}], resourceRules: [{verbs: [get], apiGroups: [a], resources: [b], namespaces: [c]}], nonResourceRules: [{verbs: [get], nonResourceURLs: [/a]}]}]}, status: {conditions: *cond}}
flowcontrol.apiserver.k8s.io/v1 PriorityLevelConfiguration: {spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {}}}}, status: {conditions: *cond}}
admissionregistration.k8s.io/v1 ValidatingWebhookConfiguration: {webhooks: [{<<: *hook, clientConfig: {url: "https://a.b/c"}}]}
admissionregistration.k8s.io/v1 MutatingWebhookConfiguration: {webhooks: [{<<: *hook, clientConfig: {service: {<<: *sn, path: /a}}}]}
admissionregistration.k8s.io/v1 ValidatingAdmissionPolicy: {spec: {paramKind: {apiVersion: v1, kind: ConfigMap}, matchConstraints: *match, variables: [{name: v, expression: "1"}], validations: [{expression: variables.v == 1, message: m, messageExpression: "'m'"}], auditAnnotations: [{key: k, valueExpression: "'v'"}]}, status: {conditions: *cond, typeChecking: {expressionWarnings: [{fieldRef: spec, warning: w}]}}}
admissionregistration.k8s.io/v1 ValidatingAdmissionPolicyBinding: {spec: {policyName: p, validationActions: [Deny], paramRef: {name: p, parameterNotFoundAction: Deny}, matchResources: {}}}
apiextensions.k8s.io/v1 CustomResourceDefinition: {metadata: {name: ws.w.io}, spec: {group: w.io, scope: Namespaced, names: {plural: ws, kind: W, shortNames: [ww]}, versions: [{name: v1, served: true, storage: true, subresources: {status: {}, scale: {specReplicasPath: .spec.r, statusReplicasPath: .status.r}}, selectableFields: [{jsonPath: .a}], additionalPrinterColumns: [{name: A, type: string, jsonPath: .a}], schema: {openAPIV3Schema: {type: object, properties: {a: {type: string}}}}}]}}
apiregistration.k8s.io/v1 APIService: {metadata: {name: v1.z.io}, spec: {group: z.io, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: *sn}, status: {conditions: *cond}}
authorization.k8s.io/v1 SubjectAccessReview: {createOnly: true, metadata: {name: ""}, spec: {user: u, resourceAttributes: {verb: get, labelSelector: {requirements: [{key: a, operator: In, values: [b]}]}}}}
authorization.k8s.io/v1 SelfSubjectAccessReview: {createOnly: true, metadata: {name: ""}, spec: {nonResourceAttributes: {verb: get}}}
# Edge cases that no single mutation reaches, sent as they are.
v1 Pod edge-warn: {only: [], spec: {nodeSelector: {failure-domain.beta.kubernetes.io/zone: a}, containers: [{<<: *c, env: [{name: A}, {name: A}], ports: [{name: p, containerPort: 1, hostIP: 1.2.3.4}]}, {name: d, image: i, ports: [{name: p, containerPort: 1}]}]}}
v1 Pod edge-null: {only: [], metadata: {annotations: {a: null}}, spec: {containers: [{<<: *c, args: [null], resources: {limits: {cpu: null}}}]}}
v1 Pod edge-number: {only: [], spec: {containers: [{<<: *c, resources: {limits: {cpu: 0.5, memory: 1000000}}}]}}
v1 ConfigMap edge-null: {only: [], data: {a: null}}
v1 Secret edge-null: {only: [], data: {a: null}}
v1 Secret edge-newline: {only: [], data: {a: "YWJj\nYQ==\n"}}
v1 Event edge-name: {only: [], metadata: {name: "system:Foo.17a"}, involvedObject: {kind: ClusterRole, name: "system:Foo"}}
v1 Node edge-resource: {only: [], status: {capacity: {attachable-volumes-aws-ebs: "3", foo: "1"}}}
v1 Service edge-ports: {only: [], spec: {type: NodePort, clusterIP: 10.96.0.51, ports: [{name: a, port: 53, nodePort: 30053}, {name: b, port: 53, protocol: UDP, nodePort: 30053}]}}
v1 Service edge-space: {only: [], spec: {type: LoadBalancer, clusterIP: 10.96.0.52, loadBalancerSourceRanges: [" 10.0.0.0/8 "], ports: [{port: 53, nodePort: 30054}]}}
batch/v1 CronJob edge-every: {only: [], spec: {schedule: "@every 1h30m", timeZone: US/Pacific, jobTemplate: {spec: {template: *jobtpl}}}}
apps/v1 Deployment edge-stamp: {only: [], spec: {selector: *ab, template: {metadata: {creationTimestamp: null, labels: {a: b}}, spec: {serviceAccount: s, imagePullSecrets: [{name: ""}], containers: [*c]}}}}
# Last, because they bear on the admission of other objects.
v1 LimitRange: {spec: {limits: [{type: Container, max: {cpu: "4"}, min: {cpu: "1"}, default: {cpu: "2"}, maxLimitRequestRatio: {cpu: "2"}}, {type: PersistentVolumeClaim, max: {storage: 1Gi}}]}}
v1 ResourceQuota: {spec: {hard: {pods: "1", requests.cpu: "1", limits.cpu: "1"}, scopes: [Terminating], scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [a]}]}}, status: {hard: {pods: "1"}, used: {pods: "1"}}}
