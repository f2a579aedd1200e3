//! `certs` and `kubeconfig`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use host_setup::certs::{self, Dirs, Expiration, RenewalPolicy, RequiredCredentials, upstream_name};
use host_setup::{files, table};
use jiff::{SignedDuration, Timestamp};
use pki::layout::Ca;
use serde_json::{Value, json};

use super::output::{self, Output};
use crate::ca_rotation::{self, Stage};
use crate::certs_daemon::{self, renew};
use crate::cluster_state::ClusterState;
use crate::config::{ConfigCommand, Host, Servers};
use crate::{paths, sa_rotation, shared_keys, users};

#[derive(Debug, Subcommand)]
pub enum Certs {
    /// Show the expiration date of each certificate on this host
    CheckExpiration {
        #[command(flatten)]
        dirs: DirArgs,
        #[command(flatten)]
        output: Output,
    },
    /// Renew this host's certificates now; components reload them without a restart
    Renew {
        /// Certificate to renew: `all`, or a name listed by `kubeadm certs check-expiration`
        name: String,
        /// List the certificates that would be renewed, without renewing them
        #[arg(long)]
        dry_run: bool,
    },
    /// Run the automatic certificate renewal daemon (started by kube-certs.service)
    Keep,
    /// Rotate the cluster CA in three stages: trust, sign, finish
    RotateCa {
        /// CA rotation stage to run
        stage: Stage,
        /// Check that the stage can run and print what it would do, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Rotate the ServiceAccount signing key in three stages: trust, sign, finish
    RotateSa {
        /// Key rotation stage to run
        stage: sa_rotation::Stage,
        /// Finish even if pods or Secrets may still hold tokens of the old key
        #[arg(long)]
        force: bool,
        /// Check that the stage can run, without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Generate a random key for use with --certificate-key
    CertificateKey,
}

#[derive(Debug, Args)]
pub struct DirArgs {
    /// Directory of the certificates and private keys
    #[arg(long, default_value = paths::PKI)]
    cert_dir: PathBuf,
    /// Directory of the kubeconfig files
    #[arg(long, default_value = paths::ETC)]
    kubeconfig_dir: PathBuf,
}

impl DirArgs {
    pub fn are_default(&self) -> bool {
        self.cert_dir == Path::new(paths::PKI) && self.kubeconfig_dir == Path::new(paths::ETC)
    }

    pub fn dirs(&self) -> Dirs {
        Dirs { certs: self.cert_dir.clone(), kubeconfigs: self.kubeconfig_dir.clone() }
    }
}

impl Certs {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::CheckExpiration { dirs, output } => print_expirations(&dirs.dirs(), &output, Timestamp::now())?,
            Self::Renew { name, dry_run } => renew_now(&Host::current()?, &name, dry_run)?,
            Self::Keep => certs_daemon::run(Host::current()?)?,
            Self::RotateCa { stage, dry_run } => {
                let host = Host::control_plane()?;
                sa_rotation::check_all_applied(&host)?;
                ca_rotation::run(&host, stage, dry_run)?;
            }
            Self::RotateSa { stage, force, dry_run } => {
                sa_rotation::run(&Host::control_plane()?, stage, force, dry_run)?
            }
            Self::CertificateKey => println!("{}", shared_keys::new_key()),
        }
        Ok(())
    }
}

fn renew_now(host: &Host, name: &str, dry_run: bool) -> anyhow::Result<()> {
    let (mut wanted, mut written) = (host.wanted(&ClusterState::cached()?.servers), Vec::new());
    wanted.kubeconfigs.retain(|one| name == "all" || one.file == name);
    wanted.certificates.retain(|one| name == "all" || upstream_name(&one.path) == upstream_name(name));
    let mut names = Vec::from_iter(wanted.kubeconfigs.iter().map(|one| one.file.clone()));
    names.extend(wanted.certificates.iter().map(|one| upstream_name(&one.path)));
    anyhow::ensure!(
        !names.is_empty(),
        "{name} is not a renewable certificate on this host: see `kubeadm certs check-expiration` for the names"
    );
    if dry_run {
        println!("[certs] would renew {}", names.join(", "));
        return Ok(());
    }
    if host.is_control_plane {
        certs::redate_cas(&wanted.dirs.certs, SignedDuration::MAX, Timestamp::now(), &mut written)?;
    }
    renew::issue(host, &wanted, RenewalPolicy::Always, None, &mut written).map(|()| print_written_files(&written))
}

/// Runs `init phase certs|kubeconfig NAME`, which writes the files in `dirs` that are missing or due for renewal.
pub fn run_phase(host: &Host, dirs: Dirs, phase: &str, name: &str, dry_run: bool) -> anyhow::Result<()> {
    let servers =
        if dirs.kubeconfigs == Path::new(paths::ETC) { ClusterState::cached()?.servers } else { Servers::new() };
    let (mut wanted, mut authorities, now) =
        (RequiredCredentials { dirs, ..host.wanted(&servers) }, host.authorities(), Timestamp::now());
    let is_selected = |of: &str, path: &str| phase == of && (name == "all" || upstream_name(path) == name);
    authorities.retain(|ca| is_selected("certs", ca.path()));
    wanted.certificates.retain(|one| is_selected("certs", &one.path));
    wanted.kubeconfigs.retain(|one| is_selected("kubeconfig", one.file.trim_end_matches(".conf")));
    let count = authorities.len() + wanted.certificates.len() + wanted.kubeconfigs.len();
    anyhow::ensure!(count > 0 || is_selected("certs", "sa"), "unknown phase {phase}/{name}");
    if dry_run {
        println!("[{phase}] would generate {name} if missing or due for renewal");
        return Ok(());
    }
    let mut written =
        certs::ensure_cas(&wanted.dirs, &authorities, host.key_algorithm(), host.authority_validity(), now)?;
    if is_selected("certs", "sa") {
        certs::service_account_keys(&wanted.dirs, host.key_algorithm(), &mut written)?;
    }
    renew::issue(host, &wanted, RenewalPolicy::Due, None, &mut written).map(|()| print_written_files(&written))
}

