#!/usr/bin/env bash
# Starts the cluster for `run`, and scores the scenarios on it.
#   cluster.sh UPSTREAM [SCENARIO...]
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../local/lib.sh"
upstream="$1"

# use_upstream PROGRAM: replaces our program with upstream's, and drops the flags that only ours has.
use_upstream() {
    "$upstream/$1" --help >"$shared/bin/$1.help"
    ln -s "$upstream/$1" "$shared/bin/$1.upstream"
    rm "$shared/bin/$1"
    cat >"$shared/bin/$1" <<'END'
#!/bin/bash
for flag; do ! grep -qe " ${flag%%=*} " "$0.help" || known+=("$flag"); done
exec -a "$0" "$0.upstream" "${known[@]}"
END
    chmod 755 "$shared/bin/$1"
}

echo 'nameserver 127.0.0.53' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf
coxswain up --nodes 2 ${upstream:+--kubernetes-version=1.36} >&2
coxswain kubeconfig >"$KUBECONFIG"
mkdir image && tar -xf "$shared/docker.tar" -C image
sed -i 's/"nginx:debian"/&, "busybox:1.36"/' image/manifest.json
tar -c -C image 1/layer.tar config.json manifest.json | coxswain image load - >&2
[ ! -d "$shared/images" ] || coxswain image load "$shared/images/web-v1.tar" >&2
if [ -n "$upstream" ]; then
    # The first start has created the role bindings that our add-ons need.
    coxswain down >&2
    for program in kube-{apiserver,controller-manager,scheduler}; do use_upstream "$program"; done
    coxswain up >&2
    prints "$("$upstream/kube-apiserver" --version | cut -d ' ' -f 2)" kubectl get --raw /version
fi
python3 -B "$checkout/tests/why/score.py" ${upstream:+--no-history} "${@:2}" || {
    # Without a kubeconfig, the cleanup prints no events after the score.
    rm "$KUBECONFIG"
    exit 1
}
