# Logs the metadata of writes, exec and proxy requests, and reads of Secrets. Leaves out Leases, Events and kubelets' reviews.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: None
  resources:
  - {group: coordination.k8s.io, resources: [leases]}
  - {group: events.k8s.io}
  - {resources: [events]}
- level: None
  userGroups: ["system:nodes"]
  resources:
  - {group: authentication.k8s.io, resources: [tokenreviews]}
  - {group: authorization.k8s.io, resources: [subjectaccessreviews]}
- level: Metadata
  resources:
  - {resources: [secrets, pods/exec, pods/attach, pods/portforward, "*/proxy"]}
- level: Metadata
  verbs: [create, update, patch, delete, deletecollection]
