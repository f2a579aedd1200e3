//! Registers each plugin that creates a socket in `plugins_registry`, and unregisters it when the socket is removed.
//! <https://github.com/kubernetes/kubernetes/tree/master/pkg/kubelet/pluginmanager/pluginwatcher>

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::dra::{self, DraDeps};
use crate::plugins::wire::csi::node_client::NodeClient;
use crate::plugins::wire::csi::{NodeGetCapabilitiesRequest, NodeGetInfoRequest};
use crate::plugins::wire::registration::registration_client::RegistrationClient;
use crate::plugins::wire::registration::{InfoRequest, PluginInfo, RegistrationStatus};
use crate::plugins::{
    BetaDraDriver, CsiDriver, DraDriver, NODE_INFO_TIMEOUT, Plugins, call, device_plugin, dra_health, liveness,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The first retry delay of a registration. A socket file exists shortly before its plugin listens.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(120);
/// How long startup waits for the existing plugins to register.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Distinguishes a socket from an earlier one with the same path.
type SocketIdentity = (u64, i64, i64);

pub struct Watcher {
    deps: Arc<dyn DraDeps>,
    dir: PathBuf,
    inotify: Inotify,
    /// The same inotify descriptor, for async waits. The contents of the events are ignored.
    events: pipe::Receiver,
    known: BTreeMap<PathBuf, (SocketIdentity, JoinHandle<()>)>,
}

impl Watcher {
    pub fn new(deps: Arc<dyn DraDeps>) -> anyhow::Result<Self> {
        let dir = deps.settings().root_dir.join("plugins_registry");
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC);
        let inotify =
            inotify.context("failed to create the plugin watcher; check the sysctl fs.inotify.max_user_instances")?;
        let events = pipe::Receiver::from_owned_fd_unchecked(inotify.as_fd().try_clone_to_owned()?)?;
        Ok(Self { deps, dir, inotify, events, known: BTreeMap::new() })
    }

    /// Waits until registration was attempted for each existing plugin, so that the node is not reported without them.
    pub async fn register_existing(&mut self) {
        let (first_attempt, mut first_attempts_done) = mpsc::channel(1);
        self.scan(&first_attempt).await;
        drop(first_attempt);
        let _ = tokio::time::timeout(STARTUP_TIMEOUT, first_attempts_done.recv()).await;
    }

    pub async fn run(mut self) {
        let ((first_attempt, _), mut buffer) = (mpsc::channel(1), vec![0; 4096]);
        while self.events.read(&mut buffer).await.is_ok() {
            self.scan(&first_attempt).await;
        }
    }

    async fn scan(&mut self, first_attempt: &mpsc::Sender<()>) {
        let mut found = BTreeMap::new();
        self.watch_and_list_sockets(&self.dir, &mut found);
        let gone = self.known.extract_if(.., |socket, (identity, _)| found.get(socket) != Some(identity));
        for (socket, (_, task)) in gone.collect::<Vec<_>>() {
            task.abort();
            let _ = task.await;
            unregister(&self.deps, &socket);
        }
        for (socket, identity) in found {
            let register = || register_with_retries(self.deps.clone(), socket.clone(), first_attempt.clone());
            self.known.entry(socket.clone()).or_insert_with(|| (identity, tokio::spawn(register())));
        }
    }

    fn watch_and_list_sockets(&self, dir: &Path, found: &mut BTreeMap<PathBuf, SocketIdentity>) {
        let changes = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE;
        if let Err(error) = self.inotify.add_watch(dir, changes) {
            tracing::warn!(%error, dir = %dir.display(), "failed to watch plugin registration directory");
        }
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
            match entry.metadata() {
                Ok(is) if is.is_dir() => self.watch_and_list_sockets(&entry.path(), found),
                Ok(is) if is.file_type().is_socket() => {
                    found.insert(entry.path(), (is.ino(), is.mtime(), is.mtime_nsec()));
                }
                _ => {}
            }
        }
    }
}

