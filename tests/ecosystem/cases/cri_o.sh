#!/usr/bin/env bash
# Upstream's sig-node conformance specs pass on two nodes that run CRI-O.
# software: CRI-O 1.36.3
# checks: The sig-node conformance specs
# needs: cri-o/crio cri-o/pinns e2e/e2e.test e2e/ginkgo e2e/agnhost e2e/nonewprivs
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"

status=0
# Most specs only wait, some for four minutes.
BUILT=1 "$checkout/hack/conformance" --suite "$addons/e2e" --cri-o "$addons/cri-o" --focus sig-node \
    --images stand-ins --procs 12 --bin "$ours" --dir "$logs/cri-o" || status=$?
note "$(awk '$1 == "total" { for (i = 2; i <= NF; i++) all += $i; print $2, "of", all, "specs" }' "$logs/cri-o/summary.txt")"
exit "$status"
