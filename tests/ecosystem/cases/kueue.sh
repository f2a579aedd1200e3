#!/usr/bin/env bash
# software: Kueue ff69552
# checks: Its webhook, core, Job and DRA envtest suites
# needs: kueue/config/components/webhook kueue/config/components/crd/_output kueue/hack/testing/agnhost/Dockerfile
# needs: kueue/test/integration/singlecluster/webhook/core/suite.test
# needs: kueue/test/integration/singlecluster/controller/core/suite.test
# needs: kueue/test/integration/singlecluster/controller/jobs/job/suite.test
# needs: kueue/test/integration/singlecluster/controller/dra/suite.test
# shellcheck source=tests/ecosystem/envtest.sh
. "$(dirname "$0")/../envtest.sh"

export PROJECT_DIR="$addons/kueue/"
run_suites "$addons/kueue/test/integration/singlecluster" webhook/core controller/{core,jobs/job,dra}