fn print_written_files(written: &[PathBuf]) {
    for path in written {
        println!("[certs] wrote {}", path.display());
    }
    if written.is_empty() {
        println!("[certs] all requested files already exist and are valid");
    }
}

fn print_expirations(dirs: &Dirs, output: &Output, now: Timestamp) -> anyhow::Result<()> {
    let (authorities, leaves): (Vec<_>, Vec<_>) = certs::expirations(dirs)?.into_iter().partition(Expiration::is_ca);
    let file = |name: &str, end| files::suffixed(&dirs.certs.join(name), end);
    let signer = |one: &Expiration| {
        let has_signed = |ca: &&str| {
            files::text(file(ca, "crt"))
                .is_ok_and(|all| pki::inspect::each(&all).any(|pem| one.facts.is_signed_by(pem)))
        };
        Ca::ALL.map(Ca::path).into_iter().find(|ca| *ca == one.name || (!one.is_ca() && has_signed(ca)))
    };
    let is_external = |one| signer(one).is_none_or(|ca| !file(ca, "key").exists());
    let object = |one| -> Value {
        let (ca, is_external, Expiration { name, facts }) = (signer(one).map(upstream_name), is_external(one), one);
        json!({"name": upstream_name(name), "expirationDate": facts.not_after, "residualTime": facts.not_after.duration_since(now).as_secs(),
            "externallyManaged": is_external, "caName": ca, "missing": false})
    };
    let row = |one| {
        let (ca, is_external, Expiration { name, facts }) = (signer(one).map(upstream_name), is_external(one), one);
        let (end, left) = (
            facts.not_after.strftime("%b %d, %Y %H:%M UTC"),
            output::remaining_time(facts.not_after.duration_since(now)),
        );
        [
            upstream_name(name),
            end.to_string(),
            left,
            ca.unwrap_or_default(),
            if is_external { "yes" } else { "no" }.to_owned(),
        ]
    };
    let all = json!({"apiVersion": output::API_VERSION, "kind": "CertificateExpirationInfo",
        "certificates": Vec::from_iter(leaves.iter().map(object)), "certificateAuthorities": Vec::from_iter(authorities.iter().map(object))});
    output.print(&[all], || {
        let [end, left, ca, external] = ["EXPIRES", "RESIDUAL TIME", "CERTIFICATE AUTHORITY", "EXTERNALLY MANAGED"];
        let rows = authorities.iter().map(row).map(|[name, end, left, _, external]| [name, end, left, external]);
        table::render(["CERTIFICATE", end, left, ca, external], leaves.iter().map(row))
            + "\n"
            + &table::render([ca, end, left, external], rows)
    });
    Ok(())
}

#[derive(Debug, Subcommand)]
pub enum Kubeconfig {
    /// Print a kubeconfig for an additional user; its client certificate is not renewed
    User {
        /// User name, used as the common name (CN) of the client certificate
        #[arg(long)]
        client_name: String,
        /// Groups of the user, used as the organizations (O) of the client certificate
        #[arg(long, value_delimiter = ',')]
        org: Vec<String>,
        /// ClusterConfiguration file with the cluster name and endpoint [default: this host's configuration]
        #[arg(long)]
        config: Option<PathBuf>,
        /// Validity period of the client certificate
        #[arg(long, default_value = "8760h", value_parser = super::duration)]
        validity_period: SignedDuration,
    },
}

impl Kubeconfig {
    pub fn run(self) -> anyhow::Result<()> {
        let (Self::User { client_name, org, config, validity_period }, mut host) = (self, Host::control_plane()?);
        anyhow::ensure!(!client_name.is_empty(), "--client-name must not be empty");
        let own = host.local.clone();
        host.load_config_file(config.as_deref(), ConfigCommand::Init)?;
        host.local = own;
        print!("{}", users::kubeconfig(&host, &client_name, &org, validity_period)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encryption_algorithm_applies_to_new_keys_only() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let dirs = Dirs { certs: dir.path().to_owned(), kubeconfigs: dir.path().to_owned() };
        let generate = |algorithm: &str| {
            let (path, mut host) = (dir.path().join("config"), Host { is_control_plane: true, ..Host::default() });
            let kind = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration";
            std::fs::write(&path, format!("{kind}\nencryptionAlgorithm: {algorithm}"))?;
            host.load_config_file(Some(&path), ConfigCommand::Init)?;
            host.local.node_registration.name = "node".to_owned();
            let stored: Host = serde_json::from_value(json!(host))?;
            run_phase(&stored, dirs.clone(), "certs", "all", false)
        };
        let algorithm = |name: &str| {
            let pem = std::fs::read(dir.path().join(name)).expect(name);
            pki::jws::SigningKey::from_pem(&pem).expect(name).public().algorithm()
        };
        assert!(generate("RSA-1024").is_err());
        generate("ECDSA-P384")?;
        assert_eq!(["ca.key", "apiserver.key", "sa.key"].map(algorithm), ["ES384"; 3]);
        std::fs::remove_file(dir.path().join("sa.key"))?;
        generate("RSA-2048")?;
        assert_eq!(["ca.key", "apiserver.key", "sa.key"].map(algorithm), ["ES384", "ES384", "RS256"]);
        Ok(())
    }
}
