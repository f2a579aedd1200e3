#!/usr/bin/env bash
# hack/package writes a package and leaves no process, whether its layout step fails, hangs or succeeds.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

# A copy of the scripts in which nothing is compiled: plain programs are `true`, and reordered ones are `false`.
mkdir -p docs target/{release,whole,small}
cp -r "$checkout"/{hack,deploy,LICENSE,README.md} . && cp README.md docs
printf '%s() { :; }\n' require need_build cargo compile build_static can_reorder >>hack/lib.sh
for program in $(bash -c '. hack/lib.sh; echo "${programs[@]}"') kube-store pause cluster-bench; do
    for profile in release whole small; do cp /bin/true "target/$profile/$program"; done
done
export PROFILE=release CARGO_TARGET_DIR="$work/target"
unset BUILT

# Like BOLT's profile writer, `sleep` is an orphan in its own process group that holds a lock and the output pipe.
cat >hack/layout <<'END'
#!/bin/bash
trap '' TERM
exec 9>writer.lock && flock 9
(set -m && { sleep 1000 & })
for daemon in "$1"/kube-{store,apiserver,controller-manager,scheduler}; do cp /bin/false "$2/${daemon##*/}"; done
touch started
$LAST_COMMAND
END

# package TEXT: hack/package prints the text, and its package is unpacked into ./deb.
package() {
    rm -rf out deb writer.lock
    prints "$1" hack/package --version 1 --out out
    test -e writer.lock
    flock --nonblock writer.lock true || fail "a process of the layout step is still running"
    dpkg-deb -x out/*.deb deb
}

LAST_COMMAND=false package 'continuing with the plain daemons'
deb/usr/lib/coxswain/kube-store
LAST_COMMAND='sleep 1000' LAYOUT_TIMEOUT=3 package 'continuing with the plain daemons'
deb/usr/lib/coxswain/kube-store

# Ctrl-C ends the step and writes no package.
rm -f started
set -m
LAST_COMMAND='sleep 1000' env --default-signal=INT hack/package --version 1 --out interrupted &
set +m
eventually test -e started
kill -INT -- -$!
wait $! || true
flock --wait 60 writer.lock test ! -e interrupted

# SIGKILL does too, even if only the script itself gets it.
rm -r started target/whole/reordered
LAST_COMMAND='sleep 1000' hack/package --version 1 --out interrupted &
eventually test -e started
kill -KILL $!
flock --wait 60 writer.lock test ! -e interrupted
rm -r target/whole/reordered

LAST_COMMAND=true package wrote
refuses '' deb/usr/lib/coxswain/kube-store
cmp deploy/prometheus/alerts.yaml deb/usr/share/coxswain/alerts.yaml
