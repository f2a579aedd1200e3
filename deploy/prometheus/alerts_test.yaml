# For `promtool test rules`. Each alert must fire for the instance "bad", and not for "good".
rule_files: [alerts.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'etcd_server_has_leader{instance="bad"}', values: '0+0x60'}
  - {series: 'etcd_server_has_leader{instance="good"}', values: '1+0x60'}
  alert_rule_test:
  - alertname: StoreHasNoLeader
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad}
      exp_annotations:
        summary: The store member has no leader. Start the missing members.
        runbook_url: file:///usr/share/doc/coxswain/recovery.md#lost-quorum
- interval: 1m
  input_series:
  - {series: 'etcd_server_leader_changes_seen_total{instance="bad"}', values: '0+1x60'}
  - {series: 'etcd_server_leader_changes_seen_total{instance="good"}', values: '1+0x9 2+0x50'}
  alert_rule_test:
  - alertname: StoreLeaderChangesOften
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad}
      exp_annotations:
        summary: The store changed its leader over 5 times in an hour. Check disks and network.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#slow-store-or-frequent-elections
- interval: 1m
  input_series:
  - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="bad"}', values: '90+0x60'}
  - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="good"}', values: '80+0x60'}
  - {series: 'etcd_server_quota_backend_bytes{instance="bad"}', values: '100+0x60'}
  - {series: 'etcd_server_quota_backend_bytes{instance="good"}', values: '100+0x60'}
  alert_rule_test:
  - alertname: StoreQuotaNearlyFull
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad}
      exp_annotations:
        summary: The store uses over 85% of its quota. Delete objects or raise --quota-backend-bytes.
        runbook_url: file:///usr/share/doc/coxswain/recovery.md#store-over-quota
- interval: 1m
  input_series:
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="bad", le="0.256"}', values: '0+90x60'}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="good", le="0.256"}', values: '0+100x60'}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="bad", le="1.024"}', values: '0+100x60'}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="good", le="1.024"}', values: '0+100x60'}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="bad", le="+Inf"}', values: '0+100x60'}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="good", le="+Inf"}', values: '0+100x60'}
  alert_rule_test:
  - alertname: StoreDiskSlow
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad}
      exp_annotations:
        summary: Over 1% of WAL syncs take more than 0.5 s. Use a faster or dedicated disk.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#slow-store-or-frequent-elections
- interval: 1m
  input_series:
  - {series: 'up{instance="bad", job="kube-store"}', values: '0+0x60'}
  - {series: 'up{instance="good", job="kube-store"}', values: '1+0x28 0+0x2 1+0x30'}
  alert_rule_test:
  - alertname: DaemonDown
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad, job: kube-store}
      exp_annotations:
        summary: Prometheus cannot scrape kube-store. Run kubeadm doctor on its host.
        runbook_url: file:///usr/share/doc/coxswain/troubleshooting.md#a-daemon-does-not-stay-up
- interval: 1m
  input_series:
  - {series: 'apiserver_request_total{instance="bad", code="500"}', values: '0+10x60'}
  - {series: 'apiserver_request_total{instance="good", code="500"}', values: '0+1x60'}
  - {series: 'apiserver_request_total{instance="bad", code="200"}', values: '0+90x60'}
  - {series: 'apiserver_request_total{instance="good", code="200"}', values: '0+90x60'}
  alert_rule_test:
  - alertname: APIServerErrors
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad}
      exp_annotations:
        summary: Over 5% of API requests fail. Check /readyz?verbose.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#api-requests-fail
- interval: 1m
  input_series:
  - {series: 'apiserver_storage_transformation_operations_total{instance="bad", resource="secrets", status="unknown-non-grpc"}', values: '0+1x60'}
  - {series: 'apiserver_storage_transformation_operations_total{instance="good", resource="secrets", status="unknown-non-grpc"}', values: '3+0x60'}
  - {series: 'apiserver_storage_transformation_operations_total{instance="bad", resource="secrets", status="OK"}', values: '0+1x60'}
  - {series: 'apiserver_storage_transformation_operations_total{instance="good", resource="secrets", status="OK"}', values: '0+1x60'}
  alert_rule_test:
  - alertname: EncryptionAtRestFails
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad, resource: secrets}
      exp_annotations:
        summary: The API server cannot encrypt or decrypt secrets. Restore the key or KMS plugin.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#encryption-at-rest-fails
