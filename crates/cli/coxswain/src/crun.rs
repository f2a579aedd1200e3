//! Chooses between crun and runc for a node. crun needs about half the CPU to start a pod.
//!
//! A new node uses crun if the host has it and a trial pod starts with it. A file in the node's directory records that.

use std::fs;
use std::time::Duration;

use anyhow::Context as _;
use cri::v1::security_profile::ProfileType;
use cri::v1::{
    ImageSpec, ImageStatusRequest, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceMode, NamespaceOption,
    PodSandboxConfig, PodSandboxMetadata, RemovePodSandboxRequest, RunPodSandboxRequest, SecurityProfile,
    StopPodSandboxRequest,
};
use host_setup::files::{self, PUBLIC_MODE};
use host_setup::system::{self, RUNTIME};

use crate::cluster::Node;
use crate::host;
use crate::node_layout::{CONTAINERD_CONFIG, PAUSE_IMAGE};

/// How long containerd may take to offer an imported image through CRI.
const IMAGE_DEADLINE: Duration = Duration::from_secs(30);
const SELECTED_FILE: &str = "use-crun";
/// Takes the place of [`SELECTED_FILE`] until the trial has passed.
const UNTRIED_FILE: &str = "try-crun";

/// Selects crun for a trial, if the node has never started.
pub fn select_if_new(node: &Node) -> anyhow::Result<()> {
    let is_wanted = !node.dir.join(CONTAINERD_CONFIG).exists() && host::which("crun").is_some();
    if is_wanted { files::write(&node.dir.join(UNTRIED_FILE), "", PUBLIC_MODE) } else { Ok(()) }
}

/// False also after crun was uninstalled, so that the node still starts.
pub fn is_selected(node: &Node) -> bool {
    [SELECTED_FILE, UNTRIED_FILE].iter().any(|file| node.dir.join(file).exists()) && host::which("crun").is_some()
}

/// Runs the trial if it is due. Returns false if it failed, in which case the node must be restarted to use runc.
pub fn confirm(node: &Node) -> anyhow::Result<bool> {
    let untried = node.dir.join(UNTRIED_FILE);
    if !untried.exists() {
        return Ok(true);
    }
    if let Err(error) = run_trial_pod(node) {
        eprintln!("{} uses runc, because a pod did not start with crun: {error:#}", node.name);
        return files::remove(untried).map(|()| false);
    }
    fs::rename(untried, node.dir.join(SELECTED_FILE))?;
    Ok(true)
}

/// Starts and removes a sandbox. It uses the node's network, because there is no CNI configuration yet.
fn run_trial_pod(node: &Node) -> anyhow::Result<()> {
    let (name, endpoint) = ("crun-trial".to_owned(), format!("unix://{}", node.containerd_socket().display()));
    let security_context = Some(LinuxSandboxSecurityContext {
        namespace_options: Some(NamespaceOption { network: NamespaceMode::Node.into(), ..Default::default() }),
        seccomp: Some(SecurityProfile { profile_type: ProfileType::RuntimeDefault.into(), ..Default::default() }),
        ..Default::default()
    });
    let cgroup_parent = format!("/{name}");
    let config = Some(PodSandboxConfig {
        metadata: Some(PodSandboxMetadata { name: name.clone(), uid: name, ..Default::default() }),
        linux: Some(LinuxPodSandboxConfig { cgroup_parent, security_context, ..Default::default() }),
        ..Default::default()
    });
    let cri = RUNTIME.block_on(async { cri::Client::new(&endpoint) })?;
    let image = Some(ImageSpec { image: PAUSE_IMAGE.into(), ..Default::default() });
    let status = || RUNTIME.block_on(cri.image_status(ImageStatusRequest { image: image.clone(), verbose: false }));
    system::retry(IMAGE_DEADLINE, || status()?.image.context("the sandbox image is missing"))?;
    RUNTIME.block_on(async {
        let id = cri.run_pod_sandbox(RunPodSandboxRequest { config, ..Default::default() }).await?.pod_sandbox_id;
        cri.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: id.clone() }).await?;
        cri.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: id }).await?;
        Ok(())
    })
}
