# shellcheck shell=bash
# Sourced by hack/oci: makes the base layers of images from Debian packages.
# Packages are unpacked without running their scripts, so this needs neither root nor an emulator.

debian_suite=bookworm

# Every image gets these packages, without their dependencies.
common_packages=(base-files ca-certificates gcc-12-base libc6 libgcc-s1 netbase tzdata)

# The further packages of each base, with their dependencies.
declare -A base_packages=(
    [minimal]=''
    [proxy]='iptables nftables'
    [cluster]='bash conntrack containerd containernetworking-plugins coreutils crun dash e2fsprogs grep iproute2 iptables kmod libc-bin
        mount nftables rsync runc sed util-linux'
)

# private_apt STATE ARCH ARGUMENT...: runs apt-get as on a system that has nothing installed.
private_apt() {
    apt-get -qq -o "Dir::Etc::SourceList=$1/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State=$1" \
        -o "Dir::Cache=$1" -o Dir::State::Status=/dev/null -o "APT::Architecture=$2" -o "APT::Architectures=$2" \
        -o APT::Sandbox::User=root -o Debug::NoLocking=true -o Acquire::Languages=none -o Acquire::Retries=3 "${@:3}" >&2
}

# fetch_packages STATE ARCH BASE: downloads the packages into STATE/BASE, from the host's mirror.
fetch_packages() {
    local state="$1" arch="$2" mirror extra
    if [ ! -d "$state" ]; then
        # shellcheck disable=SC2016 # apt expands it
        mirror="${DEBIAN_MIRROR:-$(apt-get indextargets --no-release-info --format '$(REPO_URI)' 'Component: main' |
            grep '/debian/$' | sed -n 1p)}" || die "apt has no Debian mirror: set DEBIAN_MIRROR to the URL of one"
        mkdir -p "$state/lists/partial"
        printf 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] %s main\n' \
            "$mirror $debian_suite" "${mirror%/}-security $debian_suite-security" >"$state/sources.list"
        private_apt "$state" "$arch" update --error-on=any
    fi
    mkdir -p "$state/$3/partial"
    read -ra extra <<<"${base_packages[$3]//$'\n'/}"
    private_apt "$state" "$arch" -o "Dir::Cache::Archives=$state/$3" install --download-only --no-install-recommends "${extra[@]}"
    (cd "$state/$3" && private_apt "$state" "$arch" download "${common_packages[@]}")
}

# unpack_packages DIR DEB...: also records each package where image scanners look for it.
unpack_packages() {
    local tree="$1" deb dir
    mkdir -p "$tree/var/lib/dpkg/status.d"
    for dir in bin sbin lib lib64; do mkdir -p "$tree/usr/$dir" && ln -s "usr/$dir" "$tree/$dir"; done
    for deb in "${@:2}"; do
        dpkg-deb --fsys-tarfile "$deb" | tar -xp --keep-directory-symlink -C "$tree"
        dpkg-deb --field "$deb" >"$tree/var/lib/dpkg/status.d/$(dpkg-deb --field "$deb" Package)"
    done
    rm -rf "$tree"/usr/share/{man,info,locale} "$tree"/usr/lib/*/gconv
    find "$tree/usr/share/doc" -type f ! -name copyright -delete
    find "$tree" -type f -perm /6000 -exec chmod ug-s {} +
}

# configure_rootfs DIR: does the necessary work of the packages' installation scripts.
configure_rootfs() {
    local tree="$1" command
    printf '%s\n' root:x:0:0::/root:/bin/sh nobody:x:65534:65534::/:/bin/false >"$tree/etc/passwd"
    printf '%s\n' root:x:0: nogroup:x:65534: >"$tree/etc/group"
    echo 'hosts: files dns' >"$tree/etc/nsswitch.conf"
    awk 1 "$tree"/usr/share/ca-certificates/mozilla/*.crt >"$tree/etc/ssl/certs/ca-certificates.crt"
    rm -rf "$tree/var/run" && ln -s ../run "$tree/var/run"
    [ -e "$tree/usr/sbin/xtables-nft-multi" ] || return 0
    for command in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$tree/usr/sbin/$command"; done
}

# pack DIR FILE: writes a tar archive that depends only on the files' names, modes and contents.
pack() {
    find "$1" -mindepth 1 -maxdepth 1 -printf '%P\n' | LC_ALL=C sort |
        tar -cf "$2.partial" --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -C "$1" -T -
    mv "$2.partial" "$2"
}

# base_layer WORK ARCH BASE FILE: writes the layer to FILE, and the control data of its packages to FILE.packages.
base_layer() {
    local tree="$1/rootfs-$3"
    say "fetching the Debian packages of the $3 base for $2"
    fetch_packages "$1/apt" "$2" "$3"
    unpack_packages "$tree" "$1/apt/$3"/*.deb
    configure_rootfs "$tree"
    sed -s "\$G" "$tree"/var/lib/dpkg/status.d/* >"$4.packages"
    pack "$tree" "$4"
}
