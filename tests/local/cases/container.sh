#!/usr/bin/env bash
# The image's entry point, as PID 1 without privileges. tests/machine/container runs it with nodes, in Docker.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

nobody=(setpriv --reuid 65534 --regid 65534 --clear-groups "$shared/bin/coxswain")
container=(unshare --pid --kill-child --mount-proc "${nobody[@]}" container)
inside() { nsenter --target "$main" --pid --mount "${nobody[@]}" "$@"; }

# start ADDRESS
start() {
    ip address add "$1" dev lo
    "${container[@]}" --control-plane-only --hollow-nodes 1 2>"$1.log" &
    eventually pgrep --parent $!
    main="$(pgrep --parent $!)"
    eventually grep -qx coxswain "/proc/$main/comm"
    inside kubeconfig --wait 90 --server "https://$1:6443" >"$KUBECONFIG"
}

stop() {
    kill "$main"
    wait $!
    refuses 'No such file' ls "$COXSWAIN_HOME"/default/run/*.pid
}

# unshare ignores SIGTERM.
trap 'status=$?; set +e; cat ./*.log; jobs -p | xargs -r kill -KILL; (exit "$status"); clean_up' EXIT
mount -t tmpfs run /run
mkdir -m 1777 "$COXSWAIN_HOME"
refuses 'main process of a container' coxswain container
refuses 'docker run --privileged' "${container[@]}"
refuses 'did not start within 0 s' coxswain kubeconfig --wait 0
refuses 'expected an HTTPS URL' coxswain kubeconfig --server localhost:6443

start 192.0.2.1
kubectl create configmap kept
inside up --hollow-nodes 2
refuses 'another container' unshare --net "${container[@]}"
stop
ip address delete 192.0.2.1/32 dev lo
start 192.0.2.2
kubectl get configmap/kept node/hollow-1
[ "$(grep -l 'is being created' ./*.log)" = ./192.0.2.1.log ]
stop
