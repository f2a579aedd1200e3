#!/usr/bin/env bash
# Runs the shell blocks of docs/quick-start.md as written. The environment redirects the installation and the registry.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

# shellcheck disable=SC2317 # The quick start calls it.
sudo() { "$@"; }

registry 5001
echo "registries: {docker.io: {mirrors: ['http://localhost:5001']}}" >mirror.yaml
export COXSWAIN_CONFIG="$work/mirror.yaml" PREFIX="$work/prefix" PATH="$work/prefix/bin:$PATH"
ln -s "$checkout/deploy/install.sh" "$shared"/target/coxswain-*.tar.gz* .
awk '/^```/ { inside = $0 == "```sh"; next } inside' "$checkout/docs/quick-start.md" >commands
# shellcheck source=/dev/null
. ./commands >output
prints 'Welcome to nginx!' cat output
prints 'Insufficient cpu' cat output
prints 'exit code 3' cat output
prints 'resources.requests.cpu: (none) -> 1k' cat output
[ "$(coxswain list -o json)" = '[]' ]
