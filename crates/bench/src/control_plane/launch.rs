//! Certificates and command lines of a control plane.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use jiff::Timestamp;
use pki::{Authority, Leaf};
use rustls::ClientConfig;

use super::Daemon::{self, ApiServer, ControllerManager, Scheduler, Store};
use super::{Distribution, PerDaemon};
use crate::api::server::{self, Files};
use crate::cluster::free_ports;

/// Everything that is prepared before the start is timed.
pub struct Launch {
    pub commands: PerDaemon<Command>,
    pub addresses: PerDaemon<SocketAddr>,
    pub admin: ClientConfig,
}

/// Writes certificates and kubeconfigs into `dir`, in which the daemons run.
pub fn prepare(distribution: &Distribution, dir: &Path, extra: &[(Daemon, &str)]) -> Result<Launch> {
    let (files, now, ports) = (Files(dir), Timestamp::now(), free_ports(Daemon::ALL.len() + 1)?);
    let addresses: PerDaemon<_> = Daemon::ALL.into_iter().zip(ports[1..].iter().copied()).collect();
    let ca = Authority::create("kubernetes", now)?;
    let authority = Authority::load(&ca)?;
    let kubeconfig = |name: &str, leaf: Leaf| {
        let (identity, url) = (authority.issue(&leaf, now)?, format!("https://{}", addresses[&ApiServer]));
        files.write(&format!("{name}.conf"), &pki::kubeconfig::render("bench", &url, &ca.cert_pem, name, &identity))?;
        anyhow::Ok(identity)
    };
    let admin = server::identified(&ca, &kubeconfig("admin", Leaf::client("admin", Some("system:masters")))?)?;
    let mut commands = PerDaemon::new();
    for (&daemon, &address) in &addresses {
        let mut command = Command::new(std::path::absolute(&distribution.binaries[&daemon])?);
        match daemon {
            Store => command = server::store(command, dir, address, ports[0]),
            ApiServer => {
                command.args(server::flags(&files, &ca, &authority, address, addresses[&Store])?);
                command.args(["--service-cluster-ip-range=10.96.0.0/12", "--enable-admission-plugins=NodeRestriction"]);
            }
            ControllerManager | Scheduler => {
                let name = daemon.name();
                kubeconfig(name, Leaf::client(&format!("system:{name}"), None))?;
                command.args([format!("--kubeconfig={name}.conf"), format!("--secure-port={}", address.port())]);
                command.args(["--bind-address=127.0.0.1", "--leader-elect=true", "--client-ca-file=ca.crt"]);
                // Without a certificate, upstream would generate an RSA key while its start is timed.
                command.args(["--tls-cert-file=apiserver.crt", "--tls-private-key-file=apiserver.key"]);
            }
        }
        if daemon == ControllerManager {
            command.args(["--use-service-account-credentials=true", "--service-account-private-key-file=sa.key"]);
        }
        command.current_dir(dir).args(&distribution.flags[&daemon]);
        command.args(extra.iter().filter(|(target, _)| *target == daemon).map(|(_, flag)| flag));
        commands.insert(daemon, command);
    }
    Ok(Launch { commands, addresses, admin })
}
