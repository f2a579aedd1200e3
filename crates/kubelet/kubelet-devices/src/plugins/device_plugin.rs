//! Registers device plugins, and tracks their resources and the health of their devices.
//! <https://kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins/>
//!
//! The kubelet removes all plugin sockets at startup, which makes the plugins register again.

use std::collections::BTreeMap;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kubelet_common::dependencies;
use kubelet_common::deps::HasSettings;
use kubelet_config::settings::Settings;
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tonic::transport::Channel;

use super::wire::device::device_plugin_client::DevicePluginClient;
use super::wire::device::{Device, DevicePluginOptions, Empty, RegisterRequest};
use super::{HasPlugins, Plugins, call, registration_socket};
use crate::numa::{self, Mask};

dependencies! {
    /// Dependencies of device plugin registration.
    pub trait RegistrationDeps: HasPlugins + HasSettings {}
}

/// The file that lists, one per line, all resources that were ever registered. After a restart they start with zero
/// devices.
const RESOURCE_NAMES_FILE: &str = "resources";
/// The directory that plugins have compiled in, whatever the kubelet's `--root-dir` is.
const STANDARD_DIR: &str = "/var/lib/kubelet/device-plugins";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of connection attempts. A plugin may register shortly before it listens.
const CONNECT_ATTEMPTS: u32 = 20;
const CONNECT_RETRY: Duration = Duration::from_millis(500);

pub struct Plugin {
    pub client: DevicePluginClient<Channel>,
    pub options: DevicePluginOptions,
}

#[derive(Clone, Default)]
pub struct Resource {
    pub plugin: Option<Arc<Plugin>>,
    /// Whether each device is healthy, by ID.
    pub devices: BTreeMap<String, bool>,
    /// The NUMA nodes of each device, by ID.
    pub(crate) locations: BTreeMap<String, Mask>,
}

#[derive(Default)]
pub struct Resources {
    by_name: Mutex<BTreeMap<String, Resource>>,
}

impl Resources {
    pub fn get(&self, name: &str) -> Option<Resource> {
        self.by_name.lock().get(name).cloned()
    }

    /// Returns the number of devices and of healthy devices, by resource name.
    pub fn counts(&self) -> BTreeMap<String, (usize, usize)> {
        let count = |of: &Resource| (of.devices.len(), of.devices.values().filter(|healthy| **healthy).count());
        self.by_name.lock().iter().map(|(name, resource)| (name.clone(), count(resource))).collect()
    }

    /// Updates a resource, unless another plugin has taken it over.
    fn update_resource(&self, name: &str, by: &Arc<Plugin>, change: impl FnOnce(&mut Resource)) {
        let mut all = self.by_name.lock();
        all.get_mut(name).filter(|of| of.plugin.as_ref().is_some_and(|own| Arc::ptr_eq(own, by))).map(change);
    }
}

fn dir(settings: &Settings) -> PathBuf {
    settings.root_dir.join("device-plugins")
}

/// Listens on `device-plugins/kubelet.sock` in `--root-dir`, and restores the names of known resources.
pub fn bind(settings: &Settings, plugins: &Plugins) -> anyhow::Result<UnixListener> {
    let dir = dir(settings);
    let names = std::fs::read_to_string(dir.join(RESOURCE_NAMES_FILE)).unwrap_or_default();
    let names = names.lines().filter(|name| check_name(name).is_ok());
    plugins.devices.by_name.lock().extend(names.map(|name| (name.to_owned(), Resource::default())));
    listen(&dir)
}

/// Removes all sockets in `dir`, which makes their plugins register again, and creates `kubelet.sock`.
fn listen(dir: &Path) -> anyhow::Result<UnixListener> {
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o750).create(dir);
    created.with_context(|| format!("failed to create directory {}", dir.display()))?;
    for entry in std::fs::read_dir(dir)?.flatten().filter(|entry| entry.file_type().is_ok_and(|is| is.is_socket())) {
        std::fs::remove_file(entry.path())
            .with_context(|| format!("failed to remove stale socket {}", entry.path().display()))?;
    }
    // Binds through the open directory, because a socket path is limited to 107 bytes and `--root-dir` can be longer.
    let open = std::fs::File::open(dir)?;
    let short = format!("/proc/self/fd/{}/kubelet.sock", std::os::fd::AsRawFd::as_raw_fd(&open));
    UnixListener::bind(short).with_context(|| format!("failed to listen on {}/kubelet.sock", dir.display()))
}

/// Like [`listen`], but leaves a directory alone that this kubelet or another one on the host already serves.
async fn listen_if_free(dir: &Path) -> anyhow::Result<Option<UnixListener>> {
    match tokio::net::UnixStream::connect(dir.join("kubelet.sock")).await.map_err(|error| error.kind()) {
        Ok(_) | Err(std::io::ErrorKind::WouldBlock) => Ok(None),
        Err(_) => listen(dir).map(Some),
    }
}

/// Serves registrations on the socket that [`bind`] returned.
pub async fn run(deps: Arc<dyn RegistrationDeps>, listener: UnixListener) {
    accept(&deps, listener, &dir(deps.settings())).await;
}

