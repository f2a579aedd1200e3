#!/usr/bin/env bash
# Nodes pull from a private registry, a private mirror and a proxy, all on the loopback interface of the host.
# They share public images with each other and with later clusters.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

with_login="$(variant login a)" with_secret="$(variant secret b)" public="$(variant public c)"
layout=public registry 5002
layout=secret registry 5003 me:other
layout=login registry 5001 'me:s3"cret'
registry 3128
cat >cluster.yaml <<'END'
registries:
  mirrored.test: {mirrors: ['http://localhost:5001']}
  proxied.test: {insecure: true}
  localhost:5002: {}
  localhost:5003: {}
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

# start NAME NODE IMAGE [PULL_SECRET]
start() {
    kubectl run "$1" --image="$3" --image-pull-policy=Always \
        --overrides="{\"spec\": {\"nodeName\": \"$2\"${4:+, \"imagePullSecrets\": [{\"name\": \"$4\"\}]}}}"
}
ready() { kubectl wait "${@/#/pod/}" --for=condition=Ready --timeout=90s; }
downloads() { grep -c 'GET .*sha256' registry-5002.log; }
cache=c/.image-cache/v1/sha256

kubectl create secret docker-registry login --docker-server=localhost:5003 --docker-username=me --docker-password=other
start secret node-1 localhost:5003/d:1 login
start public node-1 localhost:5002/e:1
ready secret public
eventually test -e "$cache/$public"
before="$(downloads)"
coxswain node add
start shared node-2 localhost:5002/e:1
start denied node-2 localhost:5003/d:1
ready shared
eventually prints Pull kubectl get pod denied
[[ $(downloads) == "$before" && $(stat -c %a c/.image-cache) == 700 ]]
[[ -z $(find "$cache" c/default/nodes/node-2 -name "$with_login" -o -name "$with_secret") ]]

moved="$(variant public moved)"
start moved node-2 localhost:5002/e:1
ready moved
prints VARIANT=moved kubectl exec moved -- env

before="$(downloads)"
coxswain down --wipe
coxswain up --config cluster.yaml
coxswain kubeconfig --merge
start again node-1 localhost:5002/e:1
ready again
[[ $(downloads) == "$before" ]]

# Pruning frees the image that no node has, and keeps the one in use.
coxswain image prune
[[ -z $(find c -name "$public") && -n $(find c/default/nodes -name "$moved") ]]
