# The settings in which Kubespray's defaults differ most from kubeadm's, for a host node1 at 192.0.2.1.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{token: abcdef.0123456789abcdef}]
nodeRegistration: {name: node1, taints: []}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.36.2
certificatesDir: /etc/kubernetes/ssl
controlPlaneEndpoint: 192.0.2.1:6443
encryptionAlgorithm: RSA-2048
dns: {disabled: true}
networking: {serviceSubnet: 10.233.0.0/18, podSubnet: 10.233.64.0/18}
etcd:
  external:
    endpoints: ["https://192.0.2.1:2379"]
    caFile: /etc/ssl/etcd/ssl/ca.pem
    certFile: /etc/ssl/etcd/ssl/node-node1.pem
    keyFile: /etc/ssl/etcd/ssl/node-node1-key.pem
apiServer:
  extraArgs: [{name: anonymous-auth, value: "True"}, {name: bind-address, value: "::"}]
controllerManager:
  extraArgs: [{name: allocate-node-cidrs, value: "false"}]
scheduler:
  extraArgs: [{name: config, value: /etc/kubernetes/kubescheduler-config.yaml}]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: UpgradeConfiguration
apply: {kubernetesVersion: v1.36.2, etcdUpgrade: false, forceUpgrade: true, skipPhases: [addon/coredns]}
node: {certificateRenewal: true, skipPhases: [addon/coredns]}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: ipvs
hostnameOverride: node1
ipvs: {scheduler: rr, minSyncPeriod: 0s, strictARP: False}
clientConnection:
  kubeconfig:
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [169.254.25.10]