/// Serves registrations at the standard path, for a kubelet with another `--root-dir`. Call it after [`bind`].
pub async fn run_at_standard_path(deps: Arc<dyn RegistrationDeps>) {
    // Tests set the variable to stay out of the host's directory.
    let standard = std::env::var_os("COXSWAIN_DEVICE_PLUGIN_DIR").unwrap_or_else(|| STANDARD_DIR.into());
    let standard = Path::new(&standard);
    if dir(deps.settings()) == standard {
        return;
    }
    match listen_if_free(standard).await {
        Ok(Some(listener)) => accept(&deps, listener, standard).await,
        Ok(None) => tracing::info!(dir = ?standard, "a kubelet already serves the device plugin directory"),
        Err(error) => tracing::warn!(error = format!("{error:#}"), "device plugins can register only in --root-dir"),
    }
}

async fn accept(deps: &Arc<dyn RegistrationDeps>, listener: UnixListener, dir: &Path) {
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(CONNECT_RETRY).await;
            continue;
        };
        let (deps, dir) = (deps.clone(), dir.to_owned());
        tokio::spawn(registration_socket::serve(socket, move |request| register(&deps, &dir, request)));
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_valid = podsync::devices::is_extended_resource(name) && api::names::qualified_name(name).is_empty();
    if is_valid { Ok(()) } else { Err(format!("the ResourceName {name:?} is invalid")) }
}

fn register(deps: &Arc<dyn RegistrationDeps>, dir: &Path, request: RegisterRequest) -> Result<(), String> {
    if request.version != "v1beta1" {
        return Err(format!("requested API version {:?} is not supported by kubelet; use v1beta1", request.version));
    }
    check_name(&request.resource_name)?;
    let (deps, socket) = (deps.clone(), dir.join(request.endpoint.trim_start_matches('/')));
    tokio::spawn(async move { watch_devices(deps.settings(), deps.plugins(), &request.resource_name, &socket).await });
    Ok(())
}

async fn connect(socket: &Path) -> Result<Plugin, String> {
    let mut client = DevicePluginClient::new(cri::lazy_channel(socket));
    for _ in 1..CONNECT_ATTEMPTS {
        match call(CALL_TIMEOUT, client.get_device_plugin_options(Empty {})).await {
            Ok(options) => return Ok(Plugin { client, options }),
            Err(_) => tokio::time::sleep(CONNECT_RETRY).await,
        }
    }
    call(CALL_TIMEOUT, client.get_device_plugin_options(Empty {})).await.map(|options| Plugin { client, options })
}

/// Follows a plugin's `ListAndWatch` stream. When that ends, all its devices become unhealthy.
pub(crate) async fn watch_devices(settings: &Settings, plugins: &Plugins, name: &str, socket: &Path) {
    let plugin = match connect(socket).await {
        Ok(plugin) => Arc::new(plugin),
        Err(error) => return tracing::warn!(error, resource = name, "failed to connect to device plugin"),
    };
    let connection = Connection::begin(settings, plugins, name, plugin.clone());
    let mut client = plugin.client.clone();
    let Ok(lists) = Box::pin(client.list_and_watch(Empty {})).await else { return };
    let mut lists = lists.into_inner();
    while let Ok(Some(list)) = lists.message().await {
        let locations = list.devices.iter().map(|device| (device.id.clone(), numa_mask(device))).collect();
        let devices = list.devices.into_iter().map(|device| (device.id, device.health == "Healthy")).collect();
        connection.update_resource(|resource| {
            resource.devices = devices;
            resource.locations = locations;
        });
    }
}

fn numa_mask(device: &Device) -> Mask {
    let nodes = device.topology.iter().flat_map(|topology| &topology.nodes);
    numa::union(nodes.filter_map(|node| u32::try_from(node.id).ok()).map(numa::node_mask))
}

struct Connection<'a> {
    plugins: &'a Plugins,
    name: &'a str,
    plugin: Arc<Plugin>,
}

impl<'a> Connection<'a> {
    fn begin(settings: &Settings, plugins: &'a Plugins, name: &'a str, plugin: Arc<Plugin>) -> Self {
        tracing::info!(resource = name, "device plugin registered");
        let mut all = plugins.devices.by_name.lock();
        all.entry(name.to_owned()).or_default().plugin = Some(plugin.clone());
        if let Err(error) =
            std::fs::write(dir(settings).join(RESOURCE_NAMES_FILE), all.keys().cloned().collect::<Vec<_>>().join("\n"))
        {
            tracing::warn!(%error, resource = name, "failed to checkpoint device plugin resource names");
        }
        Self { plugins, name, plugin }
    }

    fn update_resource(&self, change: impl FnOnce(&mut Resource)) {
        self.plugins.devices.update_resource(self.name, &self.plugin, change);
        self.plugins.notify_changed();
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        tracing::info!(resource = self.name, "device plugin disconnected");
        self.update_resource(|resource| {
            resource.plugin = None;
            resource.devices.values_mut().for_each(|healthy| *healthy = false);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_is_taken_over_only_from_a_kubelet_that_has_stopped() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = listen_if_free(dir.path()).await.expect("writable").expect("free");
        let plugin = dir.path().join("plugin.sock");
        let _plugin = UnixListener::bind(&plugin).expect("writable");
        assert!(listen_if_free(dir.path()).await.expect("readable").is_none() && plugin.exists());
        drop(first);
        assert!(listen_if_free(dir.path()).await.expect("writable").is_some() && !plugin.exists());
    }
}
