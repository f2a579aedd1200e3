#!/bin/bash -e
# Runs the program upstream-kubelet, which is beside this file, as the kubelet of a local node.

# The kubelet sets these sysctls, which belong to the whole machine, so it gets copies.
for key in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
    copy="$(mktemp)"
    cat "/proc/sys/$key" >"$copy"
    mount --bind "$copy" "/proc/sys/$key"
done
# Unlike ours, it does not create its cgroupRoot.
for flag in "$@"; do [[ $flag != --config=* ]] || root="$(sed -n 's/^cgroupRoot: //p' "${flag#*=}")"; done
for hierarchy in $(findmnt -n -l -t cgroup,cgroup2 -o TARGET); do mkdir -p "$hierarchy$root"; done
exec "${0%/*}/upstream-kubelet" "$@"
