//! Sends traffic as a pod of this host. The pod runs only `pause`, so a thread enters its network namespace.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use cri::v1::{ContainerStatusRequest, ListPodSandboxRequest, PodSandboxFilter, PodSandboxStatusRequest};
use host_setup::rest::each;
use host_setup::system::RUNTIME;
use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use crate::doctor::tcp::{self, TIMEOUT as ATTEMPT};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Nothing listens in a probe pod, so any port works. TCP finds more faults than ICMP would.
const CLOSED_PORT: u16 = 8080;

/// A process in a pod of this host.
pub struct Sandbox {
    process: PathBuf,
}

impl Sandbox {
    /// Asks the runtime for a process of the pod. CRI-O keeps none for the sandbox itself.
    pub fn find(socket: &str, pod: &Value, limit: Duration) -> anyhow::Result<Self> {
        let ask = async {
            let runtime = cri::Client::new(socket)?;
            let mut ids = each(&pod["status"]["containerStatuses"]).filter(|one| one["state"]["running"].is_object());
            if let Some((_, id)) = ids.next().and_then(|one| one["containerID"].as_str()?.split_once("://")) {
                let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: true };
                return anyhow::Ok(runtime.container_status(request).await?.info);
            }
            let uid = pod["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
            let label_selector = [("io.kubernetes.pod.uid".to_owned(), uid)].into();
            let filter = Some(PodSandboxFilter { label_selector, ..Default::default() });
            let all = runtime.list_pod_sandbox(ListPodSandboxRequest { filter }).await?.items;
            let newest = all.into_iter().max_by_key(|one| one.created_at).context("the runtime has no such pod")?;
            let request = PodSandboxStatusRequest { pod_sandbox_id: newest.id, verbose: true };
            Ok(runtime.pod_sandbox_status(request).await?.info)
        };
        let info = RUNTIME.block_on(async { tokio::time::timeout(limit, Box::pin(ask)).await })??;
        let info: Value = info.get("info").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let pid = info["pid"].as_u64().filter(|pid| *pid > 0).context("the runtime reports no process of the pod")?;
        Ok(Self { process: PathBuf::from(format!("/proc/{pid}")) })
    }

    /// Returns the file that the kubelet gave to the pod.
    pub fn resolv_conf(&self) -> io::Result<String> {
        std::fs::read_to_string(self.process.join("root/etc/resolv.conf"))
    }

    /// Runs `work` in the pod's network namespace. Threads that it starts are in that namespace too.
    pub fn enter<R: Send>(&self, address: IpAddr, work: impl FnOnce() -> R + Send) -> anyhow::Result<R> {
        let namespace = File::open(self.process.join("ns/net"))?;
        let inside = || {
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            // A runtime with its own network stack, such as gVisor, takes the address away.
            std::net::UdpSocket::bind((address, 0)).context("its namespace does not have its address")?;
            Ok(work())
        };
        std::thread::scope(|scope| scope.spawn(inside).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Repeats `attempt` while another one fits before `deadline`. The rules and routes of a new pod can take a moment.
/// A timeout does not replace an earlier error, because hosts limit the rate of their ICMP errors.
pub fn retry<T>(deadline: Instant, attempt: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let is_timeout =
        |error: &anyhow::Error| error.downcast_ref().is_some_and(|it: &io::Error| it.kind() == io::ErrorKind::TimedOut);
    let mut result = attempt();
    while result.is_err() && Instant::now() + RETRY_DELAY + ATTEMPT < deadline {
        std::thread::sleep(RETRY_DELAY);
        match attempt() {
            Err(error) if is_timeout(&error) => {}
            next => result = next,
        }
    }
    result
}

pub fn connect(to: SocketAddr) -> anyhow::Result<()> {
    Ok(std::net::TcpStream::connect_timeout(&to, ATTEMPT).map(drop)?)
}

/// Succeeds if TCP reaches the pod and its answer comes back. That answer is a reset.
pub fn reach_pod(address: IpAddr) -> anyhow::Result<()> {
    tcp::probe((address, CLOSED_PORT).into()).map(drop)
}
