//! The unit `kube-virtual-ip`, and the checks of the virtual IP.

use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use host_setup::system::RUNTIME;
use host_setup::{certs, files};
use ipnet::IpNet;

use crate::cluster_state::ClusterState;
use crate::config::Host;
use crate::daemons::VIRTUAL_IP_PORT;
use crate::paths;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const READY_TIMEOUT: Duration = Duration::from_secs(6);

struct ControlPlane<'a>(&'a Host);

impl ::virtual_ip::Node for ControlPlane<'_> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn address(&self) -> IpAddr {
        self.0.address().ip()
    }

    fn peers(&self) -> Vec<IpAddr> {
        let servers = ClusterState::cached().unwrap_or_default().servers;
        servers.values().map(|server| server.ip()).filter(|ip| *ip != self.address()).collect()
    }

    fn has_ingress(&self) -> bool {
        self.0.cluster.ingress == Some(true)
    }

    fn client(&self) -> anyhow::Result<client::kube::Client> {
        Ok(self.0.api_at(self.0.address())?.into_client())
    }

    /// The client certificate and the CAs in `admin.conf`.
    fn credentials(&self) -> Option<String> {
        let text = files::text(paths::etc("admin.conf")).ok()?;
        let authorities = text.lines().find(|line| line.contains("certificate-authority"))?;
        Some(certs::embedded(&text)?.cert_pem + authorities)
    }
}

/// Runs the unit until SIGTERM.
pub fn run(host: &Host) -> anyhow::Result<()> {
    daemon::core_dump::omit_memory();
    let ip = host.virtual_ip().context("the ClusterConfiguration has no virtualIP")?;
    RUNTIME.block_on(async {
        let shutdown = daemon::shutdown::token()?;
        let listener = daemon::health::bind(([127, 0, 0, 1], VIRTUAL_IP_PORT).into()).await?;
        let health = daemon::health::Health::new();
        client::metrics::register(health.metrics());
        tokio::spawn(daemon::health::serve(listener, None, health, shutdown.clone()));
        ::virtual_ip::run(&ControlPlane(host), ip, &shutdown).await
    })
}

/// Checks that the virtual IP is in a subnet of the node's interface, since it is announced only on that link.
pub fn check_subnet(host: &Host) -> anyhow::Result<()> {
    let Some(wanted) = host.virtual_ip().filter(|_| host.is_control_plane) else { return Ok(()) };
    let (subnets, own) = (crate::node_addresses::interface_addresses()?, host.address().ip());
    let interface = subnets.iter().find(|(_, subnet)| subnet.addr() == own).map(|(name, _)| name);
    let fits = |subnet: &IpNet| subnet.network() < wanted && wanted < subnet.broadcast();
    ensure!(
        subnets.iter().any(|(name, subnet)| Some(name) == interface && fits(subnet)),
        "virtual IP {wanted} is not on the network of {own}: choose an unused address in that subnet"
    );
    Ok(())
}

/// Checks that no host answers at the virtual IP, which the cluster would take away from it.
pub fn check_unused(host: &Host) -> anyhow::Result<()> {
    let Some(ip) = host.virtual_ip() else { return Ok(()) };
    let probe = TcpStream::connect_timeout(&(ip, host.address().port()).into(), PROBE_TIMEOUT);
    let is_unused = probe.is_err_and(|error| error.kind() != std::io::ErrorKind::ConnectionRefused);
    ensure!(is_unused, "virtual IP {ip} is in use: choose an unused address");
    Ok(())
}

/// Checks that an API server is ready at the virtual IP.
pub fn check_serving(host: &Host) -> anyhow::Result<String> {
    let Some(ip) = host.virtual_ip().filter(|_| host.is_control_plane) else {
        return Ok("skipped: not used on this node".to_owned());
    };
    let api = host.api_at((ip, host.address().port()).into())?.with_timeout(READY_TIMEOUT);
    api.get("/readyz")
        .map(|_| format!("the API is ready at {ip}"))
        .with_context(|| format!("no API server is ready at {ip}"))
}
