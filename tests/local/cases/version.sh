#!/usr/bin/env bash
# Every installed program names the release and the commit.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

release="$(sed -n 's/^version = "\(.*\)"/\1/p' "$checkout/Cargo.toml")"
commit="$(git -C "$checkout" rev-parse HEAD 2>/dev/null || echo dev)"
for program in "$shared"/lib/coxswain/{coxswain,hollow,kube*}; do
    prints " v1.36.0+coxswain.$release.${commit::12}" "$program" --version
done
prints "${commit::12}" coxswain version
prints 'Kubernetes: 1.36, 1.37' coxswain version

# Upstream's kubeadm accepts only this word and one semantic version.
[[ $("$shared/lib/coxswain/kubelet" --version) =~ ^Kubernetes\ v1\.36\.0\+[-0-9a-z]+(\.[-0-9a-z]+)*$ ]]
