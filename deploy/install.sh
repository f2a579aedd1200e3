#!/bin/sh
# Installs or removes the Coxswain release tarball, and can make the host a cluster node.
set -eu

usage="usage: install.sh [--prefix DIR] [--sha256 CHECKSUM] [--node] [--images DIR] [TARBALL] [init|join KUBEADM-ARGS...]
       install.sh [--prefix DIR] --uninstall

  TARBALL            Path or URL of coxswain-VERSION-linux-ARCH.tar.gz or .tar.xz (default: the files beside this script)
  init, join         Install as with --node, then run that kubeadm command. On a node that runs
                     an older release, run 'kubeadm upgrade apply' instead
  --node             Also install kubeadm, the systemd units and, with apt or dnf, missing prerequisites
  --images DIR       Copy the image archives in DIR to /var/lib/kubeadm/images, from which kubeadm imports them
  --prefix DIR       Install into DIR/lib/coxswain and link coxswain and kubectl-why in DIR/bin
                     (default: \$PREFIX, or /usr/local)
  --sha256 CHECKSUM  Expected checksum of the tarball (default: the one in TARBALL.sha256, or in SHA256SUMS beside it)
  --uninstall        Remove the installed files. Cluster data is kept"

releases=/opt/coxswain
units=/etc/systemd/system
modules=/etc/modules-load.d/coxswain.conf
share=/usr/share/coxswain
marker="# Written by Coxswain's install.sh, which replaces this file."

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

has() {
    command -v "$1" >/dev/null
}

is_same() {
    [ -f "$2" ] && [ "$(sha256sum <"$1")" = "$(sha256sum <"$2")" ]
}

download() {
    if has curl; then
        curl --fail --silent --show-error --location --output "$2" "$1"
    elif has wget; then
        wget -q -O "$2" "$1"
    else
        die "curl and wget are missing: install one, or pass the path of a downloaded tarball"
    fi
}

# contents DIR: prints the paths of the release's files in a directory.
contents() {
    cut -c 67- "$1/SHA256SUMS" && echo SHA256SUMS
}

# listed_checksum FILE: prints the tarball's checksum from a release's SHA256SUMS, or fails.
listed_checksum() {
    [ -f "$1" ] && tr -d '\r' <"$1" | sed 's|^\([^ ]*\) [ *]\(.*\)|\1 /\2/|' | grep -F "/${source##*/}/" | grep -m 1 -oE '^[^ ]+'
}

# unpack: verifies the tarball and unpacks it into $work/new.
unpack() {
    tarball="$source"
    case "$source" in
        *://*)
            tarball="$work/tarball"
            download "$source" "$tarball" || die "failed to download $source: check the URL"
            [ -n "$checksum" ] || download "$source.sha256" "$tarball.sha256" 2>/dev/null ||
                { download "${source%/*}/SHA256SUMS" "$work/sums" && checksum="$(listed_checksum "$work/sums")"; } ||
                die "failed to download $source.sha256: pass the checksum with --sha256"
            ;;
    esac
    [ -f "$tarball" ] || die "$tarball is not a file: pass the path or URL of a release tarball"
    [ -n "$checksum" ] || [ -e "$tarball.sha256" ] || checksum="$(listed_checksum "$(dirname "$tarball")/SHA256SUMS")" ||
        echo "warning: $source is not verified: put its release's SHA256SUMS beside it, or pass --sha256" >&2
    if [ -n "$checksum" ] || [ -e "$tarball.sha256" ]; then
        [ -n "$checksum" ] || checksum="$(head -c 64 "$tarball.sha256")"
        [ "$(sha256sum <"$tarball" | head -c 64)" = "$(echo "$checksum" | tr A-F a-f)" ] ||
            die "$source does not match its checksum: download it again"
    fi
    [ "$(head -c 5 "$tarball" | tr -cd 7zXZ)" != 7zXZ ] || has xz ||
        die "xz is missing: run 'apt install xz-utils' or 'dnf install xz', then run this command again"
    tar -xf "$(realpath "$tarball")" --no-same-owner --strip-components=1 -C "$work/new" 2>/dev/null || incomplete
}

incomplete() {
    die "failed to unpack $source: check that it is a complete Coxswain tarball, and that $prefix has free space"
}

