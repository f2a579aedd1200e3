//! Certificates and command lines of a control plane.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use jiff::Timestamp;
use pki::{Authority, Leaf};
use rustls::ClientConfig;

use super::Daemon::{self, ApiServer, ControllerManager, Scheduler, SecondStore, Store};
use super::{Distribution, Options, PerDaemon};
use crate::api::server::{self, CertificateDir};
use crate::cluster::free_ports;

/// Everything that is prepared before the start is timed.
pub struct Launch {
    pub commands: PerDaemon<Command>,
    pub addresses: PerDaemon<SocketAddr>,
    pub admin: ClientConfig,
}

/// Writes certificates and kubeconfigs into `dir`, in which the daemons run.
/// The `extra` flags of the store also apply to the second store.
pub fn prepare(distribution: &Distribution, options: &Options, dir: &Path, extra: &[(Daemon, &str)]) -> Result<Launch> {
    let daemons: Vec<_> = Daemon::ALL.into_iter().chain(options.second_store.then_some(SecondStore)).collect();
    // The first two ports are the stores' peer ports.
    let (files, now, ports) = (CertificateDir(dir), Timestamp::now(), free_ports(daemons.len() + 2)?);
    let addresses: PerDaemon<_> = daemons.into_iter().zip(ports[2..].iter().copied()).collect();
    let ca = Authority::create("kubernetes", now)?;
    files.write("ca.key", &ca.key_pem)?;
    let authority = Authority::load(&ca)?;
    let kubeconfig = |name: &str, leaf: Leaf| {
        let (identity, url) = (authority.issue(&leaf, now)?, format!("https://{}", addresses[&ApiServer]));
        files.write(&format!("{name}.conf"), &pki::kubeconfig::render("bench", &url, &ca.cert_pem, name, &identity))?;
        anyhow::Ok(identity)
    };
    let admin = server::tls_with_identity(&ca, &kubeconfig("admin", Leaf::client("admin", Some("system:masters")))?)?;
    let mut commands = PerDaemon::new();
    for (&daemon, &address) in &addresses {
        let program = if daemon == SecondStore { Store } else { daemon };
        let mut command = Command::new(std::path::absolute(&distribution.binaries[&program])?);
        match daemon {
            Store => command = server::store_command(command, dir, address, ports[0]),
            SecondStore => {
                let dir = dir.join("second");
                std::fs::create_dir(&dir)?;
                command = server::store_command(command, &dir, address, ports[1]);
            }
            ApiServer => {
                command.args(server::api_server_flags(&files, &ca, &authority, address, addresses[&Store])?);
                command.args(["--service-cluster-ip-range=10.96.0.0/12", "--enable-admission-plugins=NodeRestriction"]);
                command.args(addresses.get(&SecondStore).map(|store| {
                    format!("--etcd-servers-overrides=/events#http://{store},coordination.k8s.io/leases#http://{store}")
                }));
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
        command.current_dir(dir).args(&distribution.flags[&program]);
        command.args(extra.iter().filter(|(target, _)| *target == program).map(|(_, flag)| flag));
        command.args(options.daemon_flag.iter().filter(|(target, _)| *target == daemon).map(|(_, flag)| flag));
        commands.insert(daemon, command);
    }
    Ok(Launch { commands, addresses, admin })
}
