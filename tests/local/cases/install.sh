#!/usr/bin/env bash
# install.sh verifies a download, overwrites nothing of others, and removes only its own files.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

install=(sh "$checkout/deploy/install.sh" --prefix "$work/a prefix")
tarball=("$shared"/target/*.tar.gz)
url="http://127.0.0.1:8000/${tarball[0]##*/}"
python3 -m http.server --bind 127.0.0.1 --directory "$shared/target" 8000 2>/dev/null &
eventually get "$url.sha256"

# kubeadm fleet refuses a tarball that has links.
[ "$(tar -tvf "${tarball[0]}" | cut -c 1 | sort -u | tr -d 'd\n')" = - ]

head -c 100000 "${tarball[0]}" >cut.tar.gz
refuses 'complete Coxswain tarball' "${install[@]}" cut.tar.gz
refuses 'does not match its checksum' "${install[@]}" --sha256 0 "$url"
[ -z "$(find 'a prefix' -type f)" ]
touch 'a prefix/bin/coxswain'
refuses 'not installed by this script' "${install[@]}" "$url"
rm 'a prefix/bin/coxswain'

echo other >'a prefix/bin/kubectl-why'
prints 'kubectl-why was not installed by this script' "${install[@]}" "$url"
[ "$(<'a prefix/bin/kubectl-why')" = other ]
rm 'a prefix/bin/kubectl-why'
prints 'is already installed' sh 'a prefix/lib/coxswain/install.sh'
PATH="$work/a prefix/bin:$PATH" prints 'Usage: kubectl why' kubectl why --help
assets="$work/a prefix/lib/coxswain/envtest"
prints --listen-client-urls "$assets/etcd" --help
prints --etcd-servers "$assets/kube-apiserver" --help
PATH="$assets:$PATH" prints 'Client Version' timeout 60 "$assets/kubectl" version --client
prints 'complete -F' 'a prefix/bin/coxswain' completion bash
'a prefix/bin/coxswain' up --control-plane-only
'a prefix/bin/coxswain' dashboard --name default --port 8001 -o json >link.json &
eventually prints /assets/ get 127.0.0.1:8001
prints 'http://127.0.0.1:8001/#token=' jq .url link.json
kill $! && wait $!
refuses 'error: kubeconfig /dev/null has no contexts' coxswain dashboard --kubeconfig /dev/null
refuses 'a cluster is running' "${install[@]}" --uninstall
# The readlink of Rust coreutils stops at its first unreadable argument.
mkdir uutils
# shellcheck disable=SC2016
printf '#!/bin/sh\nfor path; do %s "$path" || exit 1; done\n' "$(command -v readlink)" >uutils/readlink
chmod +x uutils/readlink
refuses 'a cluster is running' env "PATH=$PWD/uutils:$PATH" "${install[@]}" --uninstall
coxswain down
touch 'a prefix/lib/coxswain/notes'
sh 'a prefix/lib/coxswain/install.sh' --uninstall
[[ $(find 'a prefix' ! -type d) == 'a prefix/lib/coxswain/notes' && -e c/default/cluster.json ]]
