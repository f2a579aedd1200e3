//! The cases, in the order in which they run. The last ones kill daemons and take the cluster down.

mod accounts;
mod bad_input;
mod clients;
mod csi_migration;
mod customs;
mod deployments;
mod devices;
mod down;
mod emulation;
mod faults;
mod hostile;
mod lifecycle;
mod namespaces;
mod node_features;
mod nodes;
mod output;
mod outside;
mod pod_certificates;
mod pods;
mod policies;
mod pressure;
mod rules;
mod services;
mod settings;
mod sizes;
mod storage;
mod streams;
mod survival;
mod termination;
mod traffic;
mod upkeep;
mod volumes;
mod workloads;

pub(crate) use clients::PYTHON;

use crate::harness::Case;

macro_rules! cases {
    ($list:ident: $($module:ident :: $name:ident),* $(,)?) => {
        pub const $list: &[Case] = &[$(Case { name: concat!(stringify!($module), "::", stringify!($name)), run: $module::$name }),*];
    };
}

cases![FAULTS:
    faults::a_corrupt_image_is_refused_until_it_is_whole,
    faults::a_pod_that_fills_the_disk_is_evicted,
    faults::a_node_gets_over_a_disk_that_its_runtime_shares_being_full,
    upkeep::a_pod_is_held_to_its_share_of_the_disk,
    upkeep::who_has_the_memory_goes_first_after_a_soft_threshold,
    upkeep::what_an_ended_pod_wrote_goes_before_any_that_runs,
    upkeep::the_image_of_a_volume_is_not_asked_for_without_pause,
    upkeep::logs_are_rotated_and_images_collected,
    upkeep::a_runtime_needs_nothing_but_cri,
    upkeep::a_deleted_node_comes_back_with_its_kubelet_and_another_range,
    upkeep::a_host_path_that_hangs_holds_up_nothing_else,
    upkeep::a_mount_that_hangs_on_an_empty_dir_holds_up_nothing_else,
    upkeep::an_evicted_pod_frees_the_disk_without_its_driver,
    upkeep::a_driver_that_hangs_over_an_orphan_holds_up_nothing_else,
    faults::pods_end_by_their_priority_before_a_shutdown,
    faults::a_pod_waits_for_the_network_and_can_be_deleted_meanwhile,
    lifecycle::an_eviction_outlives_its_kubelet,
    lifecycle::a_static_pods_deadline_outlives_its_kubelet,
    lifecycle::a_static_pod_that_is_new_to_a_starting_kubelet_gets_its_room,
    lifecycle::a_container_that_is_removed_has_ended,
    sizes::room_that_was_given_up_is_not_taken_back,
    volumes::a_local_device_is_formatted_only_once,
    faults::pods_come_back_after_a_reboot,
    devices::a_pod_follows_its_driver_and_outlives_its_runtime_class,
    node_features::a_csi_volume_limit_is_refreshed,
    devices::volumes_and_devices_come_back_after_a_reboot,
    faults::fifty_pods_outlive_their_kubelet_and_their_runtime,
    faults::a_runtime_that_hangs_makes_its_node_not_ready,
    faults::a_node_goes_on_without_its_api_server,
];

