//! Reads one pod's state back from the runtime.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read as _, Seek as _};
use std::path::{Path, PathBuf};

use cri::v1::{
    ContainerFilter, ContainerState, ContainerStatus, ContainerStatusRequest, ListContainersRequest,
    ListPodSandboxRequest, PodSandbox, PodSandboxFilter, PodSandboxState, PodSandboxStatusRequest, VersionRequest,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LinuxContainerUser, PodStatus};
use kubelet_common::deps::{HasCri, HasNode, HasSettings};
use kubelet_common::fs::open_nonblocking;
use kubelet_common::{checkpoint, dependencies};
use kubelet_config::settings::Settings;
use kubelet_runtime::logs::tail;
use kubelet_runtime::pod_cidrs;
use podsync::{Container, Exit, PodRuntime, Sandbox, State, labels};

use crate::container::config::termination_file;
use crate::resizer::ResizeCheckpoint;

dependencies! {
    /// Dependencies of [`PodRuntimeObserver`].
    pub trait ObserverDeps: HasCri + HasNode + HasSettings {}
}

/// Upstream's limits on termination messages.
const MAX_MESSAGE_BYTES: u64 = 4096;
const MAX_LOG_MESSAGE_BYTES: usize = 2048;
const MAX_LOG_MESSAGE_LINES: usize = 80;

/// Reads a pod's state from the runtime, and caches the parts that can no longer change.
#[derive(Default)]
pub(crate) struct PodRuntimeObserver {
    /// The last observation, which is reused until [`PodRuntimeObserver::invalidate`] is called.
    last: Option<PodRuntime>,
    runtime_name: String,
    exited: BTreeMap<String, Container>,
    addresses: BTreeMap<String, Vec<String>>,
    /// The paths that are mounted recursively read-only, by container ID.
    recursive_mounts: BTreeMap<String, Vec<String>>,
}

pub fn timestamp(nanos: i64) -> Option<Timestamp> {
    (nanos > 0).then(|| Timestamp::from_nanosecond(i128::from(nanos)).ok()).flatten()
}

pub(crate) async fn list_sandboxes(cri: &cri::Client, uid: &str) -> cri::Result<Vec<PodSandbox>> {
    let filter = PodSandboxFilter { label_selector: pod_uid_selector(uid), ..PodSandboxFilter::default() };
    Ok(cri.list_pod_sandbox(ListPodSandboxRequest { filter: Some(filter) }).await?.items)
}

pub(crate) async fn list_containers(cri: &cri::Client, uid: &str) -> cri::Result<Vec<cri::v1::Container>> {
    let filter = ContainerFilter { label_selector: pod_uid_selector(uid), ..ContainerFilter::default() };
    Ok(cri.list_containers(ListContainersRequest { filter: Some(filter) }).await?.containers)
}

fn pod_uid_selector(uid: &str) -> HashMap<String, String> {
    HashMap::from([(labels::POD_UID.to_owned(), uid.to_owned())])
}

pub(crate) async fn container_state(cri: &cri::Client, id: &str) -> cri::Result<Option<ContainerState>> {
    let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
    Ok(cri.container_status(request).await?.status.map(|status| status.state()))
}

impl PodRuntimeObserver {
    pub(crate) fn invalidate(&mut self) {
        self.last = None;
    }

    /// The runtime's name, such as `cri-o`. It is known once [`PodRuntimeObserver::observe`] has succeeded.
    pub(crate) fn runtime_name(&self) -> &str {
        &self.runtime_name
    }

    pub async fn observe(&mut self, deps: &dyn ObserverDeps, uid: &str) -> cri::Result<PodRuntime> {
        if let Some(last) = &self.last {
            return Ok(last.clone());
        }
        if self.runtime_name.is_empty() {
            self.runtime_name = deps.cri().version(VersionRequest::default()).await?.runtime_name;
        }
        let (sandboxes, containers) =
            tokio::try_join!(list_sandboxes(deps.cri(), uid), list_containers(deps.cri(), uid))?;
        let mut runtime = PodRuntime::default();
        for sandbox in sandboxes {
            runtime.sandboxes.extend(self.observe_sandbox(deps, sandbox).await?);
        }
        for container in &containers {
            runtime.containers.extend(self.container(deps, uid, &container.id, &container.pod_sandbox_id).await?);
        }
        let alive: Vec<&String> = containers.iter().map(|c| &c.id).collect();
        self.exited.retain(|id, _| alive.contains(&id));
        self.recursive_mounts.retain(|id, _| alive.contains(&id));
        // The counters decide which is newest, because the clock may have been set back since an older one was created.
        runtime.sandboxes.sort_by_key(|s| std::cmp::Reverse((s.attempt, s.created_at)));
        runtime.containers.sort_by_key(|c| std::cmp::Reverse((c.restart_count, c.created_at)));
        Ok(self.last.insert(runtime).clone())
    }

