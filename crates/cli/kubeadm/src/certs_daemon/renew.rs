//! Renews a host's certificates. A control-plane node signs its own, and a worker submits CSRs.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use client::kubeconfig::Kubeconfig;
use host_setup::certs::{self, RenewalPolicy};
use host_setup::rest::{Api, SIGNING_REQUESTS, has_condition};
use host_setup::{files, system};
use jiff::{SignedDuration, Timestamp};
use pki::{CertAndKey, Leaf, Usage};
use serde_json::json;

use super::approve::{CLIENT, CURRENT_CERTIFICATE, KUBELET_CLIENT, KUBELET_SERVING};
use crate::cluster_state::ClusterState;
use crate::config::{Host, Servers};
use crate::{paths, revocation};

const KUBELET_KUBECONFIG: &str = "kubelet.conf";
const CSR_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// Adds the files that it writes to `written`. With `token`, a node without a valid certificate requests one.
pub fn ensure(
    host: &Host,
    servers: &Servers,
    renew: RenewalPolicy,
    token: Option<&Kubeconfig>,
    written: &mut Vec<PathBuf>,
) -> anyhow::Result<()> {
    let was_removed = token.is_some() && is_rejected(KUBELET_KUBECONFIG);
    issue(host, &host.wanted(servers), if was_removed { RenewalPolicy::Always } else { renew }, token, written)?;
    if was_removed {
        restart_kubelet();
    }
    Ok(())
}

/// Replaces revoked certificates, and publishes the daemon keys so that the removal of another host spares them.
///
/// A worker needs a valid kubelet certificate for this, and a control-plane node must be among `servers`.
pub fn replace_revoked(api: &Api, host: &Host, servers: &Servers, written: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    if host.is_control_plane && servers.get(host.name()) != Some(&host.address()) {
        return Ok(());
    }
    let is_replaceable = |file: &str| {
        revocation::DAEMON_KUBECONFIGS.contains(&file) || (host.is_control_plane && file == KUBELET_KUBECONFIG)
    };
    let mut wanted = certs::RequiredCredentials { certificates: Vec::new(), ..host.wanted(servers) };
    wanted.kubeconfigs.retain(|kubeconfig| is_replaceable(&kubeconfig.file) && is_rejected(&kubeconfig.file));
    issue(host, &wanted, RenewalPolicy::Always, None, written)?;
    for file in wanted.kubeconfigs.iter().map(|kubeconfig| kubeconfig.file.as_str()) {
        ensure!(!is_rejected(file), "the API server rejects the renewed certificate in {file}: check the clocks");
        if file == KUBELET_KUBECONFIG {
            restart_kubelet();
        }
    }
    revocation::publish_daemon_keys(api, host)
}

fn is_rejected(kubeconfig: &str) -> bool {
    Api::from_file(&paths::etc(kubeconfig)).is_ok_and(|api| api.is_unauthorized())
}

/// A running kubelet does not recreate its deleted Node.
fn restart_kubelet() {
    if let Err(error) = system::systemctl("try-restart", &["kubelet"]) {
        tracing::warn!(%error, "failed to restart the kubelet after replacing its revoked certificate");
    }
}

pub fn issue(
    host: &Host,
    wanted: &certs::RequiredCredentials,
    renew: RenewalPolicy,
    token: Option<&Kubeconfig>,
    written: &mut Vec<PathBuf>,
) -> anyhow::Result<()> {
    let now = Timestamp::now();
    if host.is_control_plane {
        certs::redate_cas(&wanted.dirs.certs, certs::TIME_ZONE_ERROR, now, written)?;
        let sign = certs::signer(&wanted.dirs, host.key_algorithm(), host.certificate_validity(), now);
        let Some(endpoint) = host.virtual_endpoint() else { return wanted.ensure(&sign, renew, now, written) };
        // kubectl cannot fail over by itself, so only the administrators' kubeconfigs name the virtual IP.
        let mut daemons = wanted.clone();
        let kubeconfigs = daemons.kubeconfigs.extract_if(.., |one| one.file.ends_with("admin.conf")).collect();
        let server = format!("https://{endpoint}");
        let admins = certs::RequiredCredentials { server, kubeconfigs, certificates: Vec::new(), ..wanted.clone() };
        return daemons.ensure(&sign, renew, now, written).and(admins.ensure(&sign, renew, now, written));
    }
    let request = |_, leaf: &Leaf| {
        if let Some(token) = token.filter(|_| signer(leaf) == KUBELET_CLIENT) {
            return request_certificate(
                &Api::with_static_credentials(token.clone())?,
                leaf,
                host.key_algorithm(),
                false,
            );
        }
        let own = certs::embedded(&files::text(paths::etc(KUBELET_KUBECONFIG))?)
            .context("kubelet.conf has no embedded client certificate")?;
        let facts = pki::inspect::facts(&own.cert_pem)?;
        let has_expired = !(facts.not_before..facts.not_after).contains(&Timestamp::now());
        ensure!(
            !has_expired || signer(leaf) == KUBELET_CLIENT,
            "the client certificate in kubelet.conf has expired or is not valid yet, and must be renewed first"
        );
        request_certificate(&connect_as_node(wanted, &own, has_expired)?, leaf, host.key_algorithm(), has_expired)
    };
    let has_signer_clock = has_postdated_certificate(&wanted.dirs, now) && agrees_with_server(host, now);
    certs::RequiredCredentials { has_signer_clock, ..wanted.clone() }.ensure(&request, renew, now, written)
}

