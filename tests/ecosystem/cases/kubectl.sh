#!/usr/bin/env bash
# software: kubectl 1.36
# checks: Upstream's `test/cmd`, with RBAC for AlwaysAllow
# needs: kubernetes/hack kubernetes/test/cmd bin/kubectl-convert
# kubernetes/ is upstream's source. As in upstream, WHAT='pod crd' runs only run_pod_tests and run_crd_tests.
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"

# The suite writes into its source tree and to fixed paths in /tmp.
mkdir source upper overlay tmp
mount -t overlay -o "lowerdir=$addons/kubernetes,upperdir=upper,workdir=overlay" overlay source
mkdir -p source/_output/bin
cp --remove-destination "$(command -v kubectl)" "$addons/bin/kubectl-convert" source/_output/bin
ln -sf "$ours"/kube-{apiserver,controller-manager} source/_output/bin
mount --bind tmp /tmp

# One function downloads a file of the source tree, which is served on loopback instead.
site=raw.githubusercontent.com
echo "127.0.0.1 localhost $site" >hosts && mount --bind hosts /etc/hosts
mkdir -p site/kubernetes/kubernetes && ln -s "$work/source" site/kubernetes/kubernetes/master
openssl req -x509 -newkey rsa:2048 -nodes -subj "/CN=$site" -addext "subjectAltName=DNS:$site" -keyout site.key -out site.crt
env -C site openssl s_server -quiet -WWW -accept 127.0.0.1:443 -key ../site.key -cert ../site.crt &

"$ours/kube-store" --data-dir store &
eventually get 127.0.0.1:2379/health

# Keeps upstream's functions and daemon flags, without its builds, its etcd, and its tests of kubeadm and --version.
driver=hack/make-rules/test-cmd.sh
# Coxswain has no AlwaysAllow mode. As in that mode, all users may do everything and anonymous requests get 401.
sed -i 's/RBAC,AlwaysAllow/RBAC/; s/--authorization-mode=/--anonymous-auth=false &/; /^WHAT=/,$d' "source/$driver"
cat >>"source/$driver" <<'END'
make() { :; }
kube::etcd::start() { :; }
setup
run_kube_apiserver
kubectl create clusterrolebinding test-cmd --clusterrole=cluster-admin --group=system:authenticated
run_kube_controller_manager
create_node
SUPPORTED_RESOURCES=("*")
runTests
END
status=0
# ALLOW_SKEW: otherwise kubectl demands a server of exactly its own build.
env -u KUBECONFIG -u KUBECACHEDIR ALLOW_SKEW=1 SSL_CERT_FILE="$work/site.crt" \
    unshare --pid --kill-child --mount-proc --wd source bash "$driver" 2>&1 | tee output || status=1
total="$(grep -c '^Recording: run_' output)" failed="$(grep -c '^Error when running run_' output || true)"
note "$((total - failed)) of $total functions"
exit "$status"