# stage: puts the release into $work/new, and checks that it is complete and runs on this host.
stage() {
    mkdir -p "$work/new"
    if [ -e "$source/SHA256SUMS" ]; then
        [ -z "$checksum" ] || die "--sha256 applies only to a tarball: pass one"
        contents "$source" | (cd "$source" && xargs -d '\n' cp --parents -t "$work/new") || incomplete
    else
        unpack
    fi
    (cd "$work/new" && sha256sum -c SHA256SUMS >/dev/null 2>&1) || incomplete
    architecture="$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')"
    built_for="$(cat "$work/new/architecture" 2>/dev/null || echo "$architecture")"
    [ "$built_for" = "$architecture" ] ||
        die "$source is for $built_for, but this host is $architecture: use the linux-$architecture tarball"
    version="$("$work/new/coxswain" --version)" ||
        die "the programs do not run on this host: use a tarball for $(uname -m) and for this or an older glibc"
    [ -z "$node" ] || [ -d "$work/new/systemd" ] || die "$source has no systemd units: use release 0.2 or later"
}

# replace_files: moves the staged release into place. Until it is done, $work/old has hard links for clean_up.
replace_files() {
    contents "$work/new" >"$work/files"
    mkdir -p "$dir"
    cp -al "$dir/." "$work/links" 2>/dev/null || cp -a "$dir/." "$work/links"
    mv "$work/links" "$work/old"
    (cd "$work/new" && contents . | xargs -d '\n' sync "$work" "$work/files")
    [ ! -e "$dir/SHA256SUMS" ] || contents "$dir" | grep -vxFf "$work/files" | remove_files
    # The directory keeps its path, so that running clusters keep working. One command renames all programs.
    (cd "$work/new" && find . -depth -type d) | while read -r part; do
        mkdir -p "$dir/$part"
        find "$work/new/$part" -maxdepth 1 -type f -exec mv -f -t "$dir/$part" {} +
    done
    mv "$work/old" "$work/replaced"
}

# clean_up: undoes an unfinished replace_files, also that of a run that was killed.
clean_up() {
    if [ -d "$work/old" ]; then
        while read -r file; do [ -e "$work/old/$file" ] || echo "$file"; done <"$work/files" | remove_files
        cp -alf "$work/old/." "$dir" 2>/dev/null || cp -a --remove-destination "$work/old/." "$dir"
        mv "$work/old" "$work/restored"
        echo "An installation did not finish, so the previous files were restored." >&2
    fi
    rm -rf "$work"
}

is_linked() {
    [ "$(readlink "$prefix/bin/$1")" = "$dir/$1" ]
}

# link_plugin: coxswain is the kubectl plugin when it runs under that name.
link_plugin() {
    if [ ! -e "$plugin" ] && [ ! -L "$plugin" ]; then
        ln -s "$dir/coxswain" "$plugin"
    elif [ "$(readlink "$plugin")" != "$dir/coxswain" ]; then
        echo "warning: $plugin was not installed by this script, and was kept: use 'coxswain why' instead" >&2
    fi
}

