#!/usr/bin/env bash
# Runs two instances of Debian's docker-registry on a test host, with TLS from a private CA and basic authentication.
#   registries.sh start ADDRESS        `origin` on port 5001 has private/web:v1. `mirror` on port 5002 has the pause
#                                      image and coxswain/web:v1, and also requires a client certificate.
#   registries.sh password NAME TEXT   Sets the password of that instance's only user, NAME-user.
set -euo pipefail
cd /mnt/shared/registries

set_password() {
    perl -e 'print "$ARGV[0]-user:", crypt($ARGV[1], q($2b$04$abcdefghijklmnopqrstuu)), "\n"' "$1" "$2" >"$1.htpasswd"
}

# issue NAME OPTION...
issue() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -keyout "$1.key" -out "$1.crt" "${@:2}"
}

# serve NAME PORT [MORE_TLS_SETTINGS]
serve() {
    set_password "$1" "$1-sesame"
    cat >"$1.yaml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: /var/lib/$1}}
auth: {htpasswd: {realm: $1, path: $PWD/$1.htpasswd}}
http: {addr: "$address:$2", tls: {certificate: $PWD/server.crt, key: $PWD/server.key${3:-}}}
END
    systemd-run --unit "$1" "$PWD/docker-registry" serve "$PWD/$1.yaml"
    curl -sS --retry 30 --retry-delay 1 --retry-connrefused --cacert ca.crt --cert client.crt --key client.key "https://$address:$2/"
}

# push NAME IMAGE TARGET
push() {
    ctr images push --tlscacert ca.crt --tlscert client.crt --tlskey client.key --user "$1-user:$1-sesame" "$3" "$2" >/dev/null
}

if [ "$1" = password ]; then
    set_password "$2" "$3"
    exit
fi
address="$2"
issue ca
issue server -CA ca.crt -CAkey ca.key -addext "subjectAltName=IP:$address"
issue client -CA ca.crt -CAkey ca.key
serve origin 5001
serve mirror 5002 ", clientcas: [$PWD/ca.crt]"
for archive in ../images/{*web-v1,pause*}.tar; do ctr images import --no-unpack "$archive"; done
push origin docker.io/coxswain/web:v1 "$address:5001/private/web:v1"
push mirror docker.io/coxswain/web:v1 "$address:5002/coxswain/web:v1"
push mirror "$(ctr images ls -q | grep pause)" "$address:5002/pause:3.10"
