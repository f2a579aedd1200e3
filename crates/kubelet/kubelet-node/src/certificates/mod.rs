//! `serverTLSBootstrap` and `rotateCertificates`: requests certificates through CSRs, and renews each before two thirds
//! of its lifetime have passed.
//! <https://kubernetes.io/docs/reference/access-authn-authz/kubelet-tls-bootstrapping/#certificate-rotation>
//!
//! As upstream, serving certificates are not approved automatically, because nothing proves that the addresses in them
//! are the node's.

pub mod bootstrap;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kube::api::{Api, PostParams};
use kube::runtime::watcher::{self, Event};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasHostIps, HasNode, HasSettings};
use kubelet_config::settings::Settings;
use serde_json::json;

dependencies! {
    /// Dependencies of certificate rotation.
    pub trait CertificateDeps: HasHostIps + HasNode + HasSettings {}
}

const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(15 * 60);
/// How often the expiry is checked, because the clock may jump or the machine may be suspended.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
}

impl Role {
    /// Returns the path of the file with both certificate and key, so that they are replaced together.
    pub fn file(self, settings: &Settings) -> PathBuf {
        let name = if self == Self::Server { "kubelet-server-current.pem" } else { "kubelet-client-current.pem" };
        settings.cert_dir.join(name)
    }

    /// Stores the certificate behind a symlink, which upstream's kubelet requires to take over its rotation.
    pub fn store(self, settings: &Settings, pem: &str) -> anyhow::Result<()> {
        let link = self.file(settings);
        let (file, temp_path) = (link.with_extension("kept"), link.with_extension("link"));
        write_private(&file, pem)?;
        let _ = std::fs::remove_file(&temp_path);
        let linked = std::os::unix::fs::symlink(&file, &temp_path).and_then(|()| std::fs::rename(&temp_path, &link));
        linked.with_context(|| format!("failed to create symlink {}", link.display()))
    }

    pub fn is_rotated(self, settings: &Settings) -> bool {
        if self == Self::Server { settings.config.server_tls_bootstrap } else { settings.config.rotate_certificates }
    }

    pub(crate) fn certificate_info(self, settings: &Settings) -> Option<pki::CertificateInfo> {
        certificate_file_info(&self.file(settings))
    }

    /// When the certificate in use expires, whether the kubelet or another program renews it. `None` for a self-signed
    /// serving certificate that the kubelet made, and for a kubeconfig without a certificate.
    pub fn expiry(self, settings: &Settings) -> Option<Timestamp> {
        let facts = match self {
            _ if self.is_rotated(settings) => self.certificate_info(settings),
            Self::Server => certificate_file_info(settings.config.tls_cert_file.as_ref()?),
            Self::Client => kubeconfig_certificate_info(settings.kubeconfig.as_ref()?),
        };
        Some(facts?.not_after)
    }
}

fn certificate_file_info(path: &Path) -> Option<pki::CertificateInfo> {
    pki::inspect::facts(&std::fs::read_to_string(path).ok()?).ok()
}

fn kubeconfig_certificate_info(path: &Path) -> Option<pki::CertificateInfo> {
    pki::inspect::facts_of(client::kubeconfig::read(path).ok()?.identity?.cert.first()?).ok()
}

/// Replaces a file atomically, with mode 0600.
pub fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    let write = |temp_path: PathBuf| {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let mut file =
            std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temp_path)?;
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).and_then(|()| std::fs::rename(&temp_path, path))
    };
    write(path.with_extension("new")).with_context(|| format!("failed to write {}", path.display()))
}

pub async fn run(deps: Arc<dyn CertificateDeps>, client: kube::Client, role: Role) {
    // The serving certificate waits for the client certificate, or it would be requested with the bootstrap identity.
    while role == Role::Server
        && Role::Client.is_rotated(deps.settings())
        && Role::Client.certificate_info(deps.settings()).is_none()
    {
        tokio::time::sleep(RETRY_FIRST).await;
    }
    let mut retry = RETRY_FIRST;
    loop {
        let pem = std::fs::read_to_string(role.file(deps.settings())).unwrap_or_default();
        let names = if role == Role::Server { subject_alt_names(&*deps) } else { BTreeSet::new() };
        if !needs_renewal(&pem, &user(deps.settings()), &names, Timestamp::now()) {
            retry = RETRY_FIRST;
            tokio::time::sleep(CHECK_INTERVAL).await;
            continue;
        }
        let renewed = renew(deps.settings(), client.clone(), role, names).await;
        // The client certificate is retried often, because the node cannot authenticate without it.
        retry = if role == Role::Client && renewed.is_err() { retry.min(CHECK_INTERVAL) } else { retry };
        match renewed.and_then(|()| {
            if role == Role::Client { bootstrap::use_rotated_certificate(deps.settings()) } else { Ok(()) }
        }) {
            Ok(()) => tracing::info!(?role, "kubelet certificate renewed"),
            Err(error) => {
                kubelet_common::metrics::certificate_renewal_failed(role == Role::Server);
                tracing::warn!(?role, error = format!("{error:#}"), "failed to renew kubelet certificate");
            }
        }
        // The pause also follows a success, because a signer whose CA is about to expire issues certificates that are
        // due at once.
        tokio::time::sleep(retry).await;
        retry = (retry * 2).min(RETRY_MAX);
    }
}

