//! What each command does, as steps in phases with upstream's names. Pure, but for [`Plan::run`].

use std::path::{Path, PathBuf};

use anyhow::Context;
use client::kubeconfig::Kubeconfig;
use jiff::SignedDuration;

use crate::config::Host;
use crate::daemons;
use crate::paths::{self, CURRENT, PREVIOUS};
use crate::release::Release;
use crate::sealed::Files;
use crate::shared::Shared;
use crate::step::Step;
use crate::token::Token;

/// Steps with the names of their phases.
#[derive(Default)]
pub struct Plan(Vec<(&'static str, Step)>);

impl Plan {
    pub fn then(mut self, phase: &'static str, steps: impl IntoIterator<Item = Step>) -> Self {
        self.0.extend(steps.into_iter().map(|step| (phase, step)));
        self
    }

    pub fn without(mut self, phases: &[String]) -> anyhow::Result<Self> {
        let mut known: Vec<&str> = self.0.iter().map(|(phase, _)| *phase).collect();
        known.dedup();
        if let Some(unknown) = phases.iter().find(|phase| !known.contains(&phase.as_str())) {
            anyhow::bail!("there is no phase {unknown}, only {}", known.join(", "));
        }
        self.0.retain(|(phase, _)| !phases.iter().any(|skipped| skipped == phase));
        Ok(self)
    }

    pub fn run(&self, host: &Host, dry_run: bool) -> anyhow::Result<()> {
        for (phase, step) in &self.0 {
            println!("[{phase}] {}{step}", if dry_run { "would " } else { "" });
            if !dry_run {
                step.run(host).with_context(|| format!("error execution phase {phase}"))?;
            }
        }
        Ok(())
    }

    fn install(self, release: Release) -> Self {
        let link = Step::Link(CURRENT, release.name.clone());
        self.then("install", [Step::Install(release), link])
    }

    fn api(self) -> Self {
        self.then(
            "control-plane",
            [Step::Start(vec!["kube-store", "kube-apiserver"]), Step::AwaitApi, Step::NeverFoundAgain],
        )
    }

    fn node(self, host: &Host) -> Self {
        let all = daemons::of(host).map(|daemon| daemon.name).collect();
        self.then("kubelet-start", [Step::Start(all), Step::AwaitNode])
            .then("mark-control-plane", host.is_control_plane.then_some(Step::MarkNode))
    }

    pub fn init(
        self,
        host: &Host,
        release: Release,
        token: (Token, SignedDuration),
        certificate_key: Option<String>,
    ) -> Self {
        self.then("certs", [Step::MakeAuthorities, Step::Certificates(None)])
            .install(release)
            .then("etcd", [Step::FoundStore])
            .api()
            .then("upload-config", [Step::FoundCluster(false)])
            .then("upload-certs", certificate_key.map(Step::UploadCerts))
            .then("bootstrap-token", [Step::Token(token.0, token.1)])
            .then("addon", [Step::Addons(true)])
            .node(host)
    }

    pub fn join(self, host: &Host, release: Release, shared: Shared, token: Kubeconfig) -> Self {
        self.then("certs", [Step::Trust(shared), Step::Certificates(Some(Box::new(token)))]).install(release).node(host)
    }

    pub fn join_control_plane(self, host: &Host, release: Release, shared: Shared, secrets: Files) -> Self {
        self.then("certs", [Step::TakeSecrets(secrets), Step::Trust(shared), Step::Certificates(None)])
            .install(release)
            .then("etcd", [Step::AddMember, Step::Start(vec!["kube-store"]), Step::PromoteMember])
            .api()
            .then("upload-config", [Step::Announce])
            .node(host)
    }

    pub fn restore(self, host: &Host, release: Release, secrets: Files, backup: &Path) -> Self {
        self.then("certs", [Step::TakeSecrets(secrets), Step::Certificates(None)])
            .install(release)
            .then("etcd", [Step::RestoreStore(backup.to_owned()), Step::FoundStore])
            .api()
            .then("upload-config", [Step::FoundCluster(true)])
            .then("addon", [Step::Addons(false)])
            .node(host)
    }

    /// What comes before anything that runs is touched.
    pub fn prepare(host: &Host, release: Option<Release>, snapshot: PathBuf) -> Self {
        Self::default()
            .then("preflight", host.is_control_plane.then_some(Step::AwaitApi))
            .then("backup", host.is_control_plane.then_some(Step::Backup(snapshot)))
            .then("install", release.map(Step::Install))
    }

    /// To a release that is installed: one daemon after the other, the next when the one before serves.
    pub fn switch(host: &Host, from: Option<String>, to: &str) -> Self {
        let mut plan = Self::default()
            .then("switch", from.map(|from| Step::Link(PREVIOUS, from)))
            .then("switch", [Step::Link(CURRENT, to.to_owned())]);
        for daemon in daemons::of(host) {
            let serves = (daemon.name == "kube-apiserver").then_some(Step::AwaitApi);
            plan = plan.then("restart", [Step::Restart(daemon.name)].into_iter().chain(serves));
        }
        plan.then("restart", [Step::AwaitNode])
    }

    pub fn upgraded(host: &Host, uploads: bool) -> Self {
        Self::default()
            .then("upload-config", (host.is_control_plane && uploads).then_some(Step::UploadConfig))
            .then("addon", host.is_control_plane.then_some(Step::Addons(false)))
            .then("cleanup", [Step::Prune])
    }

    /// A member that the others have not let go keeps its data: they may need its vote.
    pub fn reset(host: &Host, is_last: bool) -> Self {
        let attempt = |step| Step::Try(Box::new(step));
        let leave = (host.is_control_plane && !is_last).then(|| Step::RemoveNode(host.name().to_owned()));
        let mut remove = vec![paths::KUBELET, paths::STORE, paths::DECISIONS, paths::ETC, paths::RELEASES];
        remove.extend((!is_last).then_some(paths::SNAPSHOTS));
        Self::default()
            .then("stop", [Step::Pause(daemons::all().into_iter().filter(|unit| *unit != "kube-store").collect())])
            .then("remove-etcd-member", leave)
            .then("cleanup-node", [Step::Stop(daemons::all()), attempt(Step::RemovePods), attempt(Step::RemoveRules)])
            .then("cleanup-node", [Step::Remove(remove)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::host;

    fn phases(plan: &Plan) -> String {
        let mut all: Vec<&str> = plan.0.iter().map(|(phase, _)| *phase).collect();
        all.dedup();
        all.join(" ")
    }

    #[test]
    fn phases_are_skipped_by_name_and_no_step_tells_a_secret() {
        let (host, token) = (host(true), Token::generate());
        let release = Release::new(&host, "/x".into(), "1").expect("a release");
        let plan = Plan::default().init(&host, release, (token.clone(), SignedDuration::ZERO), Some("KEY".into()));
        assert!(
            plan.0
                .iter()
                .map(|(_, step)| step.to_string())
                .all(|said| !said.contains("KEY") && !said.contains(&token.text()))
        );
        let plan = plan.without(&["addon".into(), "upload-certs".into()]).expect("phases");
        assert_eq!(
            phases(&plan),
            "certs install etcd control-plane upload-config bootstrap-token kubelet-start mark-control-plane"
        );
        assert!(plan.without(&["addons".into()]).is_err());
    }

    #[test]
    fn only_one_of_several_control_planes_leaves_the_store() {
        assert_eq!(phases(&Plan::reset(&host(true), false)), "stop remove-etcd-member cleanup-node");
        assert_eq!(phases(&Plan::reset(&host(true), true)), "stop cleanup-node");
        assert_eq!(phases(&Plan::reset(&host(false), false)), "stop cleanup-node");
    }
}
