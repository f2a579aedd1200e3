#!/usr/bin/env bash
# A cluster moves from Kubernetes 1.36 to 1.37 and back, and its pods keep running.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

# is_at VERSION FORMAT: earlier releases open only the formats 2 and 4.
is_at() {
    prints "\"v$1.0" kubectl get --raw /version
    eventually prints "v$1.0" kubectl get node node-1
    prints "Kubernetes version: $1" coxswain status
    prints "kubernetesVersion: v$1.0" kubectl -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.*}'
    [[ $(jq .version c/default/cluster.json) == "$2" ]]
}
containers() { kubectl get pod web -o 'jsonpath={..containerID} {..restartCount}'; }

coxswain up --kubernetes-version 1.36
coxswain kubeconfig >"$KUBECONFIG"
coxswain image load "$shared/docker.tar"
pod web node-1 'emptyDir: {}'
kubectl wait pod/web --for=condition=Ready --timeout=90s
before="$(containers)"
kubectl apply -f - <<'END'
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: reviews}
webhooks:
- {name: reviews.example.com, admissionReviewVersions: [v1], sideEffects: None, failurePolicy: Ignore,
  clientConfig: {service: {namespace: default, name: missing}},
  rules: [{apiGroups: [authentication.k8s.io], apiVersions: [v1], operations: [CREATE], resources: [selfsubjectreviews]}]}
END
refuses 'coxswain upgrade 1.37' coxswain up --kubernetes-version 1.37
prints reviews.example.com coxswain upgrade 1.37 --dry-run
refuses 'add --yes' coxswain upgrade 1.37
is_at 1.36 2

coxswain upgrade 1.37 --yes
is_at 1.37 5
eventually kubectl get --raw /apis/metrics.k8s.io/v1/nodes
coxswain node add
prints v1.37.0 kubectl get node node-2
coxswain node stop node-2
kubectl apply -f - <<END
{apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, metadata: {name: roots},
  spec: {trustBundle: $(jq -Rs . c/default/pki/ca.crt)}}
END
refuses 'ClusterTrustBundle roots' coxswain upgrade 1.36 --yes
kubectl delete clustertrustbundle roots

coxswain upgrade 1.36
is_at 1.36 2
refuses NotFound kubectl get apiservice v1.metrics.k8s.io
refuses NotFound kubectl get clusterrolebinding system:controller:storage-version-migrator-controller
eventually kubectl exec web -- true
[[ $(containers) == "$before" ]]
