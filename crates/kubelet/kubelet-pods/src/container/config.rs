//! Builds the CRI configuration of a container.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use cri::v1::{
    ContainerConfig, ContainerMetadata, Device, ImageSpec, KeyValue, LinuxContainerConfig, LinuxContainerResources,
    Mount, MountPropagation,
};
use k8s_openapi::api::core::v1::{Container, Pod, VolumeDevice};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasHostIps, HasMachine, HasObjects};
use kubelet_common::interrupt::interruptible;
use kubelet_config::settings::Settings;
use kubelet_devices::allocation::{self, AllocationDeps};
use kubelet_runtime::cgroups::HasCgroups;
use kubelet_runtime::downward_api::DownwardValues;
use kubelet_runtime::images::LocalImage;
use kubelet_runtime::{hosts, security};
use kubelet_volumes::volume::Volumes;
use kubelet_volumes::{image, pvc, sub_path, volume_manager};
use podsync::{labels, pod as spec, resources};

use super::env;
use super::services::{self, HasServices};

dependencies! {
    /// Dependencies of container configuration.
    pub trait ContainerDeps: AllocationDeps + HasCgroups + HasHostIps + HasMachine + HasObjects + HasServices {}
}

const DEFAULT_TERMINATION_PATH: &str = "/dev/termination-log";

pub(crate) struct ContainerRequest<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub restart_count: u32,
    pub image: &'a LocalImage,
    pub volumes: &'a Volumes,
    pub pod_ips: &'a [String],
    /// The ID of an ephemeral container's target container.
    pub target_id: Option<&'a str>,
}

fn security_context(settings: &Settings, request: &ContainerRequest<'_>) -> cri::v1::LinuxContainerSecurityContext {
    let ContainerRequest { pod, container, image, target_id, .. } = request;
    let mut context =
        security::container(pod, container, image, &settings.root_dir, settings.config.seccomp_default, *target_id);
    context.supplemental_groups.extend(pvc::supplemental_groups(&settings.pod_dir(spec::uid(pod))));
    context
}

/// Builds the container's CRI configuration. An error is the message of a `CreateContainerConfigError`.
pub(crate) async fn build(deps: &dyn ContainerDeps, request: &ContainerRequest<'_>) -> Result<ContainerConfig, String> {
    let ContainerRequest { pod, container, .. } = *request;
    security::check_non_root(pod, container, request.image)?;
    // Admission does not see ephemeral containers that are added later, nor pods that another kubelet started.
    podsync::gated_fields::check_supported(pod, Some(&container.name)).map_err(|reason| reason.message)?;
    let environment = interruptible(environment(deps, request)).await??;
    let expand = |words| podsync::expand::expand_all(words, |name| environment.get_string(name));
    let (command, args) = (expand(&container.command)?, expand(&container.args)?);
    let mounts = mounts(deps.settings(), request, &environment).await?;
    let mut huge = resources::huge_page_limits(pod, container, &deps.machine().capacity);
    // containerd drops limits that the host cannot enforce, but CRI-O would fail to create any container.
    huge.retain(|(_, limit)| *limit > 0 || deps.cgroups().can_limit_huge_pages());
    let mut config = ContainerConfig {
        metadata: Some(ContainerMetadata { name: container.name.clone(), attempt: request.restart_count }),
        image: Some(ImageSpec {
            image: request.image.image_ref.clone(),
            user_specified_image: container.image.clone().unwrap_or_default(),
            ..ImageSpec::default()
        }),
        command,
        args,
        working_dir: container.working_dir.clone().unwrap_or_default(),
        mounts,
        labels: container_labels(pod, container),
        annotations: annotations(pod, container, request.restart_count),
        log_path: format!("{}/{}.log", container.name, request.restart_count),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        tty: container.tty == Some(true),
        linux: Some(LinuxContainerConfig {
            resources: Some(LinuxContainerResources {
                hugepage_limits: huge
                    .into_iter()
                    .map(|(page_size, limit)| cri::v1::HugepageLimit { page_size, limit })
                    .collect(),
                oom_score_adj: resources::oom_score_adj(pod, container, deps.machine().memory_bytes),
                ..deps.cgroups().container_resources(pod, container, resources::container_limits(container))
            }),
            security_context: Some(security_context(deps.settings(), request)),
        }),
        envs: environment.into_pairs().into_iter().map(|(key, value)| KeyValue { key, value }).collect(),
        devices: block_devices(request)?,
        cdi_devices: Vec::new(),
    };
    Box::pin(allocation::configure_container(deps, pod, container, &mut config)).await?;
    Ok(config)
}

