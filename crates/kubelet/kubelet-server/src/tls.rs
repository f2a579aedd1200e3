//! The serving certificate: the configured one, or else a self-signed one.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use daemon::tls::trust::ClientTrust;
use daemon::tls::{ClientAuth, ReloadingCert, server_config_with_policy};
use jiff::Timestamp;
use kubelet_config::settings::Settings;
use kubelet_node::certificates::{Role, write_private};

pub struct Tls {
    pub config: Arc<rustls::ServerConfig>,
    /// The CAs that verify client certificates, if any are configured.
    pub clients: Option<Arc<ClientTrust>>,
}

/// Loads the TLS configuration. Must be called inside a Tokio runtime.
pub fn config(settings: &Settings) -> anyhow::Result<Tls> {
    let configured = settings.config.tls_cert_file.clone().zip(settings.config.tls_private_key_file.clone());
    let (cert, key) = match configured {
        Some(pair) => pair,
        None => self_signed_certificate(settings)?,
    };
    let (cert, key) =
        if settings.config.server_tls_bootstrap { rotated_certificate(settings, &cert, &key)? } else { (cert, key) };
    let cert = ReloadingCert::load(&cert, &key)?;
    let ca = settings.config.authentication.x509.client_ca_file.as_deref();
    let clients = ca.map(ClientTrust::load).transpose()?;
    let client_auth = clients.as_ref().map_or(ClientAuth::None, ClientAuth::Requested);
    Ok(Tls {
        config: Arc::new(server_config_with_policy(&settings.config.tls_policy()?, cert, client_auth, &["http/1.1"])?),
        clients,
    })
}

/// Returns the files of the rotated certificate. The given one is served until the cluster has issued one.
fn rotated_certificate(settings: &Settings, cert: &Path, key: &Path) -> anyhow::Result<(PathBuf, PathBuf)> {
    anyhow::ensure!(settings.kubeconfig.is_some(), "serverTLSBootstrap requires --kubeconfig");
    if !Role::Server.file(settings).exists() {
        let read =
            |path: &Path| std::fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()));
        Role::Server.store(settings, &format!("{}\n{}", read(cert)?, read(key)?))?;
    }
    Ok((Role::Server.file(settings), Role::Server.file(settings)))
}

fn self_signed_certificate(settings: &Settings) -> anyhow::Result<(PathBuf, PathBuf)> {
    let dir = &settings.cert_dir;
    let (cert, key) = (dir.join("kubelet.crt"), dir.join("kubelet.key"));
    if cert.exists() && key.exists() {
        return Ok((cert, key));
    }
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create directory {}", dir.display()))?;
    let now = Timestamp::now();
    let name = &settings.node_name;
    let ca = pki::Authority::load(&pki::Authority::create(&format!("{name}-ca"), now)?)?;
    let mut names = vec![name.clone()];
    names.extend(settings.node_ips.iter().map(ToString::to_string));
    let pair = ca.issue(&pki::Leaf::server(name, names), now)?;
    write_private(&cert, &pair.cert_pem)?;
    std::fs::set_permissions(&cert, std::fs::Permissions::from_mode(0o644))
        .with_context(|| format!("failed to set permissions of {}", cert.display()))?;
    write_private(&key, &pair.key_pem)?;
    Ok((cert, key))
}