    /// Adds the outcome of `recursiveReadOnly: IfPossible` to the status of each container that exists.
    pub(crate) fn resolve_recursive_mounts(&self, status: &mut PodStatus) {
        let PodStatus { init_container_statuses, container_statuses, ephemeral_container_statuses, .. } = status;
        let lists = [init_container_statuses, container_statuses, ephemeral_container_statuses];
        for container in lists.into_iter().flatten().flatten() {
            let id = container.container_id.as_deref().and_then(|id| id.split_once("://"));
            let Some(paths) = id.and_then(|(_, id)| self.recursive_mounts.get(id)) else { continue };
            for mount in container.volume_mounts.iter_mut().flatten().filter(|mount| mount.read_only == Some(true)) {
                let own = mount.mount_path.trim_start_matches('/');
                let is_enabled = paths.iter().any(|path| path.trim_start_matches('/') == own);
                mount.recursive_read_only.get_or_insert_with(|| if is_enabled { "Enabled" } else { "Disabled" }.into());
            }
        }
    }

    async fn observe_sandbox(&mut self, deps: &dyn ObserverDeps, found: PodSandbox) -> cri::Result<Option<Sandbox>> {
        let ready = found.state() == PodSandboxState::SandboxReady;
        let ips = match self.addresses.get(&found.id) {
            Some(known) => known.clone(),
            None if ready => {
                let Some(ips) = addresses(deps.cri(), &found.id).await? else { return Ok(None) };
                // cri-dockerd lists a sandbox as ready before it has an address.
                if !ips.is_empty() {
                    self.addresses.insert(found.id.clone(), ips.clone());
                }
                ips
            }
            None => Vec::new(),
        };
        // A sandbox with addresses from a former pod CIDR is reported without them, so that it is recreated.
        let old_cidrs = found.annotations.get(pod_cidrs::ANNOTATION);
        let is_lost = old_cidrs
            .is_some_and(|old_cidrs| pod_cidrs::is_from_former_cidr(&ips, old_cidrs, &pod_cidrs::of_node(deps.node())));
        let ips = if is_lost { Vec::new() } else { ips };
        Ok(Some(Sandbox {
            attempt: found.metadata.map_or(0, |m| m.attempt),
            created_at: timestamp(found.created_at).unwrap_or_default(),
            id: found.id,
            ready,
            ips,
        }))
    }

    async fn container(
        &mut self,
        deps: &dyn ObserverDeps,
        uid: &str,
        id: &str,
        sandbox: &str,
    ) -> cri::Result<Option<Container>> {
        if let Some(known) = self.exited.get(id) {
            return Ok(Some(known.clone()));
        }
        let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
        let status = match deps.cri().container_status(request).await {
            Ok(answer) => answer.status,
            // The container was removed after it was listed.
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error),
        };
        if let Some(status) = status.as_ref().filter(|_| !self.recursive_mounts.contains_key(id)) {
            let recursive = status.mounts.iter().filter(|mount| mount.recursive_read_only);
            self.recursive_mounts.insert(id.to_owned(), recursive.map(|mount| mount.container_path.clone()).collect());
        }
        let container = status.map(|status| container_from_status(deps.settings(), uid, sandbox, status));
        if let Some(container) = container.as_ref().filter(|c| c.exit().is_some()) {
            self.exited.insert(id.to_owned(), container.clone());
        }
        Ok(container)
    }
}

/// Returns a sandbox's IP addresses, or `None` if it has just been removed.
pub(crate) async fn addresses(cri: &cri::Client, id: &str) -> cri::Result<Option<Vec<String>>> {
    sandbox_ips(cri, id).await.map(Some).or_else(|error| if error.is_not_found() { Ok(None) } else { Err(error) })
}

pub(crate) async fn sandbox_ips(cri: &cri::Client, id: &str) -> cri::Result<Vec<String>> {
    let request = PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: false };
    let network = cri.pod_sandbox_status(request).await?.status.and_then(|s| s.network).unwrap_or_default();
    let all = std::iter::once(network.ip).chain(network.additional_ips.into_iter().map(|a| a.ip));
    Ok(all.filter(|ip| !ip.is_empty()).collect())
}

