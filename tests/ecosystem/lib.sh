# shellcheck shell=bash
# Sourced by each case. A case runs in its own network and mount namespaces, which have no route out. It starts with:
#   software: NAME VERSION    the first column of the table
#   checks: TEXT              the second column
#   needs: FILE...            the files that it reads from $addons, the directory of prebuilt programs
#   images: IMAGE...          the release images that it reads from $shared/images, with the tag `test`
# In that directory, bin/ has Go programs, and charts/ has charts as `helm pull --untar` writes them.
# Files in $logs are kept after the run.
# shellcheck source=tests/local/lib.sh
. "${checkout:?run this through hack/test ecosystem}/tests/local/lib.sh"
addons="${addons:?}" logs="${logs:?}"
export ours="$shared/lib/coxswain"

echo 'nameserver 127.0.0.53' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf

# note TEXT: adds the text to the case's result in the table.
note() { echo "$*" >>"$shared/notes"; }

# start_cluster [FLAG...]: starts a local cluster that has the image nginx:debian, which includes busybox.
# shellcheck disable=SC2120 # The flags are optional.
start_cluster() {
    coxswain up "$@"
    coxswain kubeconfig --merge
    coxswain image load "$shared/docker.tar"
}

# finds_no_problem [ERROR]: a scan of the cluster has the verdict Healthy, once errors from the start have stopped.
# If a program is known to keep logging ERROR, the scan may have that suspicion and nothing else.
# shellcheck disable=SC2120 # The argument is optional.
finds_no_problem() {
    for _ in {1..24}; do
        if coxswain why -A; then return; fi
        if [ $# = 1 ] && jq -en --arg error "$1" 'input | .findings + .notes + .unchecked == [] and
            all(.suspicions[]; .evidence[0] | contains($error))' <(coxswain why -A -o json || true); then return; fi
        sleep 5
    done
    fail 'coxswain why -A reports a problem on a healthy cluster'
}

# load_image NAME DIR [ENTRYPOINT...]: loads an image with the files of nginx:debian and of the directory.
# It runs as $image_user, or as root.
load_image() { image_archive "$@" | coxswain image load -; }

# image_archive NAME DIR [ENTRYPOINT...]: prints the archive of that image. Spaces separate several names.
image_archive() {
    local digest
    mkdir -p image
    # The nginx image has the dynamic loader, which position-independent programs need.
    tar -xOf "$shared/docker.tar" 1/layer.tar >image/layer.tar
    tar -r --owner=0 --group=0 --mode=a+rX -f image/layer.tar -C "$2" .
    digest="$(sha256sum image/layer.tar)"
    tar -xOf "$shared/docker.tar" config.json | jq --arg layer "sha256:${digest%% *}" --arg user "${image_user:-}" --args \
        '.config = {User: $user, Entrypoint: $ARGS.positional} | .rootfs.diff_ids = [$layer]' -- "${@:3}" >image/config.json
    jq -n --arg name "$1" '[{Config: "config.json", Layers: ["layer.tar"], RepoTags: ($name / " ")}]' >image/manifest.json
    tar -c -C image layer.tar config.json manifest.json
}

# manifest_images NAME: prints the names of the images in $addons/NAME/manifest.yaml.
manifest_images() { sed -n 's/^[ -]*image: //p' "${addons:?}/$1/manifest.yaml" | sort -u; }

# load_program PROGRAM: loads an image that runs the program, named as the first image of the manifest on stdin.
load_program() {
    install -D "$addons/bin/$1" "root-$1/$1"
    load_image "$(sed -n 's/^[ -]*image: //p' | tr -d '"' | sed -n 1p)" "root-$1" "/$1"
}

# install_chart NAME [FLAG...]: installs the chart of that name with the program of that name, and waits for it.
install_chart() {
    helm template "$1" "$addons/charts/$1" "${@:2}" | load_program "$1"
    helm install "$1" "$addons/charts/$1" --wait --timeout 2m "${@:2}" ||
        fail "$(coxswain node exec node-1 sh -c 'tail /var/log/containers/*')"
}

# timed NAME COMMAND...: runs the command, and records its seconds for `median`.
timed() {
    local started="$EPOCHREALTIME"
    "${@:2}"
    jq -n "$EPOCHREALTIME - $started" | tee -a "$1.seconds"
}

# median NAME
median() { jq -s 'sort | .[length / 2 | floor] * 100 | round / 100' "$1.seconds"; }
