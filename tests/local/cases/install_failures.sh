#!/usr/bin/env bash
# A wrong, damaged or interrupted installation names the fix, and leaves the previous one as it was.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

install=(sh "$checkout/deploy/install.sh" --prefix "$work/prefix")

# release VERSION [ARCHITECTURE]: writes a small release into the directory VERSION and into VERSION.tar.gz.
release() {
    mkdir -p "$1/docs"
    printf '#!/bin/sh\necho %s\n' "$1" | tee "$1/coxswain" "$1/kubeadm" "$1/docs/all" >"$1/docs/only-$1"
    chmod +x "$1/coxswain"
    cp "$checkout/deploy/install.sh" "$1"
    [ -z "${2:-}" ] || echo "$2" >"$1/architecture"
    (cd "$1" && find . -type f -printf '%P\n' | xargs sha256sum) >sums
    mv sums "$1/SHA256SUMS"
    tar -czf "$1.tar.gz" "$1"
}

is_installed() { diff -r "$1" prefix/lib/coxswain && [[ $(ls -A prefix/lib) == coxswain && $(prefix/bin/coxswain) == "$1" ]]; }

# disturbed COMMAND: installs v2, and runs the command between replacing the manual and the programs.
disturbed() {
    mkdir -p fake
    cat >fake/mv <<END
#!/bin/sh
case "\$*" in */kubeadm*) $1; exit 1 ;; esac
exec /bin/mv "\$@"
END
    chmod +x fake/mv
    PATH="$work/fake:$PATH" setsid --fork --wait "${install[@]}" v2.tar.gz
}

release v1
release v2
release foreign s390x
prints 'is not verified' "${install[@]}" v1.tar.gz
mkdir published && cp v1.tar.gz published && cp v1.tar.gz published/v2.tar.gz
sha256sum v2.tar.gz v1.tar.gz >published/SHA256SUMS
for location in published "file://$work/published"; do
    "${install[@]}" "$location/v1.tar.gz" 2>&1 | refuses '' grep warning
    refuses 'download it again' "${install[@]}" "$location/v2.tar.gz"
done
printf '\3757zXZ' >v2.tar.xz
mount --bind /dev/null "$(command -v xz)"
refuses 'apt install xz-utils' "${install[@]}" v2.tar.xz
refuses 'is for s390x' "${install[@]}" foreign.tar.gz
refuses 'download it again' "${install[@]}" --sha256 0 v2.tar.gz
refuses 'another installation' flock prefix/lib "${install[@]}" v2.tar.gz
refuses 'install with --node' "${install[@]}" v2.tar.gz init --dry-run
is_installed v1
refuses 'previous files were restored' disturbed true
is_installed v1
refuses 'interrupted: run this command again' disturbed 'kill -TERM 0'
is_installed v1
refuses '' disturbed 'kill -KILL 0'
prints v1 prefix/bin/coxswain
refuses 'previous files were restored' "${install[@]}" foreign.tar.gz
is_installed v1

sh v2/install.sh --prefix prefix
is_installed v2
echo damage >>v1/kubeadm
refuses 'complete Coxswain tarball' sh v1/install.sh --prefix prefix
sh prefix/lib/coxswain/install.sh
is_installed v2