fn block_devices(request: &ContainerRequest<'_>) -> Result<Vec<Device>, String> {
    let device = |device_spec: &VolumeDevice| {
        let path = request.volumes.path(&device_spec.name).filter(|path| kubelet_volumes::is_block_device(path));
        let path =
            path.ok_or_else(|| format!("volume {} is in volumeDevices, but is not a block device", device_spec.name))?;
        Ok(Device {
            container_path: device_spec.device_path.clone(),
            host_path: path.to_string_lossy().into_owned(),
            permissions: if request.volumes.is_read_only(&device_spec.name) { "r" } else { "mrw" }.to_owned(),
        })
    };
    request.container.volume_devices.iter().flatten().map(device).collect()
}

async fn environment(deps: &dyn ContainerDeps, request: &ContainerRequest<'_>) -> Result<env::Environment, String> {
    let links = request.pod.spec.as_ref().and_then(|s| s.enable_service_links).unwrap_or(true);
    let services = match deps.services() {
        Some(informer) if informer.is_synced() => {
            let api_server = informer.get(&client::informer::Key::new("default", "kubernetes"));
            let linked = if links { informer.list_in(spec::namespace(request.pod)) } else { Vec::new() };
            services::variables(
                linked.iter().chain(&api_server).map(AsRef::as_ref),
                spec::namespace(request.pod),
                links,
            )
        }
        Some(_) if !spec::is_static(request.pod) => {
            return Err("services have not yet been read at least once, cannot construct envs".into());
        }
        _ => Default::default(),
    };
    let downward = downward_values(deps, request.pod_ips);
    env::build(request.pod, request.container, services, deps.objects(), &downward, request.volumes).await
}

pub(crate) fn downward_values(deps: &dyn ContainerDeps, pod_ips: &[String]) -> DownwardValues {
    DownwardValues {
        node_name: deps.settings().node_name.clone(),
        host_ips: deps.host_ips(),
        pod_ips: pod_ips.to_vec(),
        allocatable: deps.machine().allocatable.clone(),
    }
}

fn container_labels(pod: &Pod, container: &Container) -> HashMap<String, String> {
    HashMap::from([
        (labels::POD_NAME.into(), spec::name(pod).into()),
        (labels::POD_NAMESPACE.into(), spec::namespace(pod).into()),
        (labels::POD_UID.into(), spec::uid(pod).into()),
        (labels::CONTAINER_NAME.into(), container.name.clone()),
    ])
}

fn annotations(pod: &Pod, container: &Container, restart_count: u32) -> HashMap<String, String> {
    let grace = pod.spec.as_ref().and_then(|s| s.termination_grace_period_seconds).unwrap_or(30);
    let path = container.termination_message_path.as_deref().unwrap_or(DEFAULT_TERMINATION_PATH);
    let policy = container.termination_message_policy.as_deref().unwrap_or("File");
    let resources = serde_json::to_string(&container.resources.clone().unwrap_or_default()).unwrap_or_default();
    let mut all = HashMap::from([
        (labels::CONTAINER_HASH.into(), spec::container_hash(container)),
        (labels::CONTAINER_RESOURCES.into(), resources),
        (labels::RESTART_COUNT.into(), restart_count.to_string()),
        (labels::TERMINATION_MESSAGE_PATH.into(), path.into()),
        (labels::TERMINATION_MESSAGE_POLICY.into(), policy.into()),
        (labels::POD_TERMINATION_GRACE_PERIOD.into(), grace.to_string()),
    ]);
    let mut annotate = |key: &str, value: Option<String>| value.map(|value| all.insert(key.to_owned(), value));
    annotate(labels::POD_DELETION_GRACE_PERIOD, pod.metadata.deletion_grace_period_seconds.map(|s| s.to_string()));
    let pre_stop = container.lifecycle.as_ref().and_then(|l| l.pre_stop.as_ref());
    annotate(labels::PRE_STOP_HANDLER, pre_stop.and_then(|hook| serde_json::to_string(hook).ok()));
    annotate(labels::SIDECAR_INDEX, spec::sidecar_index(pod, &container.name).map(|index| index.to_string()));
    annotate(labels::POD_PRIORITY, pod.spec.as_ref().and_then(|s| s.priority).map(|priority| priority.to_string()));
    annotate(labels::CONTAINER_PORTS, container.ports.as_ref().and_then(|p| serde_json::to_string(p).ok()));
    all
}

