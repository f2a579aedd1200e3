# shellcheck shell=bash
# Sourced by the cases that run envtest suites. Each suite is a file suite.test, built with `go test -c`, in its package
# directory of the project's source. ENVTEST_ASSETS selects other servers, such as upstream's, for comparison.
# SUITE_FILTER and SPEC_FILTER are regular expressions that select package directories and specs.
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
export KUBEBUILDER_ASSETS="${ENVTEST_ASSETS:-$ours/envtest}" TMPDIR="$work" XDG_CACHE_HOME="$work/cache"
# An unoptimized API server on a busy host can exceed the default of 20 seconds.
export KUBEBUILDER_CONTROLPLANE_START_TIMEOUT=2m
unset TEST_ASSET_{ETCD,KUBE_APISERVER,KUBECTL} USE_EXISTING_CLUSTER

# run_suites DIR PACKAGE...: runs the suite of each package under the directory, and fails if any fails.
run_suites() {
    local package log status=0 reports=()
    for package in "${@:2}"; do
        [[ $package =~ ${SUITE_FILTER:-.} ]] || continue
        log="$logs/$(basename "$0" .sh)-${package//\//-}"
        # The PID namespace ends the servers that a crashed suite leaves.
        unshare --pid --kill-child --mount-proc --wd "$1/$package" timeout 1800 ./suite.test --ginkgo.no-color \
            --ginkgo.focus "${SPEC_FILTER:-.}" --ginkgo.json-report "$log.json" >"$log.log" 2>&1 || status=1
        grep -HE '^ *\[(FAIL|PANICKED!|TIMEDOUT)\]|^(SUCCESS!|FAIL!|--- FAIL|panic:)' "$log.log" || true
        reports+=("$log.json")
    done
    [ "${#reports[@]}" -gt 0 ] || fail "SUITE_FILTER matches none of ${*:2}"
    note "$(jq -rs '[.[][].SpecReports[] | select(.LeafNodeType == "It" and .State != "pending") | .State]
        | "\(map(select(. == "passed")) | length) of \(length) specs"' "${reports[@]}")"
    return "$status"
}
