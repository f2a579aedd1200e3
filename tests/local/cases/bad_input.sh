#!/usr/bin/env bash
# Each mistake gets a message with its cause, and leaves nothing behind.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

up_refuses() {
    refuses "$1" coxswain up --dir new/cluster "${@:2}"
    [[ ! -e new && $(coxswain list -o json) == '[]' && $(ip link) != *cox* && $(iptables-save) != *cox* ]]
}

registry 8080
ip link add office up type bridge && ip address add 172.30.0.1/16 dev office
printf 'nodes: 2\nport: []\n' >bad.yaml
up_refuses "unexpected argument '--node'" --node 2
up_refuses 'port 127.0.0.1:8080/tcp is in use' --port 8080:30080
up_refuses "overlaps 172.30.0.0/16 (the host's route on office)" --node-subnet 172.30.5.0/24
up_refuses 'line 2' --config bad.yaml
up_refuses 'mount source /no/such/directory' --mount /no/such/directory
up_refuses "unexpected argument '--no-such-flag'" --extra-arg kubelet=--no-such-flag
refuses "only the host's port" coxswain port remove 8080:80
echo "ports: ['8080:80']" | up_refuses 'add --port 127.0.0.1:8080:80' --config - --port 81:80@node-9
up_refuses '--ingress needs nodes' --ingress --control-plane-only
prints 'there is no cluster named absent' coxswain down --name absent
refuses "'status'" coxswain statsu
[[ $(coxswain internal 2>&1 || coxswain completion bash) != *internal-* ]]
prints "$(coxswain --version)" coxswain version
# `up` waits for the API server on the usual port, until it is interrupted.
coxswain up --dir new/cluster --extra-arg kube-apiserver=--secure-port=6444 2>output &
eventually test -e new/cluster/run/kube-apiserver.pid
kill -INT $! && { wait $! || true; }
[[ $(cat output) == *interrupted* && ! -e new ]]
socat TCP-LISTEN:6443,fork EXEC:true &
eventually prints 6443 ss -ltn
up_refuses ':6443/tcp is in use'

mkdir -p project/images && touch project/images/logo.png
refuses 'is not part of a cluster' coxswain up --dir project
prints 'there is no cluster' coxswain down --wipe --dir project
coxswain up --control-plane-only --dir project/images
prints 'did not create it' coxswain down --wipe --dir project/images
[ "$(ls -A project/images)" = logo.png ]

# Preflight lists every missing prerequisite, and finds plugins in any standard directory.
mkdir plugins && mount --bind "$COXSWAIN_CNI_DIR" plugins && mount -t tmpfs empty "$COXSWAIN_CNI_DIR"
while runc="$(find /usr/{local/,}{s,}bin -name runc -type f -print -quit)" && [ -f "$runc" ]; do mount --bind /dev/null "$runc"; done
up_refuses $'install the package runc\n  - the CNI plugins'
mount -t tmpfs empty /usr/libexec && ln -s "$work/plugins" /usr/libexec/cni
[[ $(coxswain up 2>&1 || true) == *'install the package runc' ]]
