# Prometheus without its operator. It scrapes the API server and the kubelet as often as kube-prometheus-stack does.
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
- {apiGroups: [''], resources: [nodes, nodes/metrics], verbs: [get, list, watch]}
- {nonResourceURLs: [/metrics], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: default}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus}
data:
  prometheus.yml: |
    global: {scrape_interval: 30s}
    scrape_configs:
    - job_name: apiserver
      static_configs: [{targets: ['kubernetes.default.svc:443']}]
      <<: &credentials
        scheme: https
        bearer_token_file: /var/run/secrets/kubernetes.io/serviceaccount/token
        tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
    - {job_name: kubelet, kubernetes_sd_configs: [{role: node}], <<: *credentials}
    - {job_name: probes, metrics_path: /metrics/probes, kubernetes_sd_configs: [{role: node}], <<: *credentials}
    - {job_name: cadvisor, metrics_path: /metrics/cadvisor, scrape_interval: 10s, kubernetes_sd_configs: [{role: node}], <<: *credentials}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus}
spec:
  selector: {matchLabels: {app: prometheus}}
  template:
    metadata: {labels: {app: prometheus}}
    spec:
      serviceAccountName: prometheus
      volumes: [{name: config, configMap: {name: prometheus}}, {name: data, emptyDir: {}}]
      containers:
      - name: prometheus
        image: coxswain.test/prometheus:1
        args: [--config.file=/config/prometheus.yml, --storage.tsdb.path=/data]
        readinessProbe: {httpGet: {path: /-/ready, port: 9090}}
        volumeMounts: [{name: config, mountPath: /config}, {name: data, mountPath: /data}]
