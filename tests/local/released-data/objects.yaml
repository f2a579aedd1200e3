# The objects of a release's cluster. Those with the label `released` are later compared field by field.
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: Namespace
  metadata: {name: shop, labels: &released {released: 'true'}}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: settings, labels: *released, annotations: {note: "two\nlines, \"quoted\", ünïcödé ✓"}}
  data: {level: info}
  binaryData: {blob: AAECf4D+/w0KAA==}
- apiVersion: v1
  kind: Secret
  metadata: {name: password, labels: *released}
  data: {password: c2VzYW1l, binary: /wD+AQ==}
- apiVersion: v1
  kind: ServiceAccount
  metadata: {name: reader, labels: *released}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: reader, labels: *released}
  rules: [{apiGroups: [''], resources: [configmaps], resourceNames: [settings], verbs: [get]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: reader, labels: *released}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: reader}
  subjects: [{kind: ServiceAccount, name: reader, namespace: default}]
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.example.com, labels: *released}
  spec:
    group: example.com
    scope: Namespaced
    names: {kind: Widget, plural: widgets}
    versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              x-kubernetes-preserve-unknown-fields: true
              x-kubernetes-validations: [{rule: self.size > 0}]
              properties: {size: {type: integer, default: 1}}
- apiVersion: v1
  kind: ResourceQuota
  metadata: {name: quota, namespace: shop, labels: *released}
  spec: {hard: {pods: '10', requests.storage: 1536Mi}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: isolated, namespace: shop, labels: *released}
  spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.0/24}}], ports: [{port: http}]}]}
- apiVersion: v1
  kind: Service
  metadata: {name: web, labels: *released}
  spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
- apiVersion: policy/v1
  kind: PodDisruptionBudget
  metadata: {name: web, labels: *released}
  spec: {minAvailable: 50%, selector: {matchLabels: {app: web}}}
- apiVersion: node.k8s.io/v1
  kind: RuntimeClass
  metadata: {name: runc, labels: *released}
  handler: runc

# Workloads
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web, labels: *released}
  spec:
    selector: {matchLabels: {app: web}}
    template:
      metadata: {labels: {app: web, released: 'true'}}
      spec:
        terminationGracePeriodSeconds: 0
        runtimeClassName: runc
        containers:
        - {name: c, image: 'nginx:debian', startupProbe: {httpGet: {port: 80}, periodSeconds: 1, failureThreshold: 90}}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: database, labels: *released}
  spec:
    selector: {matchLabels: {app: database}}
    template:
      metadata: {labels: {app: database, released: 'true'}}
      spec:
        terminationGracePeriodSeconds: 0
        containers: [{name: c, image: 'nginx:debian', volumeMounts: [{name: data, mountPath: /v}]}]
    volumeClaimTemplates:
    - metadata: {name: data, labels: *released}
      spec: {accessModes: [ReadWriteOncePod], resources: &small {requests: {storage: 1Mi}}}
- apiVersion: batch/v1
  kind: CronJob
  metadata: {name: nightly, labels: *released}
  spec:
    schedule: 0 3 * * *
    suspend: true
    jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: 'nginx:debian'}]}}}}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: finished, labels: *released}
  spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: 'nginx:debian', command: ['true']}]}}}

# Volumes
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data, labels: *released}
  spec: {accessModes: [ReadWriteOnce], resources: *small}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: static, annotations: {pv.beta.kubernetes.io/gid: '4321'}}
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, hostPath: {path: /srv/static, type: DirectoryOrCreate}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: static, labels: *released}
  spec: {accessModes: [ReadWriteOnce], resources: *small, storageClassName: '', volumeName: static}
- apiVersion: v1
  kind: Pod
  metadata: {name: files, labels: *released}
  spec:
    terminationGracePeriodSeconds: 0
    containers:
    - name: c
      image: nginx:debian
      resources: {requests: {memory: 32Mi}}
      volumeMounts:
      - {name: claim, mountPath: /v/claim}
      - {name: claim, mountPath: /v/part, subPath: part}
      - {name: static, mountPath: /v/static}
      - {name: scratch, mountPath: /v/scratch}
      - {name: config, mountPath: /v/config}
      - {name: secret, mountPath: /v/secret}
    volumes:
    - {name: claim, persistentVolumeClaim: {claimName: data}}
    - {name: static, persistentVolumeClaim: {claimName: static}}
    - {name: scratch, emptyDir: {}}
    - {name: config, configMap: {name: settings}}
    - {name: secret, secret: {secretName: password}}

# Drivers
- apiVersion: storage.k8s.io/v1
  kind: CSIDriver
  metadata: {name: disk.example.com, labels: *released}
  spec: {attachRequired: false}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: csi}
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, csi: {driver: disk.example.com, volumeHandle: disk-7}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: csi, labels: *released}
  spec: {accessModes: [ReadWriteOnce], resources: *small, storageClassName: '', volumeName: csi}
- apiVersion: resource.k8s.io/v1
  kind: DeviceClass
  metadata: {name: gpu, labels: *released}
  spec: {}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  metadata: {name: gpu}
  spec: {devices: {requests: [{name: one, exactly: {deviceClassName: gpu}}]}}
