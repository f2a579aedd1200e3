#!/usr/bin/env bash
# A cluster starts while admission refuses its writes, and makes them later. A user's Traefik image survives restarts.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"
export COXSWAIN_GATEWAY_API_DIR="$work"

# webhook RESOURCE: registers a fail-closed webhook that nothing serves.
webhook() {
    kubectl apply -f - <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: policy}
webhooks:
- name: policy.coxswain.test
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: default, name: policy}}
  rules: [{apiGroups: ["*"], apiVersions: ["*"], operations: ["*"], resources: ["$1"]}]
END
    eventually refuses policy.coxswain.test kubectl create serviceaccount probe --dry-run=server
}
traefik_runs() { prints "$1" kubectl -n kube-system get daemonset coxswain-traefik -o 'jsonpath={..image}'; }

refuses 'must be default or an image' coxswain up --ingress --ingress-image https://registry.test/traefik
coxswain up --ingress --ingress-image registry.test/traefik:mirrored --disable metrics
coxswain kubeconfig --merge
traefik_runs registry.test/traefik:mirrored
kubectl create -f - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: tlsroutes.gateway.networking.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, stands in for an older release"}
spec:
  group: gateway.networking.k8s.io
  names: {kind: TLSRoute, plural: tlsroutes}
  scope: Namespaced
  versions: [{name: v1alpha2, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
END
prints 'do not serve v1: tlsroutes' coxswain up --ingress-image default
kubectl delete crd tlsroutes.gateway.networking.k8s.io
traefik_runs library/traefik:v3
kubectl -n kube-system set image daemonset/coxswain-traefik traefik=traefik:v3.99.0

# This webhook refuses every write, even the Leases of the kubelet and the controllers.
kubectl delete clusterrolebinding coxswain-traefik
webhook '*/*'
coxswain down --grace-period 0
coxswain up >up.log 2>&1 || fail "$(cat up.log)"
prints 'warning: could not update the add-ons' cat up.log
prints 'node-1 cannot become Ready until admission' cat up.log
refuses NotFound kubectl get clusterrolebinding coxswain-traefik
refuses 'Admission has refused updates' coxswain status
eventually prints policy.coxswain.test coxswain logs supervisor

# Only the refused objects wait.
webhook serviceaccounts
eventually kubectl get clusterrolebinding coxswain-traefik
kubectl delete validatingwebhookconfiguration policy
eventually prints 'completed the deferred updates' cat c/default/log/supervisor.log
kubectl wait node/node-1 --for=condition=Ready --timeout=90s
traefik_runs traefik:v3.99.0
