#!/usr/bin/env bash
# Creates a cluster with a release's kubeadm on one systemd host, and saves its backup.
# shellcheck source=tests/ecosystem/kubeadm_hosts.sh
. "${checkout:?}/tests/ecosystem/kubeadm_hosts.sh"
trap remove_cluster EXIT

hosts=(cp-1)
boot_hosts "$ours" "$shared/package/lib/systemd/system"
init_cluster
kubectl create secret generic password --from-literal=password=sesame
on cp-1 kubeadm backup /mnt/shared/backup.tar
mv shared/backup.tar "${data:?}/kubeadm-backup.tar"
kubectl get secrets --all-namespaces -o name | wc -l >"$data/kubeadm-secrets.txt"
