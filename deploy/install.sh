#!/bin/sh
# Installs or removes the Coxswain release tarball.
set -eu

usage="usage: install.sh [--prefix DIR] [--sha256 CHECKSUM] TARBALL
       install.sh [--prefix DIR] --uninstall

  TARBALL            Path or URL of coxswain-VERSION-linux-ARCH.tar.gz
  --prefix DIR       Install into DIR/lib/coxswain and link DIR/bin/coxswain (default: \$PREFIX, or /usr/local)
  --sha256 CHECKSUM  Expected checksum of the tarball (default: the one in TARBALL.sha256)
  --uninstall        Remove the installed files. Cluster data is kept"

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

download() {
    if command -v curl >/dev/null; then
        curl --fail --silent --show-error --location --output "$2" "$1"
    elif command -v wget >/dev/null; then
        wget -q -O "$2" "$1"
    else
        die "curl and wget are missing: install one, or pass the path of a downloaded tarball"
    fi
}

# listed FILE: prints the paths in a checksum list.
listed() {
    cut -c 67- "$1"
}

# unpack: verifies the tarball and unpacks it into $work/new.
unpack() {
    tarball="$source"
    case "$source" in
        *://*)
            tarball="$work/tarball"
            download "$source" "$tarball" || die "failed to download $source: check the URL"
            [ -n "$checksum" ] || download "$source.sha256" "$tarball.sha256" ||
                die "failed to download $source.sha256: pass the checksum with --sha256"
            ;;
    esac
    [ -f "$tarball" ] || die "$tarball is not a file: pass the tarball that hack/package writes"
    if [ -n "$checksum" ] || [ -e "$tarball.sha256" ]; then
        [ -n "$checksum" ] || checksum="$(head -c 64 "$tarball.sha256")"
        [ "$(sha256sum <"$tarball" | head -c 64)" = "$(echo "$checksum" | tr A-F a-f)" ] ||
            die "$source does not match its checksum: download it again"
    fi
    mkdir "$work/new"
    { tar -xzf - --no-same-owner --strip-components=1 -C "$work/new" <"$tarball" &&
        (cd "$work/new" && sha256sum -c SHA256SUMS >/dev/null); } 2>/dev/null ||
        die "failed to unpack $source: check that it is a complete Coxswain tarball, and that $prefix has free space"
    version="$("$work/new/coxswain" --version)" ||
        die "the programs do not run on this host: use a tarball for $(uname -m) and for this or an older glibc"
}

install_files() {
    if [ -e "$link" ] && [ "$(readlink "$link")" != "$dir/coxswain" ]; then
        die "$link was not installed by this script: remove it, or choose another --prefix"
    fi
    { mkdir -p "$prefix/lib" "$prefix/bin" && work="$(mktemp -d "$prefix/lib/.coxswain.XXXXXX")"; } 2>/dev/null ||
        die "cannot write to $prefix: use sudo, or choose another --prefix"
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' INT TERM
    unpack
    listed "$work/new/SHA256SUMS" >"$work/files"
    [ ! -e "$dir/SHA256SUMS" ] || listed "$dir/SHA256SUMS" | grep -vxFf "$work/files" | remove_files
    # Files are renamed one by one, so that running clusters keep working.
    echo SHA256SUMS | cat - "$work/files" | while read -r file; do
        mkdir -p "$(dirname "$dir/$file")"
        mv -f "$work/new/$file" "$dir/$file"
    done
    ln -sfn "$dir/coxswain" "$link"
    echo "Installed $version as $link. The manual is in $dir/docs."
}

remove_files() {
    while read -r file; do rm -f "${dir:?}/$file"; done
}

uninstall() {
    [ -e "$dir/SHA256SUMS" ] || die "Coxswain is not installed in $prefix: pass the --prefix that it was installed with"
    [ -w "$dir" ] || die "cannot write to $dir: use sudo"
    if readlink /proc/[0-9]*/exe 2>/dev/null | grep -qF "$(realpath "$dir")/kube"; then
        die "a cluster is running: find it with 'coxswain list' and stop it with 'coxswain down'"
    fi
    { listed "$dir/SHA256SUMS" && echo SHA256SUMS; } | remove_files
    find "$dir" -depth -type d -empty -delete
    [ "$(readlink "$link")" != "$dir/coxswain" ] || rm "$link"
    echo "Removed Coxswain from $prefix. Cluster data was kept."
}

prefix="${PREFIX:-/usr/local}" checksum='' source='' action=install_files
# The installed copy of this script acts on its own installation.
own="$(realpath "$0")"
[ "${own%/lib/coxswain/install.sh}" = "$own" ] || prefix="${own%/lib/coxswain/install.sh}"
while [ $# -gt 0 ]; do
    case "$1" in
        -h | --help) printf '%s\n' "$usage" && exit ;;
        --prefix=?*) prefix="${1#*=}" ;;
        --sha256=?*) checksum="${1#*=}" ;;
        --prefix | --sha256)
            [ -n "${2:-}" ] || die "$1 needs a value"
            if [ "$1" = --prefix ]; then prefix="$2"; else checksum="$2"; fi
            shift
            ;;
        --uninstall) action=uninstall ;;
        -*) die "unknown flag $1: see install.sh --help" ;;
        *)
            [ -z "$source" ] || die "several tarballs were given: pass either $source or $1"
            source="$1"
            ;;
    esac
    shift
done
[ -n "$source" ] || [ "$action" = uninstall ] || die "no tarball was given: see install.sh --help"
prefix="$(realpath -m "$prefix")"
dir="$prefix/lib/coxswain" link="$prefix/bin/coxswain"
umask 022
"$action"
