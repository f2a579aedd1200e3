# shellcheck shell=bash
# Builds images and waits for products, on kubeadm hosts or local nodes.

# patiently COMMAND...: the command succeeds within 10 minutes. Crashed containers wait up to 5 minutes to restart.
patiently() {
    local deadline=$((SECONDS + 600))
    while [ "$SECONDS" -lt "$deadline" ]; do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 1
    done
    "$@"
}

# add_program PROGRAM PATH: adds a program of $addons/bin to the next image.
add_program() { install -D "${addons:?}/bin/$1" "root$2"; }

# add_package NAME: adds an unpacked package of $addons/debian to the next image.
add_package() { mkdir -p root && cp -a "$addons/debian/$1/usr" root; }

# finish_image IMAGE UID [ENTRYPOINT...]: loads the image on the workers, or on $image_hosts.
finish_image() {
    local hosts
    # shellcheck disable=SC2034 # load_archive reads it.
    read -ra hosts <<<"${image_hosts:-node-1 node-2}"
    mkdir -p root/etc && mkdir -m 1777 root/tmp
    printf '%s\n' 'root:x:0:0::/tmp:/bin/sh' "${user_name:-user}:x:$2:$2::/tmp:/bin/sh" >root/etc/passwd
    image_user="$2" image_archive "$1" root "${@:3}" | load_archive
    rm -r root
}

# program_image IMAGE PROGRAM [PATH]: loads an image that runs the program.
program_image() {
    add_program "$2" "${3:-/$2}"
    finish_image "$1" 65534 "${3:-/$2}"
}

all_pods_are_ready() {
    kubectl get pods -A -o json | jq -e '[.items[] | select(.status.phase != "Succeeded")
        | select(any(.status.conditions[]?; .type == "Ready" and .status == "True") | not) | .metadata.name] | ., . == []'
}
