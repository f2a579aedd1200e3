# shellcheck shell=bash
# Sourced by each case: an empty working directory, the installed coxswain on PATH, and assertions.
set -Eeuo pipefail
checkout="${checkout:?run this through hack/test local}" shared="${shared:?}"
work="$(mktemp -d "$shared/XXXX")"
chmod 755 "$work" && cd "$work"
export PATH="$shared/bin:$PATH" COXSWAIN_HOME="$work/c" KUBECONFIG="$work/kubeconfig" KUBECACHEDIR="$work/cache"
export HELM_CACHE_HOME="$work/helm" HELM_CONFIG_HOME="$work/helm"
unset SUDO_UID COXSWAIN_CONFIG COXSWAIN_RUNTIMES {HTTP,HTTPS,NO}_PROXY {http,https,no}_proxy
ip link set lo up
mkdir -p /run/netns && mount -t tmpfs netns /run/netns

clean_up() {
    local status=$? record
    set +e
    [ "$status" = 0 ] || [ ! -e "$KUBECONFIG" ] || kubectl get pods,events -o wide --request-timeout=5s 2>&1 | tail -n 12
    jobs -p | xargs -r kill
    find "$work" -maxdepth 3 -name cluster.json | while read -r record; do
        setpriv --reuid "$(stat -c %u "$record")" "$shared/bin/coxswain" down --wipe --dir "${record%/*}" 2>/dev/null
    done
    exit "$status"
}
trap clean_up EXIT
trap 'echo "failed in line $LINENO (called from ${BASH_LINENO[*]}): $BASH_COMMAND" >&2' ERR

fail() {
    printf '%s\n' "$@" >&2
    return 1
}

# prints TEXT COMMAND...: the command succeeds, and its output contains the text.
prints() {
    local output
    if output="$("${@:2}" 2>&1)" && [[ $output == *"$1"* ]]; then return; fi
    fail "expected '${*:2}' to succeed and print '$1', but got:" "$output"
}

# refuses TEXT COMMAND...: the command fails, and its output contains the text.
refuses() {
    local output
    if ! output="$("${@:2}" 2>&1)" && [[ $output == *"$1"* ]]; then return; fi
    fail "expected '${*:2}' to fail and print '$1', but got:" "$output"
}

# eventually COMMAND...: the command succeeds within 90 seconds.
eventually() {
    local deadline=$((SECONDS + 90))
    while [ "$SECONDS" -lt "$deadline" ]; do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.3
    done
    "$@"
}

get() { curl --fail --silent --show-error --max-time 3 "$@"; }

# registry PORT [USER:PASSWORD]: serves the nginx image, or the OCI layout in $layout, under every name on loopback.
registry() {
    python3 -B "$checkout/tests/local/registry.py" "${layout:-$shared/oci}" "$@" 2>"registry-$1.log" &
    eventually curl --silent "127.0.0.1:$1/v2/"
}

# pod NAME NODE VOLUME [FIELDS]: runs a pod that has the volume at /v.
pod() {
    kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec: {nodeSelector: {kubernetes.io/hostname: $2}, terminationGracePeriodSeconds: 0, volumes: [{name: v, $3}],
  containers: [{name: c, image: 'nginx:debian', volumeMounts: [{name: v, mountPath: /v}]}], ${4:-}}
END
}

claim() {
    kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
END
}

# variant DIR TEXT: points an OCI layout at a copy of the nginx image with VARIANT=TEXT, and prints its config's hash.
variant() {
    local blobs="$1/blobs/sha256" index="$shared/oci/index.json" manifest config
    [ -d "$1" ] || cp -r "$shared/oci" "$1"
    manifest="$blobs/$(jq -r '.manifests[0].digest[7:]' "$index")"
    config="$(jq --arg v "VARIANT=$2" '.config.Env += [$v]' "$blobs/$(jq -r '.config.digest[7:]' "$manifest")" | add_blob "$blobs")"
    manifest="$(refer_to "$blobs/$config" .config "$manifest" | add_blob "$blobs")"
    refer_to "$blobs/$manifest" '.manifests[0]' "$index" >"$1/index.json"
    echo "$config"
}

add_blob() {
    local hash
    hash="$(tee "$1/new" | sha256sum | cut -c -64)"
    mv "$1/new" "$1/$hash" && echo "$hash"
}

# refer_to BLOB DESCRIPTOR FILE
refer_to() { jq "$2 += {digest: \"sha256:${1##*/}\", size: $(stat -c %s "$1")}" "$3"; }
