#!/usr/bin/env bash
# hack/conformance --suite: installs and builds what suite.py needs, then runs it.
set -euo pipefail
# shellcheck source=hack/lib.sh
. "$(dirname "$0")/../../hack/lib.sh"

need_python
runner=(python3 -B -u "$root/tests/conformance/suite.py" --bin "$(bin)" --dir "$root/target/conformance" "$@")
for argument in "$@"; do
    case "$argument" in -h | --help | --list) exec "${runner[@]}" ;; esac
done
# Reports bad arguments before the build.
"${runner[@]}" --check-arguments

need_root
need_node
need_e2e_tools
[ -x /opt/coxswain-nginx/usr/sbin/nginx ] || unpack_package nginx /opt/coxswain-nginx
if [[ " $*" == *" --cri-o"* ]]; then
    packages conmon=conmon
fi
[[ ! " $*" =~ \ --(cri-o|docker) ]] || export COXSWAIN_RUNTIMES=''
# Image volumes and user namespaces need containerd 2.
if [ -z "${COXSWAIN_RUNTIMES+given}" ]; then
    runtime="$(need_from sid containerd)" || die "failed to fetch containerd 2; set COXSWAIN_RUNTIMES='' to use the host's"
    export COXSWAIN_RUNTIMES="$runtime,$runtime,$runtime"
fi
[ -n "${BUILT:-}" ] || build_cluster
exec "${runner[@]}"
