#!/usr/bin/env bash
# The scripts in hack/ on hosts that lack tools, or have other versions of them.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

# on_host COMMANDS: runs them after hack/lib.sh, with only the programs in ./path.
on_host() { env -u COXSWAIN_BUSYBOX -u SUDO_UID bash -euo pipefail -c ". '$checkout/hack/lib.sh'; PATH='$work/path'; $1"; }
fake() { printf '#!/bin/sh\necho "%s"\n' "$2" >"$1" && chmod +x "$1"; }

mkdir path
for program in sed ln cut sort id grep realpath uname unshare true ldd find; do ln -s "$(type -P $program)" path; done
mount -t tmpfs empty /usr/local/bin && mount -t tmpfs empty /opt
mkdir -p /opt/coxswain-kubectl/{bin,path} /opt/coxswain-busybox/bin
for dir in bin path; do fake /opt/coxswain-kubectl/$dir/kubectl 'Client Version: v1.36.0'; done

prints v1.36.0 on_host 'need_kubectl; /usr/local/bin/kubectl'
rm /usr/local/bin/kubectl && fake /usr/local/bin/kubectl 'Client Version: v1.30.0' && ln -s /usr/local/bin/kubectl path
prints v1.36.0 on_host 'need_kubectl; kubectl'
prints v1.30.0 /usr/local/bin/kubectl

fake path/cargo 'cargo 1.63.0'
refuses $'run \'rustup update\'\n  - Node.js' on_host preflight
refuses $'none was found: install it from https://nodejs.org\n  - packages are missing' on_host preflight
fake path/node 'found 18.19.0 /usr/bin/node' && fake path/python3 'found 3.11.2 /usr/bin/python3.11'
refuses $'18.19.0 was found: install it from https://nodejs.org\n  - Python' on_host 'preflight python'
refuses '3.11.2 was found' on_host need_python
fake "path/python$(cat "$checkout/.python-version")" 'found 3.99.0 /new/python'
prints /new/python on_host 'require python; declare -p python_path'

# Any dynamically linked program stands in for such a busybox.
ln -s /usr/bin/env path/busybox && touch /opt/coxswain-busybox/bin/busybox
prints /opt/coxswain-busybox/bin/busybox on_host 'need_busybox; declare -p COXSWAIN_BUSYBOX'

refuses 'must be a number' "$checkout/hack/up" --nodes=two
prints usage: "$checkout/hack/up" --ingress --disable podnet,proxy --dns-pods=false --port 8080:80 --disable --help
prints usage: "$checkout/hack/up" --kubeadm-security --help
refuses 'unknown built-in' "$checkout/hack/up" --disable kube-proxy
