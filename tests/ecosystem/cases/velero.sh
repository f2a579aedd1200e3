#!/usr/bin/env bash
# software: Velero 1.18.2, MinIO
# checks: Restores a default-class volume's files onto another node, and onto a new cluster
# needs: bin/velero bin/velero-restore-helper bin/velero-plugin-for-aws bin/minio
# shellcheck source=tests/ecosystem/production/common.sh
. "$(dirname "$0")/../production/common.sh"
# shellcheck source=tests/ecosystem/production/velero.sh
. "$(dirname "$0")/../production/velero.sh"

boot_hosts
init_cluster
start_minio
load_velero_images
install_velero
back_up_files
check_restore_to_other_node other-node

step 'a new cluster'
for host in node-2 node-1 cp-1; do
    on "$host" kubeadm reset --force --abandon-volumes
    on "$host" rm -rf /var/lib/coxswain-volumes
done
init_cluster
install_velero
patiently kubectl -n velero get backups.velero.io files
restore_files new-cluster
