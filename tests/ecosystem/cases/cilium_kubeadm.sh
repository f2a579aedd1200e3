#!/usr/bin/env bash
# cilium/agent and cilium/operator have the files of the two images. The agent needs clang, bash, nsenter and iptables.
# software: Cilium 1.20.6, kubeadm hosts
# checks: With kube-proxy, then replacing it: cross-node traffic, Services, DNS, a NodePort, NetworkPolicies, `doctor`
# needs: charts/cilium cilium/agent cilium/operator
# shellcheck source=tests/ecosystem/kubeadm_hosts.sh
. "$(dirname "$0")/../kubeadm_hosts.sh"
# shellcheck source=tests/ecosystem/cni.sh
. "$(dirname "$0")/../cni.sh"
hosts=(cp-1 node-1)
agent_image=registry.test/cilium:test operator_image=registry.test/cilium-operator:test
# The agent sets these in /proc/sys/kernel. No namespace confines them, and the first cannot be reset without a reboot.
global_sysctls=(unprivileged_bpf_disabled timer_migration)
cgroup_root="$(findmnt --types cgroup2 --first-only --noheadings --output TARGET)"

# Covers the global sysctls with ordinary files. The agent mounts its host's /proc/sys/kernel, and so writes to those.
mask_global_sysctls() {
    local host name
    for host in "${hosts[@]}"; do
        for name in "${global_sysctls[@]}"; do
            on "$host" sh -ec "cat /proc/sys/kernel/$name >/run/$name; mount --bind /run/$name /proc/sys/kernel/$name"
        done
    done
}

# Prints what Cilium must not change on this machine. It mounts cgroup2 in its host's cgroup namespace, so its socket
# programs attach to that host's cgroup, and not to the root.
machine_state() {
    (cd /proc/sys/kernel && grep . "${global_sysctls[@]}")
    bpftool cgroup show "$cgroup_root"
}

# in_cgroup HOST COMMAND...: like `on`, but also joins the host's cgroup, where Cilium translates cluster IPs.
in_cgroup() (
    # shellcheck source=/dev/null
    . "$work/.hosts/settings.sh"
    echo "$BASHPID" >"$cgroup_root/${cgroup_prefix:?}$1/init.scope/cgroup.procs" && on "$@"
)

write_values() {
    cat >values.yaml <<END
image: {override: '$agent_image'}
operator: {replicas: 1, image: {override: '$operator_image'}}
ipam: {mode: kubernetes}
envoy: {enabled: false}
hubble: {enabled: false}
l7Proxy: false
# It would restart systemd-sysctl, which sets global sysctls.
sysctlfix: {enabled: false}
# Keeps the agent from starting if the global sysctls are not masked.
extraInitContainers:
- name: check-masks
  image: $agent_image
  command: [sh, -ec, 'for name in ${global_sysctls[*]}; do grep "/kernel/\$name tmpfs" /proc/mounts; done']
  volumeMounts: [{name: host-proc-sys-kernel, mountPath: /kernel}]
# The chart's lists without SYS_RESOURCE, which this machine may lack, and without SYS_MODULE.
securityContext:
  capabilities:
    ciliumAgent: [CHOWN, KILL, NET_ADMIN, NET_RAW, IPC_LOCK, SYS_ADMIN, DAC_OVERRIDE, FOWNER, SETGID, SETUID, SYSLOG]
    cleanCiliumState: [NET_ADMIN, SYS_ADMIN]
END
}

# install_cilium [FLAG...]
install_cilium() {
    helm upgrade --install cilium "$addons/charts/cilium" --namespace kube-system --values values.yaml \
        --set rollOutCiliumPods=true "$@"
    kubectl -n kube-system rollout status daemonset/cilium deployment/cilium-operator --timeout=10m
    kubectl wait nodes --all --for=condition=Ready --timeout=5m
    kubectl -n kube-system rollout status daemonset coxswain-dns --timeout=5m
}

cilium_dbg() { kubectl -n kube-system exec daemonset/cilium -- cilium-dbg "$@"; }
replaces_kube_proxy() { cilium_dbg status -o 'jsonpath={.kube-proxy-replacement.mode}'; }

# Leaves the pods `one` on cp-1 and `two` on node-1, and a NodePort Service for the second.
create_pods() {
    pod one cp-1 'emptyDir: {}' 'tolerations: [{key: node-role.kubernetes.io/control-plane}]'
    pod two node-1 'emptyDir: {}'
    kubectl label pod two app=two
    kubectl create service nodeport two --tcp=80 --node-port=30080
    kubectl wait pods one two --for=condition=Ready --timeout=5m
}

check_ingress_policy() {
    kubectl apply -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: ingress}
spec: {podSelector: {matchLabels: {app: two}}, ingress: [{from: [{podSelector: {matchLabels: {role: client}}}]}]}
END
    eventually refuses 'Connecting to' fetch one "$(pod_ip two)"
    kubectl label pod one role=client
    eventually reaches one two
    kubectl delete networkpolicy ingress
}

check_cluster() {
    local host address
    create_pods
    check_pods_connect
    for address in 172.31.0.11 172.31.0.12; do eventually prints nginx get "http://$address:30080"; done
    address="$(kubectl get service two -o 'jsonpath={.spec.clusterIP}')"
    for host in "${hosts[@]}"; do eventually prints nginx in_cgroup "$host" curl -sS --max-time 3 "http://$address"; done
    check_dns_policy
    check_ingress_policy
    for host in "${hosts[@]}"; do eventually in_cgroup "$host" kubeadm doctor; done
    finds_no_problem
    kubectl delete pod/one pod/two service/two
    diff machine-state <(machine_state)
}

disable_kube_proxy() {
    local host
    echo '{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, proxy: {disabled: true}}' >shared/no-proxy.yaml
    on cp-1 kubeadm upgrade apply --config /mnt/shared/no-proxy.yaml
    on node-1 kubeadm upgrade node
    for host in "${hosts[@]}"; do
        refuses inactive on "$host" systemctl is-active kube-proxy
        on "$host" /usr/lib/coxswain/kube-proxy --cleanup
        refuses '' on "$host" iptables -t nat -S KUBE-SERVICES
    done
}

machine_state >machine-state
create_cluster
mask_global_sysctls
image_archive "$agent_image" "$addons/cilium/agent" | load_archive
image_archive "$operator_image" "$addons/cilium/operator" | load_archive
write_values

install_cilium
prints False replaces_kube_proxy
check_cluster

# Without kube-proxy, Cilium cannot use the Service `kubernetes`. `auto` reads the address from cluster-info.
disable_kube_proxy
install_cilium --set kubeProxyReplacement=true,k8sServiceHost=auto
prints True replaces_kube_proxy
check_cluster
