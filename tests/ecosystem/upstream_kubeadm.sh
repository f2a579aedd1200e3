# shellcheck shell=bash
# A cluster made by upstream's kubeadm and kubelet on two systemd hosts. Its images wrap the programs in $addons/bin.
# cp-1 uses the nft backend of iptables, and node-1 the legacy one.
# shellcheck source=tests/ecosystem/kubeadm_hosts.sh
. "${checkout:?}/tests/ecosystem/kubeadm_hosts.sh"

hosts=(cp-1 node-1)
upstream_version="$("$addons/bin/kubeadm" version -o short)"

import_image() { on "$1" ctr --namespace k8s.io images import -; }

# stand_in HOST PROGRAM TAG: imports an image with the program and the other files in root-PROGRAM.
stand_in() {
    install -D "$addons/bin/$2" "root-$2/usr/local/bin/$2"
    image_archive "upstream.test/$2:$3" "root-$2" | import_image "$1"
    rm -r "root-$2"
}

# proxy_stand_in HOST BACKEND
proxy_stand_in() {
    local files=("/usr/sbin/xtables-$2-multi" /usr/lib/*/xtables/*) command
    mkdir root-kube-proxy
    ldd "${files[@]}" | grep -o '/[^ :]*' | sort -u | xargs cp --parents -t root-kube-proxy
    for command in ip{,6}tables{,-save,-restore}; do ln -s "xtables-$2-multi" "root-kube-proxy/usr/sbin/$command"; done
    stand_in "$1" kube-proxy "$upstream_version"
}

# kubeadm passes the flags of etcd 3.6, two of which have other names in 3.5.
etcd_stand_in() {
    install -D /dev/stdin root-etcd/usr/local/sbin/etcd <<'END'
#!/bin/sh
exec /usr/local/bin/etcd $(echo "$@" |
    sed 's/--feature-gates=InitialCorruptCheck/--experimental-initial-corrupt-check/; s/--watch-progress/--experimental-watch-progress/')
END
    stand_in cp-1 etcd 3.6.5-0
}

# install_upstream INDEX BACKEND: installs the kubelet as upstream's packages do, and a routed pod network.
install_upstream() {
    on "${hosts[$1]}" bash -es "$@" <<'END'
rm -r /usr/lib/coxswain /usr/bin/kubeadm /lib/systemd/system/kube*
ln -sf /mnt/shared/upstream/* /usr/bin
for command in iptables ip6tables; do update-alternatives --quiet --set $command /usr/sbin/$command-$2; done
# The kubelet sets these sysctls, which belong to the whole machine, so it gets copies.
for key in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
    cat /proc/sys/$key >/run/${key##*/}
    mount --bind /run/${key##*/} /proc/sys/$key
done
ln -s null /dev/kmsg
sysctl -qw net.ipv4.ip_forward=1
ip route add 10.244.$((1 - $1)).0/24 via 172.31.0.$((12 - $1))
mkdir -p /etc/cni/net.d
jq -n --arg subnet 10.244.$1.0/24 '{cniVersion: "0.4.0", name: "pods", type: "bridge", isDefaultGateway: true,
    hairpinMode: true, ipam: {type: "host-local", subnet: $subnet}}' >/etc/cni/net.d/pods.conf
cat >/lib/systemd/system/kubelet.service <<'UNIT'
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStart=/usr/bin/kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \
    --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS
Restart=always
RestartSec=10
UNIT
systemctl daemon-reload
END
    proxy_stand_in "${hosts[$1]}" "$2"
}

create_upstream_cluster() {
    local program ignore=--ignore-preflight-errors=SystemVerification,NumCPU
    boot_hosts
    install -D -t shared/upstream "$addons"/bin/{kubeadm,kubelet,etcdctl,etcdutl} "$(command -v kubectl)"
    install_upstream 0 nft
    install_upstream 1 legacy
    for program in kube-{apiserver,controller-manager,scheduler}; do stand_in cp-1 "$program" "$upstream_version"; done
    etcd_stand_in
    cat >shared/kubeadm.yaml <<END
{apiVersion: kubeadm.k8s.io/v1beta4, kind: InitConfiguration, nodeRegistration: {imagePullPolicy: Never}}
---
{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, kubernetesVersion: $upstream_version,
  imageRepository: upstream.test, networking: {podSubnet: 10.244.0.0/16}, dns: {disabled: true}}
---
{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, cgroupDriver: cgroupfs, failSwapOn: false,
  imageGCHighThresholdPercent: 100, evictionHard: {memory.available: 100Mi}}
---
{apiVersion: kubeproxy.config.k8s.io/v1alpha1, kind: KubeProxyConfiguration, conntrack: {maxPerCore: 0}}
END
    # Upstream reads a document that begins with a brace as JSON.
    sed -i 's/^{/#\n{/' shared/kubeadm.yaml
    on cp-1 kubeadm init --config /mnt/shared/kubeadm.yaml "$ignore"
    on cp-1 cat /etc/kubernetes/admin.conf >"$KUBECONFIG"
    on node-1 sh -c "$(on cp-1 kubeadm token create --print-join-command) $ignore"
    kubectl wait nodes --all --for=condition=Ready --timeout=5m
}