# check_node: refuses a host that cannot become a node, before anything changes.
check_node() {
    [ "$(id -u)" = 0 ] || die "installing a node needs root: use sudo"
    [ -d /run/systemd/system ] ||
        die "a node needs systemd, which is not running: boot with it, or install only the tarball and use 'coxswain up'"
    case "$prefix/" in
        *[!A-Za-z0-9/._-]* | /home/* | /root/* | /tmp/* | /var/tmp/*)
            die "systemd units cannot run programs from $prefix: use a --prefix such as /usr/local"
            ;;
    esac
    for unit in kubelet kube-apiserver kube-controller-manager kube-scheduler kube-proxy; do
        unit="$(systemctl show --value --property=FragmentPath "$unit.service")"
        [ ! -e "$unit" ] || { is_linked kubeadm && grep -qxF "$marker" "$unit"; } ||
            die "$unit belongs to another installation: use its kubeadm, or uninstall it first"
    done
    [ -z "$images" ] || [ -d "$images" ] || die "$images is not a directory: pass --images a directory of image archives"
}

uses_containerd() {
    [ ! -S /run/crio/crio.sock ] && [ ! -S /run/cri-dockerd.sock ] && { has containerd || ! has crio; }
}

# searched_cni_dir: prints the directory in which containerd looks for CNI plugins.
searched_cni_dir() {
    containerd config dump 2>/dev/null | sed -n "s|^ *bin_dirs* = [[\"']*\(/[^\"']*\).*|\1|p" | head -n 1
}

installed_cni_dir() {
    for candidate in "$(searched_cni_dir)" /usr/lib/cni /opt/cni/bin /usr/libexec/cni; do
        [ ! -x "$candidate/bridge" ] || { echo "$candidate" && return; }
    done
}

# missing_packages: prints the prerequisites that this host lacks, each after a space.
missing_packages() {
    if has apt-get; then set -- iptables iproute2; else set -- iptables-nft iproute; fi
    ! uses_containerd || has containerd || printf ' containerd'
    has iptables-restore || printf ' %s' "$1"
    has ip || printf ' %s' "$2"
    has nft || printf ' nftables'
    has modprobe || [ -d /proc/sys/net/bridge ] || printf ' kmod'
    [ -n "$(installed_cni_dir)" ] || printf ' containernetworking-plugins'
}

# missing_volume_tools: the same for moving and backing up volumes. A node runs without them.
missing_volume_tools() {
    for tool in rsync restic; do has "$tool" || printf ' %s' "$tool"; done
}

# advise PACKAGE: says where to get a package that the RHEL family's default repositories may lack.
advise() {
    case "$1" in
        containerd)
            echo "RHEL, Rocky Linux and AlmaLinux do not ship containerd. Install containerd.io from Docker's repository" \
                "(https://docs.docker.com/engine/install/rhel/), and remove \"cri\" from disabled_plugins in" \
                "/etc/containerd/config.toml."
            ;;
        restic) echo "On RHEL and its rebuilds, restic is in EPEL: run 'dnf install epel-release' first." ;;
        containernetworking-plugins)
            echo "RHEL 10 and its rebuilds do not ship the CNI plugins. Unpack a release from" \
                "https://github.com/containernetworking/plugins/releases into /opt/cni/bin."
            ;;
    esac >&2
}

# install_packages LIST: tries to install the packages in a list of words.
# shellcheck disable=SC2086
install_packages() {
    if has apt-get; then
        DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=120 --no-remove install $1 || true
    elif has dnf; then
        # dnf installs nothing if one package is unknown.
        for package in $1; do dnf -y install "$package" || true; done
    fi </dev/null 9<&-
}

install_prerequisites() {
    new_runtime=''
    missing="$(missing_packages)" tools="$(missing_volume_tools)"
    [ -n "$missing$tools" ] || return 0
    echo "Installing prerequisites:$missing$tools"
    before="$missing/$tools"
    ! has apt-get || apt-get -q update </dev/null 9<&- || true
    case "$missing " in *' containerd '*) new_runtime=crun ;; esac
    for list in "$missing" "$tools" "$new_runtime"; do [ -z "$list" ] || install_packages "$list"; done
    missing="$(missing_packages)" tools="$(missing_volume_tools)"
    [ "$missing/$tools" = "$before" ] || changed=1
    for package in $missing $tools; do has apt-get || advise "$package"; done
    [ -z "$missing" ] || die "missing prerequisites:$missing. Install these packages, then run this command again"
    [ -z "$tools" ] || echo "warning: this node's volumes cannot be backed up until you install:$tools" >&2
}

start_containerd() {
    uses_containerd || return 0
    # A distribution's CNI plugins need not be where its containerd looks for them.
    searched="$(searched_cni_dir)" found="$(installed_cni_dir)"
    if [ -n "$searched" ] && [ "$searched" != "$found" ]; then
        mkdir -p "$searched"
        for plugin in "$found"/*; do [ -e "$searched/${plugin##*/}" ] || cp -rL "$plugin" "$searched"; done
    fi
    [ -S /run/containerd/containerd.sock ] || systemctl --quiet enable --now containerd ||
        die "containerd did not start: check 'journalctl -u containerd', then run this command again"
    [ -z "$new_runtime" ] || select_crun
}

# select_crun: makes a new containerd use crun, which starts pods with half the CPU of runc, if a trial container starts.
select_crun() {
    config=/etc/containerd/config.toml
    settings="$(cat "$config" 2>/dev/null || echo 'version = 2')"
    case "$settings" in
        *runtimes*) return 0 ;;
        *'version = 2'*) plugin=io.containerd.grpc.v1.cri ;;
        *'version = '[34]*) plugin=io.containerd.cri.v1.runtime ;;
        *) return 0 ;;
    esac
    mkdir "$work/trial" && cp "$work/new/pause" "$work/trial"
    ctr run --rm --runc-binary crun --rootfs "$work/trial" "crun-trial-$$" /pause -v </dev/null >/dev/null 2>&1 9<&- ||
        { echo "Pods will run with runc, because a container did not start with crun." && return; }
    table="plugins.\"$plugin\".containerd.runtimes.runc"
    mkdir -p "${config%/*}"
    printf '%s\n' "$settings" "[$table]" '  runtime_type = "io.containerd.runc.v2"' "[$table.options]" \
        '  BinaryName = "crun"' >"$config.new"
    mv -f "$config.new" "$config"
    systemctl restart containerd || die "containerd did not restart: check 'journalctl -u containerd' and $config"
    echo "Pods will run with crun."
}