fn user(settings: &Settings) -> String {
    format!("system:node:{}", settings.node_name)
}

fn subject_alt_names(deps: &dyn CertificateDeps) -> BTreeSet<String> {
    let node = deps.node().get().filter(|_| deps.settings().has_cloud);
    let cloud_addresses = node.and_then(|node| node.status.as_ref()?.addresses.clone());
    let cloud_addresses = cloud_addresses.into_iter().flatten().map(|one| one.address);
    deps.host_ips().into_iter().chain(cloud_addresses).chain([deps.settings().node_name.clone()]).collect()
}

fn needs_renewal(pem: &str, user: &str, names: &BTreeSet<String>, now: Timestamp) -> bool {
    let Ok(has) = pki::inspect::facts(pem) else { return true };
    has.common_name != user || has.renewal_due(now) || !names.iter().all(|name| has.names.contains(name))
}

pub(crate) async fn renew(
    settings: &Settings,
    client: kube::Client,
    role: Role,
    names: BTreeSet<String>,
) -> anyhow::Result<()> {
    let (signer, usage) = match role {
        Role::Server => ("kubernetes.io/kubelet-serving", "server auth"),
        Role::Client => ("kubernetes.io/kube-apiserver-client-kubelet", "client auth"),
    };
    let (api, leaf) =
        (&Api::<CertificateSigningRequest>::all(client), pki::Leaf::server(&user(settings), Vec::from_iter(names)));
    let (request, key) = pki::request::generate_csr(
        &pki::Leaf { organization: Some("system:nodes".to_owned()), ..leaf },
        Default::default(),
    )?;
    let request = k8s_openapi::ByteString(request.into_bytes());
    let spec = json!({"request": request, "signerName": signer, "usages": ["digital signature", usage]});
    let csr = serde_json::from_value(json!({"metadata": {"generateName": "csr-"}, "spec": spec}))?;
    let created = api.create(&PostParams::default(), &csr).await?;
    let (name, is_own) = (created.metadata.name.unwrap_or_default(), created.spec.username == Some(user(settings)));
    ensure!(
        is_own || role == Role::Client || settings.bootstrap_kubeconfig.is_none(),
        "CSR {name} was not created with the node's identity; the kubelet is not using its client certificate yet"
    );
    tracing::info!("waiting for CSR approval; to approve manually, run: kubectl certificate approve {name}");
    let pem = wait_for_certificate(api, &name).await?;
    let pair = pki::CertAndKey { cert_pem: pem.clone(), key_pem: key.clone() };
    ensure!(pair.is_matched(), "the certificate issued for CSR {name} is invalid or does not match the private key");
    role.store(settings, &format!("{pem}\n{key}"))
}

async fn wait_for_certificate(api: &Api<CertificateSigningRequest>, name: &str) -> anyhow::Result<String> {
    let one = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let (mut events, mut is_listed) = (client::informer::events(api.clone(), one).boxed(), false);
    loop {
        let status = match events.next().await.context("CSR watch closed unexpectedly")? {
            Ok(Event::Apply(request) | Event::InitApply(request)) => request.status.unwrap_or_default(),
            Ok(Event::Delete(_)) => bail!("CSR {name} was deleted"),
            Ok(Event::InitDone) if !is_listed => bail!("CSR {name} was deleted"),
            Ok(Event::Init) => {
                is_listed = false;
                continue;
            }
            Ok(Event::InitDone) | Err(_) => continue,
        };
        is_listed = true;
        if let Some(end) = status.conditions.iter().flatten().find(|it| matches!(&*it.type_, "Denied" | "Failed")) {
            bail!("CSR {name}: {}: {}", end.type_, end.message.as_deref().unwrap_or_default());
        }
        if let Some(pem) = status.certificate.filter(|pem| !pem.0.is_empty()) {
            return Ok(String::from_utf8(pem.0)?);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_renewed_when_old_or_issued_for_another_node() {
        let now = Timestamp::now();
        let authority = pki::Authority::load(&pki::Authority::create("ca", now).expect("made")).expect("loads");
        let pem =
            authority.issue(&pki::Leaf::server("me", vec!["n".into(), "10.0.0.1".into()]), now).expect("made").cert_pem;
        let due = |user, address: &str, at| needs_renewal(&pem, user, &["n".into(), address.into()].into(), at);
        let late = pki::inspect::facts(&pem).expect("a certificate").not_after - Duration::from_secs(3600);
        assert!(!due("me", "10.0.0.1", now));
        assert!(due("other", "10.0.0.1", now) && due("me", "10.0.0.2", now) && due("me", "10.0.0.1", late));
    }
}