cases![ALL:
    services::replicas_answer_through_their_service,
    services::the_nat_table_has_the_chains_people_know,
    services::node_ports_and_session_affinity,
    services::endpoints_made_by_hand_are_reached,
    services::headless_services_resolve_to_their_pods,
    services::ranges_are_added_and_taken_away,
    services::one_node_answers_for_a_balancer,
    policies::only_whom_a_policy_names_gets_through,
    traffic::a_service_says_which_endpoints_are_taken,
    traffic::a_balancer_takes_its_sources_and_tells_where_it_has_endpoints,
    traffic::dns_has_every_kind_of_record,
    traffic::egress_is_kept_to_dns_and_a_block,
    namespaces::the_same_pod_in_three_namespaces,
    namespaces::a_context_with_a_default_namespace,
    pods::two_containers_share_an_empty_dir,
    pods::a_host_path_is_read_through_a_port_forward,
    pods::configuration_reaches_the_container,
    pods::configuration_changed_during_a_start_arrives,
    pods::init_containers_run_first_and_in_order,
    pods::a_crashing_container_backs_off,
    pods::one_container_makes_all_begin_again,
    pods::probes_decide_readiness_and_restarts,
    pods::static_pods_are_mirrored,
    settings::a_pod_is_confined_as_it_asks,
    settings::a_pod_shares_with_its_node_what_it_asks_for,
    settings::a_container_leaves_last_words_or_is_not_started,
    settings::probes_speak_grpc_and_hooks_tcp,
    lifecycle::variables_come_from_a_file_and_reach_probes,
    lifecycle::who_leaves_politely_when_its_probe_fails_is_restarted,
    lifecycle::a_sidecar_hears_of_the_end_with_the_others,
    lifecycle::force_ends_a_grace_period_that_has_begun,
    lifecycle::all_begin_again_though_one_was_yet_to_start,
    lifecycle::a_critical_pod_gets_the_room_when_it_is_free,
    lifecycle::a_changed_static_pod_waits_for_its_predecessor,
    termination::hooks_end_with_their_container_and_run_once,
    termination::obsolete_image_pulls_are_abandoned,
    pods::a_pod_that_was_called_failed_ends,
    sizes::a_pod_is_resized_while_it_runs,
    sizes::a_whole_pod_is_resized,
    sizes::a_pod_level_resize_restarts_containers_by_their_policy,
    pods::a_runtime_class_names_a_handler,
    pods::a_node_refuses_what_it_cannot_run,
    sizes::a_pod_takes_the_room_of_one_that_was_deleted_by_force,
    pods::an_image_that_cannot_be_had_is_said_so,
    hostile::a_pod_stays_within_what_it_was_given,
    hostile::a_stranger_with_a_host_path_reads_no_token,
    hostile::a_link_that_comes_and_goes_leads_nowhere,
    hostile::a_private_image_is_not_for_the_neighbours,
    hostile::no_number_is_too_large_for_a_node,
    streams::logs_follow,
    streams::exec_has_stdin_a_terminal_and_an_exit_code,
    streams::attach_and_copy,
    streams::a_debugger_joins_a_pod,
    streams::get_watches,
    output::every_form_of_output,
    output::explain_api_resources_and_events,
    output::apply_twice_label_and_annotate,
    clients::programs_in_python,
    clients::charts_of_helm,
    customs::a_kind_of_ones_own,
    rules::a_quota_is_counted_and_kept,
    rules::a_policy_refuses_what_it_is_bound_to,
    rules::a_priority_level_takes_its_requests,
    deployments::scale_image_rollout_and_undo,
    deployments::run_and_expose,
    workloads::stateful_sets_are_ordered,
    storage::a_stateful_set_keeps_its_data,
    storage::an_image_is_a_volume,
    storage::a_volume_for_one_pod_is_not_shared,
    storage::a_pod_is_in_the_group_of_its_volume,
    devices::a_device_plugin_gives_each_device_to_one_pod,
    devices::a_device_goes_from_one_pod_to_the_next,
    devices::a_class_serves_an_extended_resource,
    node_features::dra_device_health_reaches_the_pod_status,
    node_features::optional_kubelet_features_work_together,
    devices::a_volume_is_attached_for_as_long_as_it_is_used,
    pod_certificates::a_pod_reads_its_trust_bundle_and_certificate,
    csi_migration::in_tree_volumes_use_their_csi_driver,
    volumes::staging_errors_do_not_block_deletion,
    volumes::selinux_labels_reach_the_driver_or_the_runtime,
    volumes::selinux_mounts_outlive_a_change_of_version,
    emulation::workloads_keep_the_mode_of_an_empty_dir,
    emulation::static_pods_keep_gated_fields,
    emulation::a_kubelet_changes_its_version_and_restarts_nothing,
    workloads::an_autoscaler_follows_the_load,
    workloads::daemon_sets_cover_the_nodes,
    workloads::jobs_complete_and_cron_jobs_start_them,
    workloads::pods_left_behind_by_their_job_can_go,
    workloads::owners_take_their_dependents_along,
    nodes::nodes_report_what_they_are,
    nodes::containers_and_probes_are_counted,
    nodes::an_ordinary_pod_runs_and_shippers_find_its_log,
    nodes::a_pod_has_its_own_users_or_does_not_run,
    nodes::a_kubelet_asks_for_its_serving_certificate,
    nodes::a_decision_is_recorded_and_replayed,
    nodes::top_tells_what_is_used,
    nodes::cordon_drain_and_uncordon,
    pressure::a_node_that_runs_out_ends_pods,
    pressure::a_container_beyond_its_memory_is_killed,
    pressure::a_guaranteed_container_has_a_processor_to_itself,
    outside::images_are_pulled_in_turn_or_so_many_at_once,
    outside::dns_asks_a_stub_domains_server_and_walks_search_paths,
    accounts::a_secret_is_given_its_accounts_token_and_goes_with_it,
    accounts::a_certificate_is_asked_for_approved_and_used,
    accounts::kubelets_are_approved_by_themselves,
    accounts::metrics_are_read_with_a_token,
    accounts::a_kubelet_reads_what_its_pods_need,
    accounts::cluster_info_is_signed_with_bootstrap_tokens,
    bad_input::refusals_have_upstreams_words,
    bad_input::the_api_server_answers_with_upstreams_status,
    bad_input::access_is_denied_in_upstreams_words,
    survival::a_deployment_serves_while_daemons_are_killed,
    survival::containers_outlive_their_kubelet,
    survival::containers_outlive_their_runtime,
    survival::a_status_written_over_is_put_right,
    survival::daemons_stop_when_asked_and_hand_over_their_leases,
    down::a_second_up_finds_the_cluster,
    down::a_daemon_that_cannot_start_is_named,
    down::a_stopped_cluster_keeps_its_addresses,
    down::nothing_is_left_behind_and_nothing_is_lost,
];

/// A Deployment of the test server, with probes so quick that a rollout takes no time.
fn web(name: &str, replicas: u32) -> String {
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}
spec:
  replicas: {replicas}
  selector:
    matchLabels:
      app: {name}
  template:
    metadata:
      labels:
        app: {name}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: web
        image: coxswain/web:v1
        ports:
        - containerPort: 8080
        readinessProbe:
          periodSeconds: 1
          httpGet:
            path: /healthz
            port: 8080
"
    )
}

/// A pod that sleeps, to run commands in.
fn client(name: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata:
  name: {name}
  labels:
    app: {name}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: shell
    image: busybox:1.36
    command: [sleep, infinity]
"
    )
}