/// Registers the plugin at `socket`, with retries. `first_attempt` is dropped after the first attempt.
async fn register_with_retries(deps: Arc<dyn DraDeps>, socket: PathBuf, first_attempt: mpsc::Sender<()>) {
    let (mut first_attempt, mut pause) = (Some(first_attempt), RETRY_FIRST);
    let mut client = RegistrationClient::new(cri::lazy_channel(&socket));
    let info = loop {
        match register(deps.plugins(), &socket, &mut client).await {
            Ok(info) => break info,
            Err(error) if pause > CALL_TIMEOUT / 10 => {
                tracing::warn!(error, socket = %socket.display(), "failed to register plugin; retrying")
            }
            Err(_) => {}
        }
        first_attempt.take();
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    };
    tracing::info!(kind = info.r#type, name = info.name, "plugin registered");
    deps.plugins().notify_changed();
    drop(first_attempt);
    if info.r#type == "DevicePlugin" {
        device_plugin::watch_devices(deps.settings(), deps.plugins(), &info.name, endpoint(&info, &socket)).await;
    } else if info.r#type == "DRAPlugin" {
        Box::pin(monitor_dra_driver(&deps, &socket, &info)).await;
    }
}

/// Follows a registered DRA driver's device health, and unregisters the driver while its endpoint is unreachable.
async fn monitor_dra_driver(deps: &Arc<dyn DraDeps>, socket: &Path, info: &PluginInfo) {
    let endpoint = endpoint(info, socket);
    loop {
        let health = async {
            dra_health::track_health(deps.plugins(), info, socket, endpoint).await;
            std::future::pending().await
        };
        let error = tokio::select! { error = liveness::unreachable(endpoint) => error, never = health => never };
        tracing::warn!(%error, driver = info.name, "DRA driver is unreachable");
        unregister(deps, socket);
        liveness::wait_until_reachable(endpoint).await;
        if let Err(error) = add_plugin(deps.plugins(), socket, info).await {
            return tracing::warn!(error, driver = info.name, "failed to register DRA driver again");
        }
        tracing::info!(driver = info.name, "DRA driver is reachable again");
        deps.plugins().notify_changed();
    }
}

fn endpoint<'a>(info: &'a PluginInfo, socket: &'a Path) -> &'a Path {
    if info.endpoint.is_empty() { socket } else { Path::new(info.endpoint.trim_start_matches("unix://")) }
}

async fn register(
    plugins: &Plugins,
    socket: &Path,
    client: &mut RegistrationClient<tonic::transport::Channel>,
) -> Result<PluginInfo, String> {
    let info = call(CALL_TIMEOUT, client.get_info(InfoRequest {})).await?;
    let added = add_plugin(plugins, socket, &info).await;
    let status =
        RegistrationStatus { plugin_registered: added.is_ok(), error: added.clone().err().unwrap_or_default() };
    if let Err(error) = call(CALL_TIMEOUT, client.notify_registration_status(status)).await {
        tracing::debug!(error, name = info.name, "failed to notify plugin of its registration status");
    }
    added.map(|()| info)
}

async fn add_plugin(plugins: &Plugins, socket: &Path, info: &PluginInfo) -> Result<(), String> {
    let check_version =
        |wanted: &str, is: fn(&str) -> bool| match info.supported_versions.iter().any(|version| is(version)) {
            true => Ok(()),
            false => Err(format!(
                "plugin {} supports versions {:?}, but the kubelet requires {wanted}",
                info.name, info.supported_versions
            )),
        };
    // The name is validated because it is used as a directory name.
    let check_name = || match api::names::dns_1123_subdomain(&info.name.to_lowercase()).first() {
        Some(why) => Err(format!("invalid plugin name {:?}: {why}", info.name)),
        None => Ok(()),
    };
    let channel = cri::lazy_channel(endpoint(info, socket));
    match &*info.r#type {
        "CSIPlugin" => {
            check_name().and(check_version("1.x", |version| version.trim_start_matches('v').starts_with("1.")))?;
            plugins.csi.add(&info.name, socket, Arc::new(query_csi_driver(NodeClient::new(channel)).await?));
        }
        "DRAPlugin" if info.supported_versions.iter().any(|version| version == "v1.DRAPlugin") => {
            check_name()?;
            plugins.dra.add(&info.name, socket, Arc::new(DraDriver::new(channel)));
        }
        "DRAPlugin" => {
            check_name()
                .and(check_version("v1.DRAPlugin or v1beta1.DRAPlugin", |version| version == "v1beta1.DRAPlugin"))?;
            plugins.dra_v1beta1.add(&info.name, socket, Arc::new(BetaDraDriver::new(channel)));
        }
        "DevicePlugin" => {
            device_plugin::check_name(&info.name).and(check_version("v1beta1", |version| version == "v1beta1"))?
        }
        other => return Err(format!("no handler registered for plugin type: {other}")),
    }
    Ok(())
}

