# Cluster DNS as pods, which the NetworkPolicies of any CNI plugin can select. kubeadm and `coxswain up` load the
# image into the nodes, and add the container's arguments.
apiVersion: v1
kind: ServiceAccount
metadata: {name: coxswain-dns, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: coxswain-dns}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "coxswain:kube-dns"}
subjects:
- {kind: ServiceAccount, name: coxswain-dns, namespace: kube-system}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: coxswain-dns
  namespace: kube-system
  labels: {app.kubernetes.io/name: coxswain-dns, k8s-app: kube-dns}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: coxswain-dns}
  updateStrategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: coxswain-dns, k8s-app: kube-dns}
    spec:
      serviceAccountName: coxswain-dns
      priorityClassName: system-cluster-critical
      dnsPolicy: Default
      # A pod that is always assigned to the node also protects the image from garbage collection.
      tolerations:
      - operator: Exists
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
        sysctls:
        - {name: net.ipv4.ip_unprivileged_port_start, value: "53"}
      containers:
      - name: kube-dns
        image: localhost/coxswain/kube-dns:installed
        imagePullPolicy: Never
        ports:
        - {name: dns, containerPort: 53, protocol: UDP}
        - {name: dns-tcp, containerPort: 53, protocol: TCP}
        - {name: metrics, containerPort: 9153, protocol: TCP}
        resources:
          requests: {cpu: 100m, memory: 30Mi}
        readinessProbe:
          httpGet: {path: /readyz, port: metrics}
          periodSeconds: 2
          timeoutSeconds: 2
        livenessProbe:
          httpGet: {path: /livez, port: metrics}
          timeoutSeconds: 5
          failureThreshold: 6
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
