# shellcheck shell=bash
# Installs a CNI plugin as docs/add-ons.md describes, and checks it. $addons/PLUGIN has the plugin's manifest.yaml,
# and in root/ the files of its images. Source local_nodes.sh or kubeadm_hosts.sh first.

# Calico has a directory for each image instead of root/. Its programs are built without cgo, and so without eBPF.
load_calico_images() {
    local dir="${addons:?}/calico"
    image_archive "$(manifest_images calico | grep /cni:)" "$dir/cni" | load_archive
    image_archive "$(manifest_images calico | grep /node:)" "$dir/node" /bin/env SVDIR=/etc/service/enabled \
        FELIX_DebugSkipCTLBCleanup=true FELIX_USAGEREPORTINGENABLED=false start_runit | load_archive
    image_user=999 image_archive "$(manifest_images calico | grep /kube-controllers:)" "$dir/kube-controllers" \
        /usr/bin/wrapper /usr/bin/kube-controllers | load_archive
}

# load_cni_images PLUGIN [ENTRYPOINT]
load_cni_images() {
    if [ "$1" = calico ]; then
        load_calico_images
    else
        image_archive "$(manifest_images "$1" | xargs)" "$addons/$1/root" "${@:2}" | load_archive
    fi
}

wait_for_calico() { kubectl -n kube-system rollout status daemonset/calico-node deployment/calico-kube-controllers --timeout=10m; }

# install_cni PLUGIN [ENTRYPOINT]
install_cni() {
    local dir="$addons/$1" subnet
    load_cni_images "$@"
    subnet="$(kubectl -n kube-system get configmap kubeadm-config -o yaml | sed -n "s/^ *podSubnet: //p")"
    sed "s,10.244.0.0/16,$subnet," "$dir/manifest.yaml" | kubectl apply -f -
    [ "$1" != calico ] || wait_for_calico
    kubectl wait nodes --all --for=condition=Ready --timeout=5m
    kubectl -n kube-system rollout status daemonset coxswain-dns --timeout=5m
    eventually refuses NotFound kubectl -n kube-system get endpointslice kube-dns
}

fetch() { kubectl exec "$1" -- timeout 5 wget -O- "http://$2"; }
pod_ip() { kubectl get pod "$1" -o 'jsonpath={.status.podIP}'; }

# Leaves the pods `one` on node-1 and `two` on node-2, and a Service for the second.
check_traffic() {
    pod one node-1 'emptyDir: {}'
    pod two node-2 'emptyDir: {}'
    kubectl label pod two app=two
    kubectl expose pod two --port=80
    kubectl wait pods one two --for=condition=Ready --timeout=5m
    check_pods_connect
    finds_no_problem
}

reaches() { prints nginx fetch "$1" "$(pod_ip "$2")"; }

check_pods_connect() {
    eventually reaches one two
    eventually reaches two one
    eventually prints nginx fetch one two.default.svc.cluster.local
    eventually prints nginx fetch two two.default.svc.cluster.local
}

# A LoadBalancer Service for the pod `two` answers, although a pod on each worker has the same port as its hostPort.
check_load_balancer() {
    local node address
    kubectl expose pod two --name=public --type=LoadBalancer --port=80
    for node in node-1 node-2; do
        kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: edge-$node, labels: {app: edge}}
spec: {nodeName: $node, terminationGracePeriodSeconds: 0, containers: [{name: c, image: 'nginx:debian',
  ports: [{containerPort: 80, hostPort: 80}], command: [sh, -c, 'echo edge >/tmp/index.html; httpd -f -h /tmp']}]}
END
        kubectl wait pod "edge-$node" --for=condition=Ready --timeout=5m
        eventually prints edge get "http://$(kubectl get pod "edge-$node" -o 'jsonpath={.status.hostIP}')"
    done
    kubectl wait service public '--for=jsonpath={.status.loadBalancer.ingress[0].ip}' --timeout=2m
    address="$(kubectl get service public -o 'jsonpath={.status.loadBalancer.ingress[0].ip}')"
    eventually prints nginx get "http://$address"
    eventually prints nginx fetch one "$address"
    # The address follows the endpoint, and the pod sees the client's own address.
    kubectl patch service public -p '{"spec": {"externalTrafficPolicy": "Local"}}'
    eventually prints "$address/32" on node-2 ip address
    eventually sees_client "$address"
    kubectl delete service/public pod/edge-node-1 pod/edge-node-2
}

