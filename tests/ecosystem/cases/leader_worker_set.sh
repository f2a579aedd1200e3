#!/usr/bin/env bash
# software: LeaderWorkerSet 0.10.0
# checks: Its chart and webhooks; groups scale, restart and roll
# needs: bin/lws charts/lws
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
start_cluster

# ready_pods COUNT VERSION: there are exactly that many pods, all ready and of that version.
ready_pods() {
    kubectl get pods -o json | jq -e --argjson count "$1" --arg version "$2" '.items | length == $count and
        all(.status.containerStatuses[0].ready and .metadata.labels.version == $version and .metadata.deletionTimestamp == null)'
}
leader_uid() { kubectl get pod web-0 -o 'jsonpath={.metadata.uid}'; }
leader_is_not() { [ "$(leader_uid)" != "$1" ]; }

install -D "$addons/bin/lws" root/manager
load_image lws:main root /manager
helm install lws "$addons/charts/lws" --namespace lws-system --create-namespace --wait --timeout 4m \
    --set image.manager.repository=lws,image.manager.pullPolicy=Never,podSecurityContext.runAsUser=65532 ||
    fail "$(kubectl logs -n lws-system deployment/lws-controller-manager)"
kubectl logs -n lws-system -f deployment/lws-controller-manager >"$logs/lws-manager.log" &

cat >web.yaml <<'END'
apiVersion: leaderworkerset.x-k8s.io/v1
kind: LeaderWorkerSet
metadata: {name: web}
spec:
  leaderWorkerTemplate:
    size: 2
    workerTemplate:
      metadata: {labels: {version: one}}
      spec: {containers: [{name: web, image: 'nginx:debian'}]}
END
eventually kubectl apply --server-side -f web.yaml
refuses 'denied the request' kubectl patch lws web --type merge -p '{"spec": {"leaderWorkerTemplate": {"size": -1}}}'
eventually ready_pods 2 one
eventually prints nginx kubectl exec web-0-1 -- sh -c "timeout 5 wget -qO- \$LWS_LEADER_ADDRESS"

kubectl scale lws web --replicas=2
eventually ready_pods 4 one

# Losing a worker restarts its whole group.
uid="$(leader_uid)"
kubectl delete pod web-0-1
eventually leader_is_not "$uid"
eventually ready_pods 4 one

sed 's/version: one/version: two/' web.yaml | kubectl apply --server-side -f -
eventually ready_pods 4 two
kubectl wait lws web --for=condition=Available
finds_no_problem

kubectl delete lws web --cascade=foreground --timeout=90s
eventually prints 'No resources found' kubectl get pods,statefulsets,controllerrevisions
helm uninstall lws --namespace lws-system --wait
