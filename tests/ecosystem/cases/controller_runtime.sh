#!/usr/bin/env bash
# software: controller-runtime 0.24.1
# checks: Its envtest, webhook, client and cache suites
# needs: controller-runtime/pkg/envtest/suite.test controller-runtime/pkg/webhook/suite.test
# needs: controller-runtime/pkg/client/suite.test controller-runtime/pkg/cache/suite.test
# shellcheck source=tests/ecosystem/envtest.sh
. "$(dirname "$0")/../envtest.sh"

run_suites "$addons/controller-runtime/pkg" envtest webhook client cache
