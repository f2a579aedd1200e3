#!/usr/bin/env bash
# software: Dask operator 2026.3.0 (Kopf, kr8s)
# checks: Its chart; a cluster computes through a port forward, and scales
# needs: dask/dask_kubernetes
# dask/ is written by `pip install --target dask dask-kubernetes`, for the version of /usr/bin/python3.
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
start_cluster

python="$(realpath /usr/bin/python3)" && library="/usr/lib/${python##*/}"
mkdir -p root/{bin,etc,usr/lib/python3}
cp -r --parents "$python" "$library" root
cp -r "$addons/dask" root/usr/lib/python3/dist-packages
find root -name '*.so' -type f -exec ldd "$python" {} + | grep -oP '=> \K(/usr)?/lib/\S+' | sort -u | xargs cp --parents -t root
for program in kopf dask; do
    sed "1c#!$python" "$addons/dask/bin/$program" | install /dev/stdin "root/bin/$program"
done
# The operator uses these names, which newer Dask versions no longer install.
for role in scheduler worker; do
    printf '#!/bin/sh\nexec dask %s "$@"\n' "$role" | install /dev/stdin "root/bin/dask-$role"
done
printf '%s\n' root:x:0:0::/:/bin/sh dask:x:1000:1000::/:/bin/sh >root/etc/passwd
load_image dask:worker root
load_image dask:operator root kopf run -m dask_kubernetes.operator.controller

helm install dask "$addons/dask/dask_kubernetes/operator/deployment/helm/dask-kubernetes-operator" \
    --namespace dask --create-namespace --set image.name=dask,image.tag=operator --wait --timeout 4m
kubectl logs -n dask -f deployment/dask-dask-kubernetes-operator >"$logs/dask-operator.log" &

PYTHONPATH="$addons/dask" timeout 600 "$python" - <<'END' || fail "$(coxswain node exec node-1 sh -c 'tail /var/log/containers/*')"
from dask_kubernetes.operator import KubeCluster

with KubeCluster(name="sum", image="dask:worker", n_workers=1, resource_timeout=240, quiet=True) as cluster:
    with cluster.get_client() as client:
        assert client.submit(sum, range(101)).result() == 5050
        cluster.scale(2)
        client.wait_for_workers(2)
        assert any("Register worker" in log for log in cluster.get_logs().values())
END
eventually prints 'No resources found' kubectl get daskclusters,daskworkergroups,deployments,pods
finds_no_problem
helm uninstall dask --namespace dask --wait
