//! kubeadm and the package, on hosts of which each has its own files, network, containerd and systemd. The cases are one
//! story: each begins where the one before has ended, and the first that fails ends it.

mod addresses;
mod backups;
mod cloud;
mod debian_11;
mod debian_13;
mod disaster;
mod doctor;
mod emulator;
mod families;
mod firewall;
mod fleet;
mod founding;
mod habits;
mod installer;
mod inventory;
mod kernel;
mod kubespray;
mod lease_store;
mod limited_volume;
mod living;
mod load;
mod machine;
mod machines;
mod memory_qos;
mod namespace_restore;
mod numa;
mod offline_images;
mod orphans;
mod production;
mod registries;
mod removal;
mod rollback;
mod sa_rotation;
mod secrecy;
mod selinux;
mod shutdown;
mod trouble;
mod unattended;
mod versions;
mod virtual_ip;
mod walk;
mod wireguard;

use std::process::ExitCode;
use std::time::Instant;

use disaster::{backup, later, leases, quorum, quota, reset, restore};
pub use machines::Hosts;

pub type Case = (&'static str, fn(&Hosts) -> anyhow::Result<()>);

macro_rules! cases {
    ($($module:ident :: $name:ident),* $(,)?) => { &[$((stringify!($name), $module::$name)),*] };
}

/// The prefixes `two_hosts`, `three_hosts`, `recovery` and `lease_store` each select a story that can run alone.
pub const ALL: &[Case] = cases![
    founding::two_hosts_become_a_cluster,
    founding::two_hosts_get_over_the_end_of_any_daemon,
    founding::two_hosts_are_told_what_is_wrong,
    doctor::two_hosts_are_tested_with_pods_that_leave_nothing,
    secrecy::two_hosts_keep_no_copy_of_a_secret,
    wireguard::two_hosts_block_unencrypted_pod_traffic_during_boot,
    backups::two_hosts_take_scheduled_backups,
    namespace_restore::two_hosts_restore_a_deleted_namespace,
    sa_rotation::two_hosts_rotate_the_service_account_key,
    removal::two_hosts_revoke_a_user,
    removal::two_hosts_revoke_a_removed_worker,
    founding::more_control_planes_join,
    secrecy::no_secret_is_in_journals_metrics_or_events,
    living::the_watchdog_replaces_a_daemon_that_is_frozen,
    living::the_leader_loses_power_and_joins_again_empty,
    living::a_release_that_does_not_start_is_rolled_back,
    living::all_are_restarted_under_load,
    living::all_are_upgraded_under_load,
    living::certificates_outlive_themselves,
    living::a_certificate_that_cannot_be_renewed_is_an_event,
    living::hosts_that_were_off_for_too_long_come_back,
    living::all_are_rolled_back_under_load,
    living::the_authority_is_replaced_under_load,
    living::a_backup_brings_the_cluster_back,
    orphans::two_hosts_remove_an_orphan_only_with_proof,
    production::two_hosts_enable_monitoring_behind_a_webhook,
    production::two_hosts_are_restored_behind_a_webhook,
    founding::two_hosts_are_reset,
    living::the_last_release_is_upgraded_and_back,
    rollback::rollback_checks_its_preconditions,
    versions::versions_of_an_upgraded_cluster_change_only_on_request,
    versions::fields_of_1_37_cause_no_rollout_in_an_upgrade,
    versions::versions_of_a_fleet_change_from_one_place,
    trouble::three_hosts_have_metrics_while_one_has_none,
    trouble::three_hosts_believe_no_other_proxy_and_no_right_that_has_ended,
    trouble::three_hosts_are_told_of_keys_modes_and_rules,
    trouble::three_hosts_roll_back_daemons_that_only_run,
    trouble::three_hosts_let_a_daemon_rest_that_ends_again_and_again,
    trouble::three_hosts_remember_an_upgrade_that_was_interrupted,
    trouble::three_hosts_take_back_their_own_configuration_only,
    trouble::three_hosts_take_a_control_plane_at_its_second_address,
    trouble::three_hosts_keep_the_control_plane_that_has_taken_a_name,
    trouble::three_hosts_are_reset_and_restored,
    trouble::three_hosts_tell_a_control_plane_from_before_a_restore,
    trouble::three_hosts_are_restored_after_a_workers_certificates_have_expired,
    trouble::three_hosts_take_back_a_worker_that_expired_in_a_rotation,
    backups::recovery_is_turned_on_by_an_upgrade,
    backups::recovery_prunes_nothing_after_a_bad_backup,
    backups::recovery_overwrites_no_data,
    backups::recovery_restores_from_s3,
    backups::recovery_is_scheduled_on_a_control_plane_that_joins,
    sa_rotation::recovery_rotates_the_service_account_key_under_load,
    lease_store::lease_store_blocks_a_rollback_until_the_leases_are_back,
    lease_store::lease_store_is_backed_up_and_restored,
    quorum::disaster_quorum_is_forced_and_fences_the_others,
    quorum::disaster_quorum_is_regained_by_joining_again,
    quota::disaster_quota_is_freed_or_raised,
    backup::disaster_right_after_init_finds_a_backup,
    leases::disaster_leases_get_an_empty_store,
    restore::disaster_restore_moves_to_another_name_and_subnet,
    reset::disaster_reset_and_restore_spare_a_running_cluster,
    reset::disaster_reset_and_restore_fence_the_nodes_that_were_off,
    reset::disaster_reset_of_each_node_in_turn_keeps_all_backups,
    reset::disaster_reset_keeps_a_store_that_it_cannot_back_up,
    later::disaster_later_revocations_and_own_files_survive_a_restore,
    later::disaster_later_a_partitioned_node_is_fenced,
    later::disaster_later_reset_refuses_to_strand_a_volume,
    doctor::doctor_skips_what_a_policy_forbids,
    doctor::doctor_finds_a_webhook_that_hangs,
    doctor::doctor_finds_a_firewall_between_pods_and_their_host,
    doctor::doctor_finds_a_cni_plugin_that_starts_no_pod,
    doctor::doctor_finds_pods_that_share_an_ip,
    doctor::doctor_finds_a_node_that_evicts_every_pod,
    doctor::doctor_says_quorum_when_the_store_is_down,
    doctor::doctor_finds_a_lost_worker_and_its_volume,
    families::two_families_with_ipv4_first,
    families::two_families_with_ipv6_first,
    families::hosts_without_ipv4_form_a_cluster,
    cloud::cloud_source_checks_pass_by_default,
    cloud::cloud_controllers_may_set_other_addresses,
    cloud::cloud_addresses_of_others_get_no_certificate,
    cloud::cloud_defaults_spare_an_existing_cluster,
    firewall::firewall_of_ufw_is_opened_and_closed,
    firewall::firewall_of_firewalld_is_opened_and_closed,
    registries::registries_reach_hosts_before_their_first_pull,
    registries::registries_rotate_a_credential_from_one_place,
    registries::registries_show_credentials_only_to_nodes_and_their_own_host,
    registries::registries_keep_their_settings_until_they_are_removed,
    registries::registries_are_removed_by_reset,
    registries::registries_work_with_newer_containerds,
    habits::habits_found_a_cluster_on_an_external_etcd,
    habits::habits_switch_addons_and_restore,
    habits::built_ins_yield_to_add_ons_across_upgrades,
    kubespray::kubespray_settings_create_upgrade_and_reset_a_cluster,
    kernel::installer_preflight_names_missing_kernel_features,
    fleet::fleet_starts_with_a_manual_upgrade_from_the_old_release,
    fleet::fleet_hosts_opt_in_and_the_plan_names_the_others,
    fleet::fleet_is_upgraded_and_rolled_back_without_a_pod_restart,
    fleet::fleet_survives_hosts_that_lose_power_midway,
    fleet::fleet_refuses_a_corrupt_tarball,
    fleet::fleet_takes_an_order_after_a_ca_rotation,
    fleet::fleet_is_reconfigured_after_a_drain_that_respects_budgets,
    fleet::fleet_refuses_forged_and_replayed_orders,
    fleet::fleet_stops_at_a_kubelet_that_cannot_start,
    fleet::fleet_is_left_by_a_reset_and_joined_with_the_pin,
    unattended::unattended_hosts_boot_at_once_with_cloud_init,
    unattended::unattended_ansible_changes_nothing_the_second_time,
    unattended::unattended_revocation_ends_connections_to_every_api_server,
    unattended::unattended_orders_carry_files_and_restart_only_affected_daemons,
    unattended::unattended_reboot_of_all_hosts_drops_no_request,
    installer::installer_names_missing_prerequisites,
    installer::installer_makes_two_nodes_offline,
    installer::installer_upgrades_when_it_is_run_again,
    installer::installer_upgrades_and_uninstalls_a_node,
    offline_images::installer_images_outlast_disk_pressure,
    virtual_ip::virtual_ip_survives_a_power_cut,
    virtual_ip::virtual_ip_outlives_the_api,
    virtual_ip::virtual_ip_leaves_a_partitioned_holder,
    virtual_ip::virtual_ip_follows_the_ingress_controller,
    virtual_ip::virtual_ip_follows_the_api_server_and_the_configuration,
    virtual_ip::virtual_ip_outlives_the_api_over_ipv6,
    addresses::addresses_of_a_single_node_change_by_one_command,
    addresses::addresses_of_a_worker_are_followed,
    addresses::addresses_that_are_pinned_or_unrecorded_are_reported,
    addresses::addresses_of_other_nodes_get_no_certificate,
    addresses::addresses_of_several_control_planes_change_by_joining_again,
    shutdown::logind_delays_a_shutdown_until_pods_have_stopped,
    shutdown::logind_with_a_capped_delay_leaves_time_for_critical_pods,
    shutdown::slices_are_managed_over_dbus,
    debian_11::installer_hosts_may_have_old_systemd_and_cni_plugins,
    debian_13::installer_serves_a_deployment_on_debian_13,
];

pub const MACHINE: &[Case] = cases![
    machine::a_local_cluster_runs_beside_docker_and_resolved,
    machine::debian_becomes_a_cluster_by_one_command,
    machine::pods_live_on_its_kernel,
    numa::pods_are_aligned_to_numa_nodes_and_use_swap,
    memory_qos::memory_qos_follows_the_configuration_with_cgroupfs,
    machine::volumes_are_mounted_by_nfs,
    machine::a_worker_joins_and_the_machine_loses_power,
    machine::systemd_keeps_the_cgroups_of_a_hardened_cluster,
    memory_qos::memory_qos_follows_the_configuration_with_systemd,
    wireguard::wireguard_is_needed_to_hide_pod_payloads,
    wireguard::wireguard_leaves_no_pod_payload_in_a_capture,
    wireguard::wireguard_serves_node_ports_to_control_plane_hosts,
    wireguard::wireguard_keeps_network_policy,
    wireguard::wireguard_blocks_the_traffic_that_it_cannot_encrypt,
    wireguard::wireguard_is_removed_by_a_rollback_and_a_reset,
    limited_volume::limited_volumes_grow_online_and_survive_a_power_cut,
    selinux::selinux_is_enforced_while_the_installer_serves_a_deployment,
];

pub fn main(cases: &[Case]) -> ExitCode {
    let filters: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with("--")).collect();
    // The prefix of a story does not select the cases of other stories that have it in the middle of their names.
    let selects = |filter: &String, name: &str| {
        let is_prefix = cases.iter().any(|(other, _)| other.starts_with(filter));
        if is_prefix { name.starts_with(filter) } else { name.contains(filter) }
    };
    let chosen = cases.iter().filter(|(name, _)| filters.is_empty() || filters.iter().any(|one| selects(one, name)));
    let hosts = match Hosts::new() {
        Ok(hosts) => hosts,
        Err(error) => {
            println!("there are no hosts: {error:#}");
            return ExitCode::FAILURE;
        }
    };
    let mut passed = 0;
    for (name, run) in chosen {
        let begun = Instant::now();
        if let Err(error) = run(&hosts) {
            println!("test hosts::{name} ... FAILED\n{error:#}");
            println!("the hosts' journals are in {}", hosts.keep_journals().display());
            println!("\ntest result: FAILED. {passed} passed; 1 failed; 0 ignored");
            // Keeps the hosts for inspection with `tests/hosts/host DIR run`, until that file is deleted.
            while std::env::var_os("COXSWAIN_HOLD").is_some_and(|file| std::path::Path::new(&file).exists()) {
                std::thread::park_timeout(std::time::Duration::from_secs(1));
            }
            return ExitCode::FAILURE;
        }
        println!("test hosts::{name} ... ok ({:.1} s)", begun.elapsed().as_secs_f64());
        passed += 1;
    }
    println!("\ntest result: ok. {passed} passed; 0 failed; 0 ignored");
    ExitCode::SUCCESS
}