- interval: 1m
  input_series:
  - {series: 'aggregator_unavailable_apiservice{instance="bad", name="v1.example.com"}', values: '1+0x60'}
  - {series: 'aggregator_unavailable_apiservice{instance="good", name="v1.example.com"}', values: '0+0x60'}
  alert_rule_test:
  - alertname: AggregatedAPIUnavailable
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad, name: v1.example.com}
      exp_annotations:
        summary: The APIService v1.example.com is unavailable.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#an-apiservice-is-unavailable
- interval: 1m
  input_series:
  - {series: 'apiserver_storage_override_up{instance="bad", storage_cluster_id="etcd-1"}', values: '0+0x60'}
  - {series: 'apiserver_storage_override_up{instance="good", storage_cluster_id="etcd-1"}', values: '1+0x60'}
  alert_rule_test:
  - alertname: SeparateStoreDown
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad, storage_cluster_id: etcd-1}
      exp_annotations:
        summary: The API server cannot reach etcd-1 of --etcd-servers-overrides.
        runbook_url: file:///usr/share/doc/coxswain/recovery.md#lost-lease-store
- interval: 1m
  input_series:
  - {series: 'leader_election_master_status{instance="bad", name="kube-scheduler"}', values: '0+0x60'}
  - {series: 'leader_election_master_status{instance="good", name="kube-scheduler"}', values: '0+0x60'}
  - {series: 'leader_election_master_status{instance="bad", name="kube-controller-manager"}', values: '0+0x60'}
  - {series: 'leader_election_master_status{instance="good", name="kube-controller-manager"}', values: '1+0x60'}
  alert_rule_test:
  - alertname: NoLeaderElected
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, name: kube-scheduler}
      exp_annotations:
        summary: No kube-scheduler is the leader.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#no-leader-is-elected
- interval: 1m
  input_series:
  - {series: 'scheduler_pending_pods{instance="bad", queue="unschedulable"}', values: '2+0x60'}
  - {series: 'scheduler_pending_pods{instance="good", queue="unschedulable"}', values: '0+0x25 2+0x35'}
  alert_rule_test:
  - alertname: PodsUnschedulable
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad, queue: unschedulable}
      exp_annotations:
        summary: Pods fit on no node. Run coxswain why on a Pending pod.
        runbook_url: file:///usr/share/doc/coxswain/troubleshooting.md#a-pod-is-pending
- interval: 1m
  input_series:
  - {series: 'coxswain_certificate_expiration_timestamp_seconds{instance="bad", name="kubelet.conf"}', values: '500000+0x60'}
  - {series: 'coxswain_certificate_expiration_timestamp_seconds{instance="good", name="kubelet.conf"}', values: '700000+0x60'}
  alert_rule_test:
  - alertname: CertificateExpiresSoon
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad, name: kubelet.conf}
      exp_annotations:
        summary: The certificate kubelet.conf expires within a week. Check the log of kube-certs.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-certificate-expires-soon
- interval: 1m
  input_series:
  - {series: 'coxswain_backup_last_success_timestamp_seconds{instance="bad"}', values: '-90000+0x60'}
  - {series: 'coxswain_backup_last_success_timestamp_seconds{instance="good"}', values: '-80000+0x60'}
  alert_rule_test:
  - alertname: BackupOverdue
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad}
      exp_annotations:
        summary: The last scheduled backup is over 25 hours old. Check the log of kube-backup.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-backup-is-overdue
- interval: 1m
  input_series:
  - {series: 'coxswain_backup_failed{instance="bad"}', values: '1+0x60'}
  - {series: 'coxswain_backup_failed{instance="good"}', values: '1+0x10 0+0x50'}
  alert_rule_test:
  - alertname: BackupFailed
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad}
      exp_annotations:
        summary: The last scheduled backup failed for the cluster or a volume. Run kubeadm doctor.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-backup-is-overdue
