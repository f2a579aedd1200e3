# Prometheus alert rules for one Coxswain cluster. See "Alerts" in docs/monitoring.md.
groups:
- name: coxswain-store
  rules:
  - alert: StoreHasNoLeader
    expr: etcd_server_has_leader == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The store member has no leader. Start the missing members.
      runbook_url: file:///usr/share/doc/coxswain/recovery.md#lost-quorum
  - alert: StoreLeaderChangesOften
    expr: increase(etcd_server_leader_changes_seen_total[1h]) > 5
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The store changed its leader over 5 times in an hour. Check disks and network.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#slow-store-or-frequent-elections
  - alert: StoreQuotaNearlyFull
    expr: etcd_mvcc_db_total_size_in_use_in_bytes / etcd_server_quota_backend_bytes > 0.85
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: The store uses over 85% of its quota. Delete objects or raise --quota-backend-bytes.
      runbook_url: file:///usr/share/doc/coxswain/recovery.md#store-over-quota
  - alert: StoreDiskSlow
    expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Over 1% of WAL syncs take more than 0.5 s. Use a faster or dedicated disk.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#slow-store-or-frequent-elections
- name: coxswain-control-plane
  rules:
  - alert: DaemonDown
    expr: up{job=~"kubelet|kube-.+"} == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: Prometheus cannot scrape {{ $labels.job }}. Run kubeadm doctor on its host.
      runbook_url: file:///usr/share/doc/coxswain/troubleshooting.md#a-daemon-does-not-stay-up
  - alert: APIServerErrors
    expr: |
      sum by (instance) (rate(apiserver_request_total{code=~"5.."}[5m]))
        / sum by (instance) (rate(apiserver_request_total[5m])) > 0.05
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: Over 5% of API requests fail. Check /readyz?verbose.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#api-requests-fail
  - alert: SeparateStoreDown
    expr: apiserver_storage_override_up == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The API server cannot reach {{ $labels.storage_cluster_id }} of --etcd-servers-overrides.
      runbook_url: file:///usr/share/doc/coxswain/recovery.md#lost-lease-store
  - alert: EncryptionAtRestFails
    expr: sum by (instance, resource) (rate(apiserver_storage_transformation_operations_total{status!="OK"}[5m])) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The API server cannot encrypt or decrypt {{ $labels.resource }}. Restore the key or KMS plugin.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#encryption-at-rest-fails
  - alert: AggregatedAPIUnavailable
    expr: aggregator_unavailable_apiservice == 1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The APIService {{ $labels.name }} is unavailable.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#an-apiservice-is-unavailable
  - alert: NoLeaderElected
    expr: max by (name) (leader_election_master_status) == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: No {{ $labels.name }} is the leader.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#no-leader-is-elected
  - alert: PodsUnschedulable
    expr: scheduler_pending_pods{queue="unschedulable"} > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: Pods fit on no node. Run coxswain why on a Pending pod.
      runbook_url: file:///usr/share/doc/coxswain/troubleshooting.md#a-pod-is-pending
  - alert: CertificateExpiresSoon
    expr: coxswain_certificate_expiration_timestamp_seconds - time() < 7 * 86400
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The certificate {{ $labels.name }} expires within a week. Check the log of kube-certs.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-certificate-expires-soon
  - alert: BackupOverdue
    expr: time() - coxswain_backup_last_success_timestamp_seconds > 25 * 3600
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The last scheduled backup is over 25 hours old. Check the log of kube-backup.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-backup-is-overdue
  - alert: BackupFailed
    expr: coxswain_backup_failed > 0
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The last scheduled backup failed for the cluster or a volume. Run kubeadm doctor.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-backup-is-overdue
- name: coxswain-nodes
  rules:
  - alert: NodesNotReady
    expr: node_collector_unhealthy_nodes_in_zone > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Nodes are not Ready. Run kubectl get nodes.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-node-is-not-ready
  - alert: VolumeNearlyFull
    expr: kubelet_volume_stats_available_bytes / kubelet_volume_stats_capacity_bytes < 0.1
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: The PVC {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} has less than 10% free space.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-volume-is-nearly-full
  - alert: VolumeOverRequest
    expr: kubelet_local_volume_used_bytes > kubelet_local_volume_requested_bytes
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: The PVC {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} uses more than it requests, and can fill its node's disk.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#a-volume-is-over-its-request
  - alert: OrphanedLocalVolumes
    expr: kubelet_orphaned_local_volumes > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The node has volume directories without a PV. Adopt or remove them.
      runbook_url: file:///usr/share/doc/coxswain/storage.md#orphaned-volumes
  - alert: ServiceRulesStale
    expr: |
      kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds
        - kubeproxy_sync_proxy_rules_last_timestamp_seconds > 30
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: kube-proxy does not apply changes to Services. Check its log.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#service-or-networkpolicy-rules-are-stale
  - alert: NetworkPolicySyncFails
    expr: rate(kubepodnet_policy_sync_errors_total[3m]) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: kube-podnet cannot update NetworkPolicy rules. Check its log.
      runbook_url: file:///usr/share/doc/coxswain/runbooks.md#service-or-networkpolicy-rules-are-stale
