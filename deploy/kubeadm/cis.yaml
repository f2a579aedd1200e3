# What the CIS Kubernetes Benchmark asks for beyond the defaults, for `kubeadm init --config`. See security.md.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
apiServer:
  extraArgs:
  - {name: enable-admission-plugins, value: "AlwaysPullImages,DenyServiceExternalIPs,EventRateLimit"}
  - {name: admission-control-config-file, value: /usr/share/coxswain/admission.yaml}
  - {name: service-account-extend-token-expiration, value: "false"}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
podPidsLimit: 4096
seccompDefault: true
protectKernelDefaults: true