- interval: 1m
  input_series:
  - {series: 'node_collector_unhealthy_nodes_in_zone{instance="bad"}', values: '1+0x60'}
  - {series: 'node_collector_unhealthy_nodes_in_zone{instance="good"}', values: '0+0x25 1+0x35'}
  alert_rule_test:
  - alertname: NodesNotReady
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad}
      exp_annotations:
        summary: Nodes are not Ready. Run kubectl get nodes.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-node-is-not-ready
- interval: 1m
  input_series:
  - {series: 'kubelet_volume_stats_available_bytes{instance="bad", namespace="shop", persistentvolumeclaim="db"}', values: '5+0x60'}
  - {series: 'kubelet_volume_stats_available_bytes{instance="good", namespace="shop", persistentvolumeclaim="db"}', values: '15+0x60'}
  - {series: 'kubelet_volume_stats_capacity_bytes{instance="bad", namespace="shop", persistentvolumeclaim="db"}', values: '100+0x60'}
  - {series: 'kubelet_volume_stats_capacity_bytes{instance="good", namespace="shop", persistentvolumeclaim="db"}', values: '100+0x60'}
  alert_rule_test:
  - alertname: VolumeNearlyFull
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad, namespace: shop, persistentvolumeclaim: db}
      exp_annotations:
        summary: The PVC shop/db has less than 10% free space.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-volume-is-nearly-full
- interval: 1m
  input_series:
  - {series: 'kubelet_local_volume_used_bytes{instance="bad", namespace="shop", persistentvolumeclaim="db"}', values: '101+0x60'}
  - {series: 'kubelet_local_volume_used_bytes{instance="good", namespace="shop", persistentvolumeclaim="db"}', values: '100+0x60'}
  - {series: 'kubelet_local_volume_requested_bytes{instance="bad", namespace="shop", persistentvolumeclaim="db"}', values: '100+0x60'}
  - {series: 'kubelet_local_volume_requested_bytes{instance="good", namespace="shop", persistentvolumeclaim="db"}', values: '100+0x60'}
  alert_rule_test:
  - alertname: VolumeOverRequest
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad, namespace: shop, persistentvolumeclaim: db}
      exp_annotations:
        summary: The PVC shop/db uses more than it requests, and can fill its node's disk.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-volume-is-over-its-request
- interval: 1m
  input_series:
  - {series: 'kubelet_orphaned_local_volumes{instance="bad"}', values: '1+0x60'}
  - {series: 'kubelet_orphaned_local_volumes{instance="good"}', values: '0+0x60'}
  alert_rule_test:
  - alertname: OrphanedLocalVolumes
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad}
      exp_annotations:
        summary: The node has volume directories without a PV. Adopt or remove them.
        runbook_url: file:///usr/share/doc/coxswain/storage.md#orphaned-volumes
- interval: 1m
  input_series:
  - {series: 'kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds{instance="bad"}', values: '1+60x60'}
  - {series: 'kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds{instance="good"}', values: '1+60x60'}
  - {series: 'kubeproxy_sync_proxy_rules_last_timestamp_seconds{instance="bad"}', values: '0+0x60'}
  - {series: 'kubeproxy_sync_proxy_rules_last_timestamp_seconds{instance="good"}', values: '0+60x60'}
  alert_rule_test:
  - alertname: ServiceRulesStale
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: warning, instance: bad}
      exp_annotations:
        summary: kube-proxy does not apply changes to Services. Check its log.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#service-or-networkpolicy-rules-are-stale
- interval: 1m
  input_series:
  - {series: 'kubepodnet_policy_sync_errors_total{instance="bad"}', values: '0+1x60'}
  - {series: 'kubepodnet_policy_sync_errors_total{instance="good"}', values: '2+0x60'}
  alert_rule_test:
  - alertname: NetworkPolicySyncFails
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: critical, instance: bad}
      exp_annotations:
        summary: kube-podnet cannot update NetworkPolicy rules. Check its log.
        runbook_url: file:///usr/share/doc/coxswain/runbooks.md#service-or-networkpolicy-rules-are-stale