# write_marked SOURCE TARGET: installs a configuration file, with this installation's paths for the package's.
write_marked() {
    mkdir -p "${2%/*}"
    { echo "$marker" && sed "s|/usr/lib/coxswain|$dir|; s|/usr/share/doc/coxswain|$dir/docs|" "$1"; } >"$2.new"
    is_same "$2.new" "$2" || changed=1
    mv -f "$2.new" "$2"
}

install_units() {
    for unit in "$dir"/systemd/*; do write_marked "$unit" "$units/${unit##*/}"; done
    write_marked "$dir/modules-load.conf" "$modules"
    # Only the optional CIS configuration needs this path, and /usr may be read-only.
    [ -e "$share" ] || ln -sfn "$dir/share" "$share" 2>/dev/null || true
    systemctl daemon-reload
    [ -z "$changed" ] || systemctl try-restart --no-block kube-dashboard.service
}

copy_images() {
    target=/var/lib/kubeadm/images copied=''
    mkdir -p "$target" && chmod 700 "$target"
    for archive in "$images"/*.tar "$images"/*.tgz "$images"/*.tar.gz "$images"/*.tar.xz "$images"/*.tar.zst; do
        case "${archive##*/}" in '*'.* | coxswain-*-linux-*.tar.?z) continue ;; esac
        copied=1
        ! is_same "$archive" "$target/${archive##*/}" || continue
        cp "$archive" "$target/.new" || die "failed to copy $archive: check that $target has free space"
        mv -f "$target/.new" "$target/${archive##*/}"
        changed=1
    done
    [ -n "$copied" ] || die "$images has no image archives: write one with 'docker save -o NAME.tar IMAGE'"
}

# running_programs: prints the executable of each process. Given them all, the readlink of Rust coreutils would stop at
# the first kernel thread.
running_programs() {
    for exe in /proc/[0-9]*/exe; do readlink "$exe" 2>/dev/null || true; done
}

# needs_upgrade: whether this host is a node whose daemons do not all run the staged release. Refuses a downgrade.
needs_upgrade() {
    current="$(readlink "$releases/current")" || return 1
    running="${current%-*}" staged="$(cat "$work/new/version")"
    if [ "$running" = "$staged" ]; then
        real="$(realpath "$releases")"
        [ -L "$releases/left" ] || running_programs | grep -F "$real/" | grep -qvF "$real/$running-"
    else
        # A pre-release sorts before its release if it has a tilde.
        printf '%s\n' "$running" "$staged" | tr - '~' | sort -C -V ||
            die "this node runs $running, which is newer than $staged. To go back, read 'Roll back' in" \
                "$dir/docs/upgrade.md, install the tarball without init or join, and run 'kubeadm upgrade apply'"
    fi
}

