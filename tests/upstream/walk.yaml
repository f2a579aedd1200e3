# What walk.py needs besides samples.yaml. After a change of either's samples: hack/compare BIN --record.

# Patterns of the lines that walk.py prints. docs/differences.md describes each.
exceptions:
- '^autoscaling/v1 .*(/current-metrics|currentAverageValue|\.f:targetCPUUtilizationPercentage: )'
- 'FlowSchema, .*managedFields\.(api-priority-and-fairness-config-consumer-v1 Apply|kube-apiserver Update) status: '
- 'ValidatingAdmissionPolicy, .*((status\.(observedGeneration|typeChecking)|\.3\[0\]\.1): none|f:typeChecking\.\.: )'
- '\.f:(parentRef|validationActions)\.\.: \{\}, ours has none$'
- 'IPAddress, table: .*"AGE"\], ours \["10.5.0.1", "rs.a.io/ns/p"\]$'

# What is not stored, and variants that are about validation only.
left out: '^parts|Review| (edge-.*|docker|ssh|ref|local|nfs|host|iscsi|windows|resources|external|new|done)$'

# Merged into samples.yaml. `change` is what the update changes besides a label; `awaited` is the last condition that the
# server gives a new object by itself.
samples:
  v1 ConfigMap: {immutable: false, change: {data: {c: d}}}
  v1 Secret tls: {change: {stringData: {c: d}}}
  v1 Service lb: {change: {spec: {sessionAffinity: None}}}
  v1 Node: {change: {spec: {unschedulable: true}}}
  v1 Event: {change: {count: 2}}
  v1 PersistentVolumeClaim: {change: {spec: {volumeName: v}}}
  v1 PersistentVolume: {change: {spec: {capacity: {storage: 2Gi}}}}
  v1 Pod: {change: {spec: {activeDeadlineSeconds: 8}}}
  v1 PodTemplate: {change: {template: {spec: {hostname: h}}}}
  v1 ReplicationController: &scaled {change: {spec: {replicas: 3}}}
  v1 ResourceQuota: {change: {spec: {hard: {pods: "2"}}}}
  apps/v1 Deployment: *scaled
  apps/v1 ReplicaSet: *scaled
  apps/v1 StatefulSet: *scaled
  apps/v1 DaemonSet: {change: {spec: {template: {spec: {nodeSelector: {a: b}}}}}, status: {desiredNumberScheduled: 4, currentNumberScheduled: 3, numberReady: 2, numberAvailable: 1}}
  apps/v1 ControllerRevision: {change: {revision: 2}}
  batch/v1 Job: {change: {spec: {parallelism: 2}}, status: {conditions: [{type: Suspended, status: "True"}]}}
  batch/v1 CronJob: {change: {spec: {suspend: true}}, status: {active: [{kind: Job, name: j}], lastScheduleTime: &t "2024-01-01T00:00:00Z"}}
  autoscaling/v1 HorizontalPodAutoscaler: {change: {spec: {targetCPUUtilizationPercentage: 50}}, status: {currentReplicas: 1, desiredReplicas: 2, currentCPUUtilizationPercentage: 70}}
  autoscaling/v2 HorizontalPodAutoscaler: {change: {spec: {maxReplicas: 4}}, status: {currentReplicas: 1, desiredReplicas: 2, currentMetrics: [{type: ContainerResource, containerResource: {name: cpu, container: c, current: {averageUtilization: 7}}}]}}
  policy/v1 PodDisruptionBudget: {change: {spec: {minAvailable: 50%}}, status: {disruptionsAllowed: 1, expectedPods: 2}}
  networking.k8s.io/v1 Ingress: {change: {spec: {tls: [{secretName: t}]}}}
  networking.k8s.io/v1 IngressClass: {change: {spec: {parameters: {name: q}}}}
  networking.k8s.io/v1 NetworkPolicy: {change: {spec: {policyTypes: [Ingress]}}}
  discovery.k8s.io/v1 EndpointSlice: {change: {ports: [{port: 81}]}}
  coordination.k8s.io/v1 Lease: {change: {spec: {holderIdentity: h, renewTime: "2024-01-01T00:00:00.000001Z"}}}
  # Our API server fills aggregated roles itself, at a time of its choosing; upstream leaves that to the controller manager.
  rbac.authorization.k8s.io/v1 ClusterRole: {aggregationRule: <gone>}
  rbac.authorization.k8s.io/v1 RoleBinding: {change: {subjects: [{kind: Group, name: g}]}}
  storage.k8s.io/v1 StorageClass: {change: {allowVolumeExpansion: true}}
  storage.k8s.io/v1 CSIDriver: {change: {spec: {requiresRepublish: true}}}
  resource.k8s.io/v1 ResourceSlice: {change: {spec: {pool: {generation: 2}}}}
  certificates.k8s.io/v1 CertificateSigningRequest: {metadata: {labels: {a: b}}, spec: {request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIR01HNENBUUF3RERFS01BZ0dBMVVFQXd3QmR6QlpNQk1HQnlxR1NNNDlBZ0VHQ0NxR1NNNDlBd0VIQTBJQQpCSVkyN1ZTeGFCaGJxNlVkUGFOWk5kb1pVQ1pyWWNKbGwvQVJKeEtDRDl4cm5IZEhqemN5L295ZjBoanRMU1FmClBoK29veFFKT3VORVAzbjcrMUw5dklTZ0FEQUtCZ2dxaGtqT1BRUURBZ05JQURCRkFpRUEvL1Uyd2FtbDNia2sKdkVyenNVbmg3cDdYemg5Y0QvbFk5SmQrQWgwUDByWUNJQ1lUYWs1YjdKa3VudTRyd3lIT3MyN0VMTUd4bWVZZQpqWll0WEtDdjBBaUIKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}}
  flowcontrol.apiserver.k8s.io/v1 FlowSchema: {awaited: {type: Dangling}, change: {spec: {matchingPrecedence: 900}}}
  flowcontrol.apiserver.k8s.io/v1 PriorityLevelConfiguration: {change: {spec: {limited: {lendablePercent: 10}}}}
  apiextensions.k8s.io/v1 CustomResourceDefinition: {awaited: {type: Established, status: "True"}, status: {conditions: [{type: Foo, status: "True", lastTransitionTime: *t}]}}
  apiregistration.k8s.io/v1 APIService: {awaited: {type: Available}, change: {spec: {versionPriority: 2}}}
  admissionregistration.k8s.io/v1 ValidatingAdmissionPolicy: {change: &ignore {spec: {failurePolicy: Ignore}}}
  admissionregistration.k8s.io/v1 MutatingAdmissionPolicy: {change: *ignore, spec: {reinvocationPolicy: Never, matchConstraints: {resourceRules: [{operations: [CREATE], apiGroups: [x.io], apiVersions: [v1], resources: [xs]}]}, mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}]}}
  admissionregistration.k8s.io/v1 MutatingAdmissionPolicyBinding: {change: {spec: {policyName: q}}, spec: {policyName: p, paramRef: {name: p, parameterNotFoundAction: Deny}}}
