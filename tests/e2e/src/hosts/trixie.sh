#!/usr/bin/env bash
# Makes the root file system of a minimal Debian 13 host in ROOT, which must not exist.
#   trixie.sh ROOT
# It has none of a node's prerequisites. Hosts have no network, so apt finds those packages in /srv/packages.
set -euo pipefail
root="$1" draft="$1.draft"

# shellcheck disable=SC2016 # apt expands this.
mirror="$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m1 '/debian/$')"
prerequisites='containerd containernetworking-plugins crun iproute2 iptables kmod nftables'
mkdir -p "$(dirname "$root")"
rm -rf --one-file-system "$draft"
# shellcheck disable=SC2016 # The hooks' shell expands $1.
mmdebstrap --quiet --variant=minbase --include=systemd-sysv,dbus,procps \
    --customize-hook='mkdir -p "$1/srv/packages/partial"' \
    --customize-hook="chroot \"\$1\" apt-get install -qq --download-only -o APT::Install-Recommends=true \
        -o APT::Sandbox::User=root -o Dir::Cache::Archives=/srv/packages $prerequisites" \
    trixie "$draft" "deb $mirror trixie main"
(cd "$draft/srv/packages" && dpkg-scanpackages . >Packages)
echo 'deb [trusted=yes] file:/srv/packages ./' >"$draft/etc/apt/sources.list"
echo '127.0.0.1 localhost' >"$draft/etc/hosts"
cp "$(realpath "$(command -v kubectl)")" "$draft/usr/local/bin/kubectl"
mv "$draft" "$root"