install_files() {
    [ -z "$node" ] || check_node
    for program in coxswain ${node:+kubeadm}; do
        [ ! -e "$prefix/bin/$program" ] || is_linked "$program" ||
            die "$prefix/bin/$program was not installed by this script: remove it, or choose another --prefix"
    done
    { mkdir -p "$prefix/lib" "$prefix/bin" && [ -w "$prefix/lib" ]; } 2>/dev/null ||
        die "cannot write to $prefix: use sudo, or choose another --prefix"
    exec 9<"$prefix/lib"
    ! has flock || flock -n 9 || die "another installation into $prefix is running: wait for it to finish"
    clean_up
    trap 'trap "" HUP INT TERM; clean_up' EXIT
    trap 'die "the installation was interrupted: run this command again"' HUP INT TERM
    mkdir -m 700 "$work"
    stage
    upgrade='' changed=''
    { is_linked coxswain && is_same "$work/new/SHA256SUMS" "$dir/SHA256SUMS" &&
        (cd "$dir" && sha256sum -c SHA256SUMS >/dev/null 2>&1); } || changed=1
    if [ $# -gt 0 ] && needs_upgrade; then upgrade=1; fi
    if [ -n "$node" ]; then
        install_prerequisites
        start_containerd
        [ -z "$images" ] || copy_images
    fi
    replace_files
    for program in coxswain ${node:+kubeadm}; do ln -sfn "$dir/$program" "$prefix/bin/$program"; done
    link_plugin
    [ -z "$node" ] || install_units
    if [ -n "$changed" ]; then
        echo "Installed $(echo "$version" | head -n 1) as $link. The manual is in $dir/docs."
    else
        echo "$(echo "$version" | head -n 1) is already installed as $link."
    fi
    if [ -n "$upgrade" ]; then
        echo "This host is already a node, so it is upgraded. The arguments of $1 are ignored."
        "$dir/kubeadm" upgrade apply 9<&- || die "kubeadm upgrade failed: fix the cause above, then run this command" \
            "again. If the first $1 never finished, run 'kubeadm reset' before that"
    elif [ $# -gt 0 ]; then
        "$dir/kubeadm" "$@" 9<&- || die "kubeadm $1 failed: fix the cause above, then run this command again"
    elif [ -n "$node" ] && [ -e "$releases/current" ]; then
        echo "This node keeps running its current release until you run 'kubeadm upgrade apply'."
    fi
}

remove_units() {
    [ ! -e "$releases/current" ] || die "this host is part of a cluster: run 'kubeadm reset' first"
    systemctl --quiet disable --now kube-dashboard.service || true
    grep -slxF "$marker" "$units"/kube* "$modules" | xargs -r rm
    [ "$(readlink "$share")" != "$dir/share" ] || rm "$share"
    rm -f /etc/systemd/logind.conf.d/99-kubelet.conf
    systemctl daemon-reload
    rm "$prefix/bin/kubeadm"
}

remove_files() {
    while read -r file; do rm -f "${dir:?}/$file"; done
}

uninstall() {
    [ -e "$dir/SHA256SUMS" ] || die "Coxswain is not installed in $prefix: pass the --prefix that it was installed with"
    [ -w "$dir" ] || die "cannot write to $dir: use sudo"
    if running_programs | grep -v /kube-dashboard | grep -qF "$(realpath "$dir")/kube"; then
        die "a cluster is running: find it with 'coxswain list' and stop it with 'coxswain down'"
    fi
    ! is_linked kubeadm || [ -z "$node" ] || remove_units
    rm -rf "$work"
    contents "$dir" | remove_files
    find "$dir" -depth -type d -empty -delete
    [ "$(readlink "$link")" != "$dir/coxswain" ] || rm "$link"
    [ "$(readlink "$plugin")" != "$dir/coxswain" ] || rm "$plugin"
    echo "Removed Coxswain from $prefix. Cluster data was kept."
}

prefix="${PREFIX:-/usr/local}" checksum='' source='' images='' node='' action=install_files
# The installed copy of this script acts on its own installation.
own="$(realpath "$0")"
[ "${own%/lib/coxswain/install.sh}" = "$own" ] || prefix="${own%/lib/coxswain/install.sh}"
while [ $# -gt 0 ]; do
    case "$1" in
        -h | --help) printf '%s\n' "$usage" && exit ;;
        --prefix=?*) prefix="${1#*=}" ;;
        --sha256=?*) checksum="${1#*=}" ;;
        --images=?*) images="${1#*=}" node=1 ;;
        --prefix | --sha256 | --images)
            [ -n "${2:-}" ] || die "$1 needs a value"
            case "$1" in --prefix) prefix="$2" ;; --sha256) checksum="$2" ;; *) images="$2" node=1 ;; esac
            shift
            ;;
        --node) node=1 ;;
        init | join) node=1 && break ;;
        --uninstall) action=uninstall ;;
        -*) die "unknown flag $1: see install.sh --help" ;;
        *)
            [ -z "$source" ] || die "several tarballs were given: pass either $source or $1"
            source="$1"
            ;;
    esac
    shift
done
case " $* " in
    *' -h '* | *' --help '* | *' --dry-run '* | *' --dry-run=true '*)
        die "kubeadm's --help and --dry-run need it installed: install with --node, then run kubeadm yourself"
        ;;
esac
[ -n "$source" ] || [ ! -f "$own" ] || ! grep -qs ' kubeadm$' "${own%/*}/SHA256SUMS" || source="${own%/*}"
[ -n "$source" ] || [ "$action" = uninstall ] || die "no tarball was given: see install.sh --help"
prefix="$(realpath -m "$prefix")"
dir="$prefix/lib/coxswain" link="$prefix/bin/coxswain" work="$prefix/lib/.coxswain.install"
plugin="$prefix/bin/kubectl-why"
# A node's units follow every upgrade.
if is_linked kubeadm && grep -qsxF "$marker" "$units/kubelet.service"; then node=1; fi
PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin"
umask 022
"$action" "$@"
