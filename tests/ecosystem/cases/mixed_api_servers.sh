#!/usr/bin/env bash
# software: Upstream's API server 1.34.3 beside ours
# checks: Concurrent Services get distinct node ports; `kubeadm migrate check` finds alpha features
# needs: bin/kube-apiserver bin/etcd
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"

"$addons/bin/etcd" --unsafe-no-fsync 2>etcd.log &
openssl ecparam -genkey -noout -name prime256v1 -out sa.key
openssl req -x509 -key sa.key -out tls.crt -subj /CN=api -addext subjectAltName=IP:127.0.0.1,IP:127.0.0.2 -addext basicConstraints=CA:FALSE
echo 'token,admin,1,system:masters' >tokens.csv
jq -n --arg secret "$(openssl rand -base64 32)" '{apiVersion: "apiserver.config.k8s.io/v1", kind: "EncryptionConfiguration",
    resources: [{resources: ["*.*"], providers: [{aescbc: {keys: [{name: "a", secret: $secret}]}}]}]}' >encryption.json
flags=(--etcd-servers=http://127.0.0.1:2379 --token-auth-file=tokens.csv --authorization-mode=RBAC
    --service-account-issuer=https://kubernetes.default.svc --{service-account,service-account-signing,tls-private}-key-file=sa.key
    --{tls-cert,client-ca}-file=tls.crt --encryption-provider-config=encryption.json
    --service-cluster-ip-range=10.96.0.0/16 --service-node-port-range=30000-30039)
upstream=("${flags[@]}" --bind-address=127.0.0.1 --advertise-address=10.0.0.1 --profiling=false
    '--feature-gates=ClusterTrustBundle=true,ContainerStopSignals=true' --runtime-config=certificates.k8s.io/v1beta1)

# request SERVER PATH [ARGUMENT...]: server 1 is upstream's, and 2 is ours.
request() { curl -sS --max-time 60 --cacert tls.crt -H 'Authorization: Bearer token' "https://127.0.0.$1:6443$2" "${@:3}"; }
# After SIGTERM it would outlive the case, waiting for etcd.
setpriv --pdeathsig KILL "$addons/bin/kube-apiserver" "${upstream[@]}" 2>"$logs/mixed_api_servers.upstream.log" &
eventually request 1 /readyz --fail

kubectl config set-cluster test --server=https://127.0.0.1:6443 --certificate-authority=tls.crt --embed-certs
kubectl config set-credentials test --token=token
kubectl config set-context test --cluster=test --user=test
kubectl config use-context test
kubectl create -f - <<END
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: PodTemplate, metadata: {name: signal}, template: {spec: {os: {name: linux},
    containers: [{name: c, image: c, lifecycle: {stopSignal: SIGUSR1}}]}}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: disk},
    spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], fc: {wwids: [a]}}}
- {apiVersion: certificates.k8s.io/v1beta1, kind: ClusterTrustBundle, metadata: {name: bundle},
    spec: {trustBundle: $(openssl req -x509 -key sa.key -subj /CN=ca | jq -Rs .)}}
END
manifest() { jq -n --args '{spec: {containers: [$ARGS.positional | {name: .[0], command: .}]}}' -- "$@" >"$1.yaml"; }
echo '{"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]}' >audit.json
manifest kube-apiserver "${upstream[@]}" --audit-policy-file=audit.json --audit-log-path=audit.log
manifest kube-controller-manager '--controllers=*,selinux-warning-controller'
manifest kube-scheduler --config=audit.json
manifest etcd --auto-tls --data-dir=unused
if "$ours/kubeadm" migrate check --kubeconfig "$KUBECONFIG" --manifests . | tee report.txt; then fail 'it found no blocker'; fi
for finding in 'Blocker. kube-apiserver: .*gate ContainerStopSignals' \
    'Blocker. '{'kube-controller-manager: .*selinux','kube-scheduler: .*audit.json'} \
    'Blocker. '{'PodTemplate default/signal: .*stopSignal','PersistentVolume disk: fc'} \
    'Warning. '{'kube-apiserver: .*--profiling','etcd: .*--auto-tls'} 'Blockers: 5,'; do
    grep -q "$finding" report.txt || fail "the report lacks: $finding"
done
[[ ! -e audit.log && ! -e unused ]] || fail 'the check wrote a file'
kubectl delete clustertrustbundle bundle

"$ours/kube-apiserver" "${flags[@]}" --bind-address=127.0.0.2 --advertise-address=10.0.0.2 &
eventually request 2 /readyz --fail

services=/api/v1/namespaces/kube-public/services
# race COUNT PORT: asks both servers for that many Services at once. With port 0, they choose.
race() {
    local server requests=()
    for server in 1 2; do
        request "$server" "$services?n=[1-$1]" --parallel --parallel-max 4 --no-progress-meter --json '{"metadata": {"generateName": "s"},
            "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": '"$2"'}]}}' >"responses-$server.json" &
        requests+=($!)
    done
    wait "${requests[@]}"
}
each_port_is_used_once() { request 1 "$services" | jq '.items[].spec.ports[].nodePort' | sort | diff <(seq 30000 30039) -; }

# The range fills again only if the other server has released every port.
for deleter in 1 2; do
    race 25 0
    each_port_is_used_once
    request "$deleter" "$services" --fail -X DELETE >/dev/null
done
for port in {30000..30039}; do race 1 "$port"; done
each_port_is_used_once
note '120 of 120 ports allocated once'
