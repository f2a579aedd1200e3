//! `migrate check`.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use migration_check::{Finding, Severity};
use serde_json::json;

use super::output::Output;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Migrate {
    /// List what would break or be lost by switching to Coxswain's images. Changes nothing; fails if there are blockers
    Check {
        /// Kubeconfig file used to connect to the API server
        #[arg(long, default_value = "/etc/kubernetes/admin.conf")]
        kubeconfig: PathBuf,
        /// Directory with this control-plane node's static pod manifests
        #[arg(long, value_name = "DIR", default_value = "/etc/kubernetes/manifests")]
        manifests: PathBuf,
        #[command(flatten)]
        output: Output,
    },
}

impl Migrate {
    pub fn run(self) -> anyhow::Result<()> {
        let Self::Check { kubeconfig, manifests, output } = self;
        let own = std::env::current_exe()?;
        let programs = own.parent().context("cannot find the directory of the kubeadm binary")?;
        let findings = migration_check::check(&kubeconfig, &manifests, programs)?;
        let blockers = findings.iter().filter(|finding| finding.severity == Severity::Blocker).count();
        output.print(&[json!({"findings": findings})], || {
            let summary = format!("Blockers: {blockers}, warnings: {}\n", findings.len() - blockers);
            findings.iter().map(format_finding).chain([summary]).collect()
        });
        ensure!(blockers == 0, "the cluster is not ready to switch: fix the blockers, and run the check again");
        Ok(())
    }
}

fn format_finding(Finding { severity, subject, problem, fix, .. }: &Finding) -> String {
    format!("[{severity:?}] {subject}: {problem}\n    fix: {fix}\n")
}
