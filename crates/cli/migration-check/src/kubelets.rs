//! Verifies each kubelet's serving certificate as Coxswain's API server would. Upstream's does not by default.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use host_setup::rest::each;
use host_setup::system::{RUNTIME, in_parallel};
use rustls::{ClientConfig, ClientConnection};
use serde_json::Value;

use crate::component::Component;
use crate::finding::Finding;
use crate::finding::Severity::{Blocker, Warning};

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: usize = 64;
const DEFAULT_ADDRESS_TYPES: &str = "InternalIP,Hostname,InternalDNS,ExternalDNS,ExternalIP";
const FIX: &str = "set `serverTLSBootstrap: true` in the node's /var/lib/kubelet/config.yaml, restart its kubelet, \
    and approve its request with `kubectl certificate approve`";

pub fn check(nodes: &[Value], api_server: &Component) -> anyhow::Result<Vec<Finding>> {
    let ca = api_server.flag("--kubelet-certificate-authority").or(api_server.flag("--client-ca-file"));
    let ca = ca.context("kube-apiserver has no --client-ca-file")?;
    let _runtime = RUNTIME.enter();
    let tls = &Arc::new(daemon::tls::client_config(ca.as_ref(), None)?);
    let types = api_server.flag("--kubelet-preferred-address-types").unwrap_or(DEFAULT_ADDRESS_TYPES);
    let check_all = |batch| in_parallel(batch, |node| check_node(node, types, tls));
    Ok(nodes.chunks(MAX_CONNECTIONS).flat_map(check_all).flatten().collect())
}

fn check_node(node: &Value, types: &str, tls: &Arc<ClientConfig>) -> Option<Finding> {
    let error = handshake(&node["status"], types, tls).err()?;
    let subject = format!("Node {}", api::meta::name(node));
    let cause = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
    Some(if cause.is_some_and(|cause| cause.is::<rustls::Error>()) {
        let problem = format!("the kubelet has no trusted serving certificate, so logs and exec would fail: {error}");
        Blocker.finding(&subject, problem, FIX)
    } else {
        let problem = format!("cannot reach the kubelet to verify its certificate: {error:#}");
        Warning.finding(&subject, problem, "run the check again when the node is up")
    })
}

fn handshake(status: &Value, types: &str, tls: &Arc<ClientConfig>) -> anyhow::Result<()> {
    let address = types.split(',').find_map(|kind| each(&status["addresses"]).find(|address| address["type"] == kind));
    let host = address.and_then(|address| address["address"].as_str()).context("the node has no address")?;
    let port = status["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64().filter(|port| *port > 0).unwrap_or(10_250);
    let target = (host, u16::try_from(port)?).to_socket_addrs()?.next().context("its name has no address")?;
    let mut stream = TcpStream::connect_timeout(&target, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut connection = ClientConnection::new(tls.clone(), host.to_owned().try_into()?)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut stream)?;
    }
    Ok(())
}
