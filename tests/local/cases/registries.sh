#!/usr/bin/env bash
# Nodes pull from a private registry, a private mirror and a proxy, all on the loopback interface of the host.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

registry 5001 'me:s3"cret'
registry 3128
cat >cluster.yaml <<'END'
registries:
  mirrored.test: {mirrors: ['http://localhost:5001']}
  proxied.test: {insecure: true}
END
jq -n '{auths: {"localhost:5001": {auth: ("me:s3\"cret" | @base64)}}}' >auth.json
HTTP_PROXY=http://127.0.0.1:3128 HTTPS_PROXY=http://127.0.0.1:3128 coxswain up --config cluster.yaml --registry-auth auth.json
coxswain kubeconfig --merge
kubectl run private --image=localhost:5001/a:1
kubectl run mirrored --image=mirrored.test/b:1
kubectl run proxied --image=proxied.test/c:1
kubectl run real --image=busybox:1.36
kubectl wait pod/private pod/mirrored pod/proxied --for=condition=Ready --timeout=90s
# There is no stand-in for it.
eventually prints Pull kubectl get pod real
[ -z "$(find c/default -maxdepth 4 -type f -perm -o=r -exec grep -lE 's3\\?"cret' {} + || true)" ]