fn has_postdated_certificate(dirs: &certs::Dirs, now: Timestamp) -> bool {
    certs::each_expiration(dirs).into_iter().flatten().any(|one| !one.is_ca() && one.facts.not_before > now)
}

/// A worker whose clock is behind must not renew a certificate that is not valid yet: the next would be no better.
fn agrees_with_server(host: &Host, now: Timestamp) -> bool {
    host.api().and_then(|api| api.server_time()).is_ok_and(|time| time.duration_since(now).abs() < MAX_CLOCK_SKEW)
}

/// Connects as the node with the latest CAs and servers, which its kubeconfig may still lack. If its certificate has
/// expired, it cannot look for a restored cluster, so the former servers are tried too, last.
fn connect_as_node(wanted: &certs::RequiredCredentials, own: &CertAndKey, has_expired: bool) -> anyhow::Result<Api> {
    let former = if has_expired { ClusterState::cached()?.former } else { Vec::new() };
    let (bundle, own) = (files::text(paths::CA)?, (own.cert_pem.as_bytes(), own.key_pem.as_bytes()));
    let mut config = Kubeconfig::from_pem(wanted.server.parse()?, Some(bundle.as_bytes()), Some(own))?;
    config.others = [wanted.others.clone(), former].concat();
    Api::with_static_credentials(config)
}

/// Returns only the certificate's PEM block, even if the file also holds a key.
fn current_serving_certificate() -> Option<String> {
    const PEM_END: &str = "-----END CERTIFICATE-----";
    let text = files::text(paths::etc("pki/kubelet.crt")).ok()?;
    let (block, _) = text[text.find("-----BEGIN CERTIFICATE-----")?..].split_once(PEM_END)?;
    Some(format!("{block}{PEM_END}\n"))
}

fn signer(leaf: &Leaf) -> &'static str {
    match leaf.usage {
        Usage::Client if leaf.organization.is_some() => KUBELET_CLIENT,
        Usage::Client => CLIENT,
        Usage::Server | Usage::Both => KUBELET_SERVING,
    }
}

/// Requests a certificate through a CSR. The first CA of the host's bundle must have signed it, or the host would
/// report a rotation stage too early. If its certificate `has_expired`, any CA of the bundle is accepted, because the
/// host cannot fetch the current order.
fn request_certificate(
    api: &Api,
    leaf: &Leaf,
    algorithm: pki::key::Algorithm,
    has_expired: bool,
) -> anyhow::Result<CertAndKey> {
    let (request, key_pem) = pki::request::generate_csr(leaf, algorithm)?;
    let usages = ["digital signature", if leaf.usage == Usage::Client { "client auth" } else { "server auth" }];
    let spec = json!({"request": BASE64_STANDARD.encode(request), "signerName": signer(leaf), "usages": usages});
    let mut metadata = json!({"generateName": "csr-"});
    if signer(leaf) == KUBELET_SERVING
        && let Some(current) = current_serving_certificate()
    {
        metadata["annotations"] = json!({CURRENT_CERTIFICATE: current});
    }
    let created = api.post(SIGNING_REQUESTS, &json!({"metadata": metadata, "spec": spec}))?;
    let name = api::meta::name(&created);
    let status = system::retry(CSR_TIMEOUT, || {
        let mut now = api.get(&format!("{SIGNING_REQUESTS}/{name}"))?;
        let is_over =
            now["status"]["certificate"].is_string() || has_condition(&now, "Denied") || has_condition(&now, "Failed");
        ensure!(
            is_over,
            "CertificateSigningRequest {name} has not been signed: check that no API server, Service or other Node uses this \
             node's name or address, and that kube-certs and kube-controller-manager are running on a control-plane \
             node. If a Service lists this node's address, retry and run `kubectl certificate approve` on the new request"
        );
        Ok(now["status"].take())
    })?;
    let Some(issued) = status["certificate"].as_str() else {
        bail!("CertificateSigningRequest {name} was denied or failed: {}", status["conditions"])
    };
    let cert_pem = String::from_utf8(BASE64_STANDARD.decode(issued)?)?;
    let (facts, bundle) = (pki::inspect::facts(&cert_pem)?, files::text(paths::CA)?);
    let position = pki::inspect::each(&bundle).position(|authority| facts.is_signed_by(authority));
    ensure!(
        position.is_some_and(|position| position == 0 || has_expired),
        "the certificate issued for CertificateSigningRequest {name} is not signed by the first CA in this node's \
         ca.crt; a CA rotation may be in progress"
    );
    Ok(CertAndKey { cert_pem, key_pem })
}
