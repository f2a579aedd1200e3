# shellcheck shell=bash
# Sourced by the stock_* cases, which run real add-ons and only when named. COXSWAIN_ADDONS is a directory with:
#   bin/{coredns,traefik,prometheus}       Go programs, such as those of conda-forge
#   charts/{coredns,traefik,prometheus}    the projects' charts, as `helm pull --untar` writes them
#   coredns.yaml.sed                       from cluster/addons/dns/coredns in Kubernetes
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"
addons="${COXSWAIN_ADDONS:?must be an absolute path; see tests/local/stock.sh}"

echo 'nameserver 127.0.0.53' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf
coxswain up --node-subnet 172.30.62.0/24 --pod-subnet 10.62.0.0/16
coxswain kubeconfig --merge
coxswain image load "$shared/docker.tar"

# load_program PROGRAM: loads an image that runs the program, named as the first image of the manifest on stdin.
load_program() {
    local name digest
    name="$(sed -n 's/^ *image: //p' | tr -d '"' | sed -n 1p)"
    mkdir -p image
    # The nginx image has the dynamic loader, which position-independent programs need.
    tar -xOf "$shared/docker.tar" 1/layer.tar >image/layer.tar
    tar -rh --owner=0 --group=0 --mode=755 -f image/layer.tar -C "$addons/bin" "$1"
    digest="$(sha256sum image/layer.tar)"
    tar -xOf "$shared/docker.tar" config.json | jq --arg program "/$1" --arg layer "sha256:${digest%% *}" \
        '.config = {Entrypoint: [$program]} | .rootfs.diff_ids = [$layer]' >image/config.json
    jq -n --arg name "$name" '[{Config: "config.json", Layers: ["layer.tar"], RepoTags: [$name]}]' >image/manifest.json
    tar -c -C image layer.tar config.json manifest.json | coxswain image load -
}

# install_chart NAME [FLAG...]: installs the chart of that name with the program of that name, and waits for it.
install_chart() {
    helm template "$1" "$addons/charts/$1" "${@:2}" | load_program "$1"
    helm install "$1" "$addons/charts/$1" --wait --timeout 2m "${@:2}" ||
        fail "$(coxswain node exec node-1 sh -c 'tail /var/log/containers/*')"
}
