#!/usr/bin/env bash
# software: etcd 3.4.23, three members
# checks: Writes resume while each member in turn is unreachable
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"

for member in 1 2 3; do
    client="http://127.0.0.1:237$member" peer="http://127.0.0.1:238$member"
    etcd --name "m$member" --election-timeout 3000 --listen-client-urls "$client" --advertise-client-urls "$client" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
        --initial-cluster m1=http://127.0.0.1:2381,m2=http://127.0.0.1:2382,m3=http://127.0.0.1:2383 2>"m$member.log" &
done
openssl ecparam -genkey -noout -name prime256v1 -out sa.key
openssl req -x509 -key sa.key -subj /CN=clients -out ca.crt
echo 'token,admin,1,system:masters' >tokens.csv
"$ours/kube-apiserver" --etcd-servers=http://127.0.0.1:2371,http://127.0.0.1:2372,http://127.0.0.1:2373 \
    --advertise-address=10.0.0.1 --bind-address=127.0.0.1 --cert-dir=certs --client-ca-file=ca.crt --token-auth-file=tokens.csv \
    --service-account-issuer=https://kubernetes.default.svc --service-account-{,signing-}key-file=sa.key &

request() { get --cacert certs/apiserver.crt -H 'Authorization: Bearer token' "https://127.0.0.1:6443$1" "${@:2}"; }
write() { request /api/v1/namespaces/default/configmaps --max-time 20 --json '{"metadata": {"generateName": "a"}}'; }
eventually request /readyz

for member in 1 2 3; do
    for side in --dport --sport; do iptables -A INPUT -p tcp "$side" "237$member" -j DROP; done
    failures=0
    for _ in {1..20}; do
        status=0
        write >/dev/null || status=$?
        [ "$status" != 28 ] || fail "a write got no response while member $member was unreachable"
        [ "$status" = 0 ] || failures=$((failures + 1))
    done
    # A write that was sent to the lost member may have been applied, so it cannot be retried.
    [ "$failures" -le 1 ] || fail "$failures writes failed while member $member was unreachable"
    iptables -F
    sleep 6
done