# sees_client ADDRESS: the pod `two` logs a request to the address as coming from this machine.
sees_client() {
    local client
    client="$(get --output /dev/null --write-out '%{local_ip}' "http://$1")" && prints "$client " kubectl logs two --tail=1
}

# check_calico MODE: checks traffic, a policy and the load balancer once kube-proxy runs in that mode.
check_calico() {
    local node
    local -A rules=([iptables]='iptables -t nat -S KUBE-SERVICES' [nftables]='nft list chain ip kube-proxy services')
    for node in node-1 node-2; do eventually on "$node" sh -c "${rules[$1]}"; done
    wait_for_calico
    check_pods_connect
    check_dns_policy
    check_load_balancer
}

# egress RULES: allows only that egress from the default namespace.
egress() {
    kubectl apply -f - <<END
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: egress}
spec: {podSelector: {}, policyTypes: [Egress], egress: [$1]}
END
}

check_dns_policy() {
    local lookup=(kubectl exec one -- nslookup -type=a kubernetes.default.svc.cluster.local)
    egress ''
    eventually refuses 'timed out' "${lookup[@]}"
    egress '{ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}], to: [{
        namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}},
        podSelector: {matchLabels: {k8s-app: kube-dns}}}]}'
    eventually prints 'Address: 10.96.0.1' "${lookup[@]}"
    refuses 'Connecting to' fetch one "$(pod_ip two)" || fail "$(kubectl get pods -n kube-system -o wide
        kubectl logs -n kube-system -l name=weave-net -c weave-npc --prefix --tail=20 | cut -c -250)"
    kubectl delete networkpolicy egress
}

# The webhook is nginx with a fixed response, which v1beta1 accepts without the request's UID.
check_webhook_without_node_1() {
    mkdir hook
    openssl req -x509 -newkey rsa:2048 -nodes -keyout hook/key -out hook/crt -subj /CN=hook \
        -addext subjectAltName=DNS:hook.default.svc -addext basicConstraints=CA:FALSE 2>/dev/null
    cat >hook/nginx.conf <<'END'
user root; pid /run/hook.pid; error_log /tmp/log; events {}
http { server { listen 443 ssl; ssl_certificate /v/crt; ssl_certificate_key /v/key; default_type application/json;
  return 200 '{"apiVersion": "admission.k8s.io/v1beta1", "kind": "AdmissionReview",
    "response": {"allowed": false, "status": {"message": "answered on node-2"}}}'; } }
END
    tar -c -C hook . | kubectl exec -i two -- sh -c 'tar -x -C /v && nginx -c /v/nginx.conf >/dev/null 2>&1'
    kubectl expose pod two --name=hook --port=443
    kubectl apply -f - <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: hook}
webhooks:
- name: hook.coxswain.test
  admissionReviewVersions: [v1beta1]
  sideEffects: None
  clientConfig: {service: {namespace: default, name: hook}, caBundle: $(base64 -w0 hook/crt)}
  rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]
END
    eventually refuses 'answered on node-2' kubectl create secret generic probe --dry-run=server
    stop_node node-1
    refuses 'answered on node-2' kubectl create secret generic probe --dry-run=server
    prints nginx fetch two two.default.svc.cluster.local
}

# Keeps the pods' logs, and returns the status that it was called with.
save_pod_logs() {
    local status=$?
    set +e
    trap - ERR
    {
        kubectl get -A pods,events -o wide --request-timeout=10s
        on node-2 sh -c 'tail -n 40 /var/log/containers/*'
    } >"${logs:?}/$(basename "$0" .sh).pods.log" 2>&1
    return "$status"
}
trap 'save_pod_logs; remove_cluster' EXIT