fn container_from_status(settings: &Settings, uid: &str, sandbox: &str, status: ContainerStatus) -> Container {
    let annotation = |key: &str| status.annotations.get(key).cloned().unwrap_or_default();
    let metadata = status.metadata.clone().unwrap_or_default();
    let restart_count = annotation(labels::RESTART_COUNT).parse().unwrap_or(metadata.attempt);
    let name = status.labels.get(labels::CONTAINER_NAME).cloned().unwrap_or(metadata.name);
    let state = match status.state() {
        ContainerState::ContainerCreated => State::Created,
        ContainerState::ContainerUnknown => State::Unknown,
        ContainerState::ContainerRunning => {
            State::Running { started_at: timestamp(status.started_at).unwrap_or_default() }
        }
        ContainerState::ContainerExited => State::Exited(Exit {
            code: status.exit_code,
            reason: status.reason.clone(),
            message: termination_message(&settings.pod_dir(uid), &name, restart_count, &status),
            started_at: timestamp(status.started_at),
            finished_at: timestamp(status.finished_at),
        }),
    };
    let resized = checkpoint::read::<ResizeCheckpoint>(&settings.pod_dir(uid), &name).filter(|to| to.id == status.id);
    Container {
        hash: annotation(labels::CONTAINER_HASH),
        is_being_resized: resized.as_ref().is_some_and(|to| to.is_changing),
        resources: resized
            .map(|to| to.resources)
            .or_else(|| serde_json::from_str(&annotation(labels::CONTAINER_RESOURCES)).ok()),
        created_at: timestamp(status.created_at).unwrap_or_default(),
        round: annotation(labels::RESTART_ALL_TIME).parse().ok(),
        image: status.image.map(|i| i.image).unwrap_or_default(),
        image_id: status.image_ref,
        user: status.user.and_then(user),
        id: status.id,
        sandbox_id: sandbox.to_owned(),
        name,
        restart_count,
        state,
    }
}

/// Converts the container's user. Drops it if an ID is out of range, since the API server would reject the whole
/// status.
fn user(reported: cri::v1::ContainerUser) -> Option<LinuxContainerUser> {
    let cri::v1::LinuxContainerUser { uid, gid, supplemental_groups } = reported.linux?;
    let is_valid = supplemental_groups.iter().chain([&uid, &gid]).all(|id| (0..=i64::from(i32::MAX)).contains(id));
    let supplemental_groups = Some(supplemental_groups).filter(|groups| !groups.is_empty());
    is_valid.then_some(LinuxContainerUser { uid, gid, supplemental_groups })
}

/// The termination message: from its file, or from the log's end if the container failed silently.
fn termination_message(pod_dir: &Path, name: &str, restart_count: u32, status: &ContainerStatus) -> String {
    // Another kubelet may have named the file; CRI-O does not keep the order of mounts.
    let mut paths = status.mounts.iter().map(|mount| PathBuf::from(&mount.host_path));
    let mounted = paths.rfind(|path| path.parent() == Some(&pod_dir.join("containers").join(name)));
    let written =
        read_file_tail(&mounted.unwrap_or_else(|| termination_file(pod_dir, name, restart_count))).unwrap_or_default();
    let policy = status.annotations.get(labels::TERMINATION_MESSAGE_POLICY).map(String::as_str);
    let own = match written.is_empty() && policy == Some("FallbackToLogsOnError") && status.exit_code != 0 {
        true => tail(Path::new(&status.log_path), MAX_LOG_MESSAGE_LINES, MAX_LOG_MESSAGE_BYTES),
        false => String::from_utf8_lossy(&written).into_owned(),
    };
    Vec::from_iter([&*status.message, &own].into_iter().filter(|text| !text.is_empty())).join(": ")
}

/// Reads only the end of the file, because a container can make it arbitrarily large at no cost.
fn read_file_tail(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut end) = (open_nonblocking(path)?, Vec::new());
    file.seek(io::SeekFrom::Start(file.metadata()?.len().saturating_sub(MAX_MESSAGE_BYTES)))?;
    file.take(MAX_MESSAGE_BYTES).read_to_end(&mut end)?;
    Ok(end)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    #[test]
    fn only_the_end_of_a_huge_message_file_is_read() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        file.as_file().write_all_at(b"bye", 1 << 40).expect("a sparse file");
        let end = super::read_file_tail(file.path()).expect("read");
        assert!(end.len() == 4096 && end.ends_with(b"bye"));
    }
}
