# Read by the first run. Apply later changes with `kubeadm fleet apply --config`.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
clusterName: example
