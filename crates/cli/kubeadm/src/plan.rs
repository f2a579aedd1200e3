//! The steps of each command, grouped in phases with upstream's names. Pure, except for [`Plan::run`].

use std::path::{Path, PathBuf};

use anyhow::Context;
use client::kubeconfig::Kubeconfig;

use crate::backup::revoked::{self, Change};
use crate::cluster_state::ClusterState;
use crate::config::{Host, Timeouts};
use crate::daemons;
use crate::paths::{self, CURRENT};
use crate::release::Release;
use crate::shared_keys::Files;
use crate::step::Step;
use crate::token::ValidatedToken;

/// A list of phases, with subphases named `phase/part`. A phase without steps on this host is still a valid name.
#[derive(Default)]
pub struct Plan(Vec<(&'static str, Vec<Step>)>);

fn is_phase_within(phase: &str, named: &str) -> bool {
    phase.strip_prefix(named).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Plan {
    pub fn then(mut self, phase: &'static str, steps: impl IntoIterator<Item = Step>) -> Self {
        self.0.push((phase, Vec::from_iter(steps)));
        self
    }

    /// Adds a step to the end of a phase that the plan has.
    pub fn add_to(mut self, phase: &str, step: Option<Step>) -> Self {
        self.0.iter_mut().rfind(|(name, _)| *name == phase).expect("the plan has the phase").1.extend(step);
        self
    }

    fn check_phase_exists(&self, named: &str) -> anyhow::Result<()> {
        let mut known: Vec<&str> = self.0.iter().map(|(phase, _)| *phase).collect();
        known.dedup();
        anyhow::ensure!(
            known.iter().any(|phase| is_phase_within(phase, named)),
            "unknown phase {named}; valid phases are {}",
            known.join(", ")
        );
        Ok(())
    }

    pub fn without(mut self, phases: &[String]) -> anyhow::Result<Self> {
        phases.iter().filter(|named| !named.is_empty()).try_for_each(|named| self.check_phase_exists(named))?;
        self.0.retain(|(phase, _)| !phases.iter().any(|skipped| is_phase_within(phase, skipped)));
        Ok(self)
    }

    /// Keeps only the named phase. Its subphases are left out if it has steps of its own, unless it is named as
    /// `NAME/all`. If it starts a unit, the `install` phase is kept too.
    pub fn only_phase(mut self, named: &str) -> anyhow::Result<Self> {
        let is_exact = self.0.iter().any(|(phase, _)| *phase == named);
        let named = named.trim_end_matches("/all");
        self.check_phase_exists(named)?;
        let is_selected = |phase: &str| if is_exact { phase == named } else { is_phase_within(phase, named) };
        let mut steps = self.0.iter().filter(|(phase, _)| is_selected(phase)).flat_map(|(_, steps)| steps);
        let starts = steps.any(|step| matches!(step, Step::Start(_)));
        self.0.retain(|(phase, _)| is_selected(phase) || (starts && *phase == "install"));
        Ok(self)
    }

    /// The release that the plan makes the current one.
    pub fn release(&self) -> Option<&str> {
        self.0.iter().flat_map(|(_, steps)| steps).find_map(|step| match step {
            Step::Link(CURRENT, name) => Some(name.as_str()),
            _ => None,
        })
    }

    pub fn run(&self, host: &Host, dry_run: bool) -> anyhow::Result<()> {
        self.run_with_timeouts(&Timeouts::default(), host, dry_run)
    }

    pub fn run_with_timeouts(&self, timeouts: &Timeouts, host: &Host, dry_run: bool) -> anyhow::Result<()> {
        for (phase, step) in self.0.iter().flat_map(|(phase, steps)| steps.iter().map(move |step| (phase, step))) {
            println!("[{}] {}{step}", phase.split('/').next().unwrap_or(phase), if dry_run { "would " } else { "" });
            if !dry_run {
                step.run(host, timeouts).with_context(|| format!("error execution phase {phase}"))?;
            }
        }
        Ok(())
    }

    /// Adds the steps only if this host runs a member of the store.
    fn add_store_steps(self, phase: &'static str, host: &Host, steps: impl IntoIterator<Item = Step>) -> Self {
        self.then(phase, steps.into_iter().filter(|_| host.has_store()))
    }

    fn install(self, release: Release) -> Self {
        let link = Step::Link(CURRENT, release.name.clone());
        self.then("install", [Step::Install(release), link])
    }

    fn start_api_server(self, phase: &'static str, host: &Host) -> Self {
        let units = daemons::names(host)
            .into_iter()
            .filter(|name| matches!(*name, "kube-store" | "kube-apiserver" | daemons::VIRTUAL_IP));
        self.then(phase, [Step::Start(units.collect())]).then("wait-control-plane", [Step::AwaitApi])
    }

    /// Adds a step that uploads to the API. The store must be serving by then, whatever phases were skipped, so this
    /// also forbids it to bootstrap a new cluster.
    fn add_upload_step(self, phase: &'static str, host: &Host, step: Step) -> Self {
        self.then(phase, [step]).add_store_steps(phase, host, [Step::ForbidBootstrap])
    }

    /// Prepares the host for another CNI plugin, and loads the images of built-in pods. Failures are warnings.
    fn pod_network(self, phase: &'static str, host: &Host) -> Self {
        let (cluster, has_other_cni) = (&host.cluster, host.cluster.podnet.is_off());
        let has_ipv4 = cluster.networking.pod_subnet.families().contains(&false);
        let steps = [
            (has_other_cni && has_ipv4).then_some(Step::EnableForwarding),
            cluster.cni_bin_dir.clone().filter(|_| has_other_cni).map(Step::UseCniDir),
            (host.is_control_plane && cluster.dns.has_pods()).then_some(Step::LoadDnsImage),
            cluster.has_monitoring().then_some(Step::LoadMonitoringImage),
        ];
        self.then(phase, steps.into_iter().flatten().map(Step::best_effort))
    }

    /// Failures are warnings, because the kubelet can still pull the images.
    fn import_images(self, phase: &'static str) -> Self {
        self.then(phase, [Step::ImportImages, Step::EnsureSandboxImage].map(Step::best_effort))
    }

    fn start_node(self, host: &Host) -> Self {
        // The registry settings come first, so that they apply to the node's first pull.
        self.then("kubelet-start/registries", [Step::ApplyRegistries])
            .import_images("kubelet-start/images")
            .pod_network("kubelet-start", host)
            .then("kubelet-start", [Step::Start(daemons::names(host))])
            .then("kubelet-start/wait", [Step::AwaitNode])
    }

    pub fn init(
        self,
        host: &Host,
        release: Release,
        tokens: Vec<ValidatedToken>,
        certificate_key: Option<String>,
    ) -> Self {
        self.then("preflight", (!host.has_store()).then_some(Step::CheckExternalEtcd))
            .then("preflight", host.virtual_ip().map(|_| Step::CheckVirtualIp))
            .then("certs", [Step::CreateCas])
            .then("kubeconfig", [Step::Certificates(None)])
            .install(release)
            .add_store_steps("etcd/local", host, [Step::BootstrapStore])
            .then("control-plane", [Step::CreateEncryptionKey])
            .start_api_server("control-plane", host)
            .add_upload_step("upload-config", host, Step::InitCluster(false))
            .then("upload-certs", certificate_key.map(Step::UploadCerts))
            .then("bootstrap-token", tokens.into_iter().map(Step::CreateToken))
            .then("addon", [Step::Addons(true)])
            .start_node(host)
            .then("mark-control-plane", [Step::MarkNode])
            .then("scheduled-backups", [Step::ScheduleBackups, Step::FirstBackup.best_effort()])
            .then("kubelet-finalize", [])
            .then("show-join-command", [])
    }

    pub fn join(self, host: &Host, release: Release, shared: ClusterState, token: Kubeconfig) -> Self {
        let of_others = ["control-plane-prepare", "etcd-join", "wait-control-plane", "control-plane-join"];
        of_others
            .into_iter()
            .fold(self, |plan, phase| plan.then(phase, []))
            .then("kubelet-start", [Step::TrustCa(shared), Step::Certificates(Some(Box::new(token)))])
            .install(release)
            .start_node(host)
    }

    pub fn join_control_plane(self, host: &Host, release: Release, shared: ClusterState, secrets: Files) -> Self {
        self.then("control-plane-prepare/download-certs", [Step::WriteSharedKeys(secrets)])
            .then("control-plane-prepare/certs", [Step::TrustCa(shared), Step::Certificates(None)])
            .then("control-plane-prepare/kubeconfig", [])
            .install(release)
            .add_store_steps("etcd-join", host, [Step::AddMember, Step::Start(vec!["kube-store"]), Step::PromoteMember])
            .start_api_server("control-plane-prepare/control-plane", host)
            .add_upload_step("control-plane-join/announce", host, Step::RegisterApiServer)
            .start_node(host)
            .then("control-plane-join/mark-control-plane", [Step::RegisterApiServer, Step::MarkNode])
            .then("control-plane-join/scheduled-backups", [Step::ScheduleBackups])
    }

    pub fn restore(self, host: &Host, release: Release, secrets: Files, backup: &Path, revoked: Vec<Change>) -> Self {
        // Revocations are written before the API server starts, so that it never accepts revoked credentials.
        let start_store = (host.has_store() && !revoked.is_empty()).then(|| Step::Start(vec!["kube-store"]));
        let revoke = start_store.into_iter().chain((!revoked.is_empty()).then_some(Step::Revoke(revoked)));
        self.then("certs", [Step::BeginRestore(backup.to_owned()), Step::RestoreFiles(backup.to_owned())])
            .then("certs", [Step::WriteSharedKeys(secrets), Step::Certificates(None)])
            .add_store_steps("etcd", host, [Step::CheckOldCluster(backup.to_owned())])
            .install(release)
            .add_store_steps("etcd", host, [Step::RestoreStore(backup.to_owned()), Step::BootstrapStore])
            .then(revoked::PHASE, revoke)
            .start_api_server("control-plane", host)
            .add_store_steps("upload-config/fence", host, [Step::FenceOldCluster])
            .add_upload_step("upload-config", host, Step::InitCluster(true))
            .then("upload-config", [Step::DeleteLeaderLeases.best_effort()])
            .then("addon", [Step::Addons(false)])
            .then("kubelet-start/static-pods", [Step::RestoreManifests(backup.to_owned())])
            .start_node(host)
            .then("mark-control-plane", [Step::MarkNode])
            .then("cleanup", [Step::ScheduleBackups, Step::Remove(vec![paths::RESTORE_MARKER])])
    }

    /// Plans the part of an upgrade that does not affect running daemons.
    pub fn prepare_upgrade(host: &Host, release: Option<Release>, snapshot: PathBuf) -> Self {
        Self::default()
            .then("preflight", host.is_control_plane.then_some(Step::AwaitApi))
            .add_store_steps("preflight", host, [Step::CheckMembers])
            .then("backup", host.is_control_plane.then_some(Step::Backup(snapshot)))
            .then("install", release.map(Step::Install))
            .import_images("install")
    }

    /// Switches to an installed release. Each unit of `restarts` is restarted once the previous one is serving.
    pub fn switch_release(host: &Host, to: &str, restarts: &[&'static str], issues_certificates: bool) -> Self {
        // kube-certs starts even if it cannot issue the certificates that a new configuration needs.
        let issued = (host.is_control_plane && issues_certificates).then_some(Step::Certificates(None));
        let plan =
            Self::default().then("switch", [Step::Link(CURRENT, to.to_owned()), Step::UpdateFirewall.best_effort()]);
        let (wanted, mut off) = (daemons::names(host), daemons::all());
        off.retain(|name| !wanted.contains(name));
        let plan = plan.then("switch", (!off.is_empty()).then_some(Step::Disable(off))).pod_network("switch", host);
        plan.restart(restarts).then("restart", [Step::Start(wanted), Step::AwaitNode]).then("restart", issued)
    }

    pub fn restart(self, units: &[&'static str]) -> Self {
        let steps =
            |unit: &&'static str| [Some(Step::Restart(unit)), (*unit == "kube-apiserver").then_some(Step::AwaitApi)];
        self.then("restart", units.iter().flat_map(steps).flatten())
    }

    /// Removes the pod network if `new` disables it: its CNI configuration would take precedence over most others.
    /// Also removes the load balancer pool's addresses and the WireGuard routes, if `new` no longer has them.
    pub fn remove_old_networking(old: &Host, new: &Host) -> Self {
        let is_retired = new.cluster.podnet.is_off() && !old.cluster.podnet.is_off();
        Self::remove_wireguard_routes(old, new)
            .then("switch", is_retired.then_some(Step::CleanUpAfter("kube-podnet")))
            .then("switch", Self::withdraw_pool(old).filter(|_| !new.cluster.has_address_pool()))
    }

    /// The kube-podnet of `new` may be from a release that cannot remove the WireGuard routes.
    pub fn remove_wireguard_routes(old: &Host, new: &Host) -> Self {
        let is_stopped = old.cluster.podnet.is_encrypted() && !new.cluster.podnet.is_encrypted();
        Self::default().then("switch", is_stopped.then(|| Step::RemoveWireguard.best_effort()))
    }

    /// Announced addresses stay on a host when its daemon stops, so that a restart does not interrupt Services.
    fn withdraw_pool(host: &Host) -> Option<Step> {
        let flags = host.cluster.address_pool().map(|arg| format!("--{}={}", arg.name, arg.value)).collect();
        host.cluster.has_address_pool().then(|| Step::WithdrawPool(flags).best_effort())
    }

    pub fn revert_config(host: &Host, release: &str) -> Self {
        Self::default().then("upload-config", host.is_control_plane.then(|| Step::RevertConfig(release.to_owned())))
    }

    pub fn after_upgrade(host: &Host, uploads: bool) -> Self {
        Self::default()
            .then("upload-config", (host.is_control_plane && uploads).then_some(Step::UploadConfig))
            .then("upload-config", host.is_control_plane.then_some(Step::UpgradeConfigFormat))
            .then("addon", host.is_control_plane.then_some(Step::Addons(false)))
            .then("cleanup", [Step::Prune])
    }

    /// Plans a reset. A member that could not be removed from the store keeps its data, because the others may need its
    /// vote.
    pub fn reset(host: &Host, is_last: bool, store: Option<PathBuf>, keys: Option<PathBuf>) -> Self {
        let leave = (host.is_control_plane && !is_last).then(|| Step::RemoveNode(host.name().to_owned()));
        // Backups are kept, because a restore begins with a reset.
        let [data @ .., releases] = crate::cleanup::DELETED_DIRS;
        let remove =
            [Step::Remove(data.into()), Step::RemoveConfiguration, Step::Remove(vec![paths::LOGIND_DROP_IN, releases])];
        Self::default()
            .then("preflight", [])
            .then("stop", [Step::Disable(fleet::UNITS.into()).best_effort()])
            .then("stop", [Step::Stop(daemons::all().into_iter().filter(|unit| *unit != "kube-store").collect())])
            .then("remove-etcd-member", leave)
            .then("cleanup-node", [Step::StopBackups.best_effort(), Step::Disable(daemons::all())])
            // Verifying the backup may need a KMS plugin that runs as a pod.
            .then("cleanup-node/save-store", store.map(Step::SaveStore))
            .then("cleanup-node", [Step::RemovePods.best_effort()].into_iter().chain(keys.map(Step::SaveKeys)))
            .then("cleanup-node/move-backups", host.is_control_plane.then(|| Step::MoveBackups.best_effort()))
            .then("cleanup-node", [Step::CloseFirewall.best_effort(), Step::RemoveRules.best_effort()])
            .then("cleanup-node", Self::withdraw_pool(host).into_iter().chain([Step::UndoCniSetup.best_effort()]))
            .then("cleanup-node", [Step::RemoveRegistries.best_effort()])
            .then("cleanup-node", remove)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::host;

    fn phases(plan: &Plan) -> String {
        let mut all: Vec<&str> =
            plan.0.iter().filter(|(_, steps)| !steps.is_empty()).map(|(phase, _)| *phase).collect();
        all.dedup();
        all.join(" ")
    }

    fn init(host: &Host) -> Plan {
        let asked =
            crate::config::BootstrapToken { token: Some("abcdef.sesamesesamesesa".into()), ..Default::default() };
        let grant = ValidatedToken::new(&asked, jiff::Timestamp::UNIX_EPOCH).expect("valid");
        Plan::default().init(
            host,
            Release::new(host, "/x".into(), "1", Default::default()).expect("a release"),
            vec![grant],
            Some("sesame".into()),
        )
    }

    #[test]
    fn phases_are_skipped_by_name_and_no_step_prints_a_secret() {
        let plan = init(&host(true));
        assert!(plan.0.iter().flat_map(|(_, steps)| steps).all(|step| !step.to_string().contains("sesame")));
        let plan = plan
            .without(&["addon", "upload-certs", "kubelet-start", "kubelet-finalize"].map(String::from))
            .expect("phases");
        assert_eq!(
            phases(&plan),
            "certs kubeconfig install etcd/local control-plane wait-control-plane upload-config bootstrap-token mark-control-plane scheduled-backups"
        );
        assert!(plan.without(&["cert".into()]).is_err());
    }

    #[test]
    fn a_single_phase_has_what_it_needs() {
        for (named, expected) in [
            ("etcd", "etcd/local"),
            ("control-plane/all", "install control-plane"),
            ("kubelet-start", "install kubelet-start"),
        ] {
            let plan = init(&host(true)).only_phase(named).expect("a phase");
            assert_eq!((&*phases(&plan), plan.release().is_some()), (expected, expected.contains("install")));
        }
    }

    #[test]
    fn only_one_of_several_control_planes_leaves_the_store() {
        let reset = |is_control_plane, is_last| phases(&Plan::reset(&host(is_control_plane), is_last, None, None));
        let cleanup = "cleanup-node cleanup-node/move-backups cleanup-node";
        assert_eq!(reset(true, false), format!("stop remove-etcd-member {cleanup}"));
        assert_eq!(reset(true, true), format!("stop {cleanup}"));
        assert_eq!(reset(false, false), "stop cleanup-node");
    }

    #[test]
    fn the_store_is_saved_and_backups_are_moved_before_anything_is_deleted() {
        let plan = Plan::reset(&host(true), true, Some("saved.tar".into()), None).only_phase("cleanup-node/all");
        let steps = Vec::from_iter(plan.expect("a phase").0.into_iter().flat_map(|(_, steps)| steps));
        let order = ["back up the store", "move the cluster's backups", "--open-firewall", paths::STORE]
            .map(|words| steps.iter().position(|step| step.to_string().contains(words)).expect(words));
        assert!(order.is_sorted(), "{order:?}");
    }
}
