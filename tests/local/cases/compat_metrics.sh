#!/usr/bin/env bash
# Each daemon exports the metric names and labels that it does in the package $COXSWAIN_RELEASE. Part of `hack/test compat`.
# shellcheck source=tests/local/prometheus.sh
. "$(dirname "$0")/../prometheus.sh"

exported() {
    get "$prometheus_api/series" --max-time 30 --data-urlencode 'match[]={job!=""}' |
        jq -r '.data[] | select(.alertname | not) | "\(.job) \(.__name__) \(keys[])"' | sort -u
}

nothing_is_missing() {
    exported | comm -13 - released >missing
    [ ! -s missing ] || fail "no longer exported (job, metric, label):" "$(<missing)"
}

dpkg-deb -x "${COXSWAIN_RELEASE:?}" release
PATH="$work/release/usr/bin:$PATH" start_monitored_cluster
exported >released
[ "$(grep -c __name__ released)" -gt 200 ]
kill $! && wait $!
coxswain down --wipe

start_monitored_cluster
# The scheduler times its plugins only in every tenth cycle.
for n in {1..20}; do kubectl run "unschedulable-$n" --image=nginx:debian --overrides='{"spec": {"nodeSelector": {"no": "node"}}}'; done
eventually nothing_is_missing