async fn mounts(
    settings: &Settings,
    request: &ContainerRequest<'_>,
    environment: &env::Environment,
) -> Result<Vec<Mount>, String> {
    let (mut mounts, pod_dir) = (Vec::new(), settings.pod_dir(spec::uid(request.pod)));
    for (index, mount) in request.container.volume_mounts.iter().flatten().enumerate() {
        let volume = request.volumes.path(&mount.name).ok_or_else(|| {
            format!("cannot find volume {:?} to mount into container {:?}", mount.name, request.container.name)
        })?;
        let sub = match (&mount.sub_path, &mount.sub_path_expr) {
            (Some(path), _) if !path.is_empty() => Some(path.clone()),
            (_, Some(template)) if !template.is_empty() => Some(environment.expand_or_fail(template)?),
            _ => None,
        };
        let sub_path_error = |e: std::io::Error| {
            let container = &request.container.name;
            format!("failed to prepare subPath for volumeMount {:?} of container {container:?}: {e}", mount.name)
        };
        sub.as_deref().map(sub_path::check_relative).transpose().map_err(sub_path_error)?;
        if let image @ Some(_) = image::runtime_image(&pod_dir, &mount.name) {
            let (container_path, image_sub_path) = (absolute_path(&mount.mount_path), sub.unwrap_or_default());
            mounts.push(Mount { container_path, image, image_sub_path, readonly: true, ..Mount::default() });
            continue;
        }
        let host = match sub {
            Some(sub) => {
                let target = sub_path::mount_point(&pod_dir, &mount.name, &request.container.name, index);
                sub_path::bind(volume, &sub, target).await.map_err(sub_path_error)?
            }
            None => volume.to_owned(),
        };
        mounts.push(Mount {
            container_path: absolute_path(&mount.mount_path),
            host_path: host.to_string_lossy().into_owned(),
            readonly: mount.read_only == Some(true) || request.volumes.is_read_only(&mount.name),
            selinux_relabel: volume_manager::needs_relabel(request.pod, &pod_dir, request.volumes, &mount.name),
            propagation: match mount.mount_propagation.as_deref() {
                Some("HostToContainer") => MountPropagation::PropagationHostToContainer,
                Some("Bidirectional") => MountPropagation::PropagationBidirectional,
                _ => MountPropagation::PropagationPrivate,
            } as i32,
            ..Mount::default()
        });
    }
    mounts.extend(hosts_mount(settings, request, &mounts)?);
    mounts.push(termination_mount(settings, request)?);
    Ok(mounts)
}

fn absolute_path(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

fn bind_mount(host: &Path, container: &str) -> Mount {
    let host_path = host.to_string_lossy().into_owned();
    Mount { container_path: container.to_owned(), host_path, selinux_relabel: true, ..Mount::default() }
}

fn hosts_mount(settings: &Settings, request: &ContainerRequest<'_>, mounts: &[Mount]) -> Result<Option<Mount>, String> {
    if mounts.iter().any(|m| m.container_path == "/etc/hosts") {
        return Ok(None);
    }
    let path = settings.pod_dir(spec::uid(request.pod)).join("etc-hosts");
    let host = daemon::text::read_lossy("/etc/hosts").unwrap_or_default();
    let text = hosts::render(request.pod, request.pod_ips, &settings.config.cluster_domain, &host);
    hosts::write(&path, &text).map_err(|e| format!("failed to write hosts file {}: {e}", path.display()))?;
    Ok(Some(bind_mount(&path, "/etc/hosts")))
}

/// Returns the host path of a container instance's termination message file.
pub(crate) fn termination_file(pod_dir: &Path, container: &str, restart_count: u32) -> PathBuf {
    pod_dir.join("containers").join(container).join(format!("{restart_count:08x}"))
}

fn termination_mount(settings: &Settings, request: &ContainerRequest<'_>) -> Result<Mount, String> {
    use std::os::unix::fs::PermissionsExt;
    let pod_dir = settings.pod_dir(spec::uid(request.pod));
    let file = termination_file(&pod_dir, &request.container.name, request.restart_count);
    let parent = file.parent().unwrap_or(&pod_dir);
    let created = std::fs::create_dir_all(parent)
        .and_then(|()| std::fs::write(&file, ""))
        // The container must be able to write its termination message as any user.
        .and_then(|()| std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o666)));
    created.map_err(|e| format!("failed to create termination log {}: {e}", file.display()))?;
    let path = request.container.termination_message_path.as_deref().unwrap_or(DEFAULT_TERMINATION_PATH);
    Ok(bind_mount(&file, path))
}