async fn query_csi_driver(mut client: NodeClient<tonic::transport::Channel>) -> Result<CsiDriver, String> {
    let info = call(NODE_INFO_TIMEOUT, client.node_get_info(NodeGetInfoRequest {})).await?;
    if info.node_id.is_empty() {
        return Err("the CSI driver returned an empty node ID from NodeGetInfo".to_owned());
    }
    let response = call(CALL_TIMEOUT, client.node_get_capabilities(NodeGetCapabilitiesRequest {})).await?;
    let capabilities = response.capabilities.iter().filter_map(|capability| Some(capability.rpc?.r#type())).collect();
    Ok(CsiDriver { client, info, capabilities })
}

fn unregister(deps: &Arc<dyn DraDeps>, socket: &Path) {
    deps.plugins().csi.remove(socket);
    if let Some(name) = deps.plugins().dra.remove(socket).or_else(|| deps.plugins().dra_v1beta1.remove(socket)) {
        deps.plugins().dra_health.remove(socket);
        deps.plugins().health_changes.notify_one();
        dra::driver_unregistered(deps.clone(), name);
    }
    deps.plugins().notify_changed();
}

#[cfg(test)]
mod tests {
    use kubelet_common::deps::{HasApi, HasLocks, HasSettings};
    use kubelet_common::keyed_mutex::KeyedMutex;
    use kubelet_config::settings::Settings;
    use tokio::io::AsyncWriteExt as _;

    use super::*;
    use crate::plugins::HasPlugins;

    struct Fixture(Settings, KeyedMutex, Plugins);

    kubelet_common::provide! {
        Fixture, self;
        HasApi::api -> Option<&kube::Client> = None;
        HasSettings::settings -> &Settings = &self.0;
        HasLocks::locks -> &KeyedMutex = &self.1;
        HasPlugins::plugins -> &Plugins = &self.2;
    }

    /// Sends a SETTINGS frame to each client and keeps the connection open.
    async fn serve(path: PathBuf) -> std::io::Result<()> {
        let (listener, mut clients) = (tokio::net::UnixListener::bind(path)?, Vec::new());
        loop {
            let (mut client, _) = listener.accept().await?;
            let _ = client.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await;
            clients.push(client);
        }
    }

    #[tokio::test]
    async fn a_dra_driver_is_registered_only_while_its_endpoint_responds() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let socket = dir.path().join("dra.sock");
        let settings = Settings::load(&clap::Parser::parse_from(["kubelet", "--fail-swap-on=false"]))?;
        let deps: Arc<dyn DraDeps> = Arc::new(Fixture(settings, KeyedMutex::default(), Plugins::default()));
        let info = PluginInfo {
            r#type: "DRAPlugin".into(),
            name: "gpu".into(),
            supported_versions: vec!["v1.DRAPlugin".into()],
            ..PluginInfo::default()
        };
        let (plugins, mut changes) = (deps.plugins(), deps.plugins().changes());
        add_plugin(plugins, &socket, &info).await.map_err(anyhow::Error::msg)?;
        let checks = async {
            changes.wait_for(|_| plugins.dra.get("gpu").is_none()).await?;
            let server = tokio::spawn(serve(socket.clone()));
            changes.wait_for(|_| plugins.dra.get("gpu").is_some()).await?;
            plugins.dra_unregistered_at.lock().clear();
            server.abort();
            changes.wait_for(|_| plugins.dra.get("gpu").is_none()).await?;
            assert!(socket.exists() && plugins.dra_unregistered_at.lock().contains_key("gpu"));
            anyhow::Ok(())
        };
        tokio::select! {
            checked = tokio::time::timeout(Duration::from_secs(60), checks) => checked?,
            () = Box::pin(monitor_dra_driver(&deps, &socket, &info)) => anyhow::bail!("the driver is no longer followed"),
        }
    }
}
