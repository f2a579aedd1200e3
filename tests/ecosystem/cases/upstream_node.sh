#!/usr/bin/env bash
# Two local nodes run upstream's kubelet and kube-proxy instead of ours.
# software: Upstream's kubelet and kube-proxy 1.34.3
# checks: Serve a Deployment on two nodes: Services, DNS, a rollout, `logs`, `exec` and `top`
# needs: bin/kubelet bin/kube-proxy
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"

# `coxswain` runs the programs that are beside it.
cp -al "$ours" programs
rm programs/{kubelet,kube-proxy}
cp "$addons/bin/kube-proxy" programs
cp "$addons/bin/kubelet" programs/upstream-kubelet
cp "$checkout/tests/peers/kubelet.sh" programs/kubelet
PATH="$work/programs:$PATH"
start_cluster --kubernetes-version 1.36 --nodes 2 \
    --node-subnet 172.30.188.0/24 --pod-subnet 10.188.0.0/16 --extra-arg kube-proxy=--conntrack-max-per-core=0
version="$(upstream-kubelet --version | cut -d ' ' -f 2)"
prints "$version $version" kubectl get nodes -o 'jsonpath={..kubeletVersion}'
prints "git_version=\"$version\"" get 172.30.188.11:10249/metrics

kubectl cordon node-1
kubectl create deployment web --image=nginx:debian --port=80 --replicas=2
kubectl expose deployment web --type=NodePort
kubectl run client --image=nginx:debian --overrides='{"spec": {"nodeName": "node-1"}}' -- sh -c 'echo started; exec nginx'
port="$(kubectl get service web -o 'jsonpath={..nodePort}')"
serves() {
    kubectl rollout status deployment/web --timeout=3m
    eventually prints nginx kubectl exec client -- timeout 3 wget -q -O - http://web
    eventually prints nginx get "http://172.30.188.11:$port"
}
serves
prints started kubectl logs client

kubectl create secret generic word --from-literal WORD=sesame
kubectl set env deployment/web --from secret/word
serves
eventually prints WORD=sesame kubectl exec deployment/web -- env
eventually kubectl top node node-2
kubectl delete deployment web --cascade=foreground --timeout=2m
