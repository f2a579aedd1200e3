#!/usr/bin/env bash
# A new node uses crun if a pod starts with it, and existing nodes keep their runtime.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

mkdir programs
ln -s /bin/false programs/crun
PATH="$work/programs:$PATH"
prints 'node-1 uses runc, because a pod did not start with crun' coxswain up
coxswain kubeconfig --merge
coxswain image load "$shared/docker.tar"
coxswain down

cp --remove-destination /opt/coxswain-crun/usr/bin/crun programs
coxswain up --nodes 2
pod old node-1 'emptyDir: {}'
pod new node-2 'emptyDir: {}'
kubectl wait pod/old pod/new --for=condition=Ready --timeout=90s
prints running coxswain node exec node-1 runc --root /run/containerd/runc/k8s.io list
prints running coxswain node exec node-2 crun --root /run/containerd/runc/k8s.io list
prints nginx kubectl exec new -- wget -q -O - localhost
