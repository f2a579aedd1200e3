//! Checks the certificate of a peer, after the TLS handshake has verified its chain.
//!
//! The common name must match `--peer-cert-allowed-cn`, and one of the IP or DNS SANs must match the address that the
//! peer connects from. As in etcd, a certificate without SANs is accepted from any address.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_resolver::proto::rr::{RData, Record};
use hickory_resolver::{ResolverBuilder, TokioResolver};
use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

/// The common name of a verified client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommonName(pub Arc<str>);

pub fn common_name(certificate: &CertificateDer<'_>) -> Option<CommonName> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    // If there are several common names, Go uses the last.
    let name = certificate.subject().iter_common_name().last()?.as_str().ok()?;
    (!name.is_empty()).then(|| CommonName(name.into()))
}

#[derive(Debug, Clone, Default)]
pub struct PeerCertPolicy {
    /// The common name that peers must have (`--peer-cert-allowed-cn`).
    pub allowed_cn: Option<Arc<str>>,
    /// Skips the check of SANs against the peer's address.
    pub skip_san_verification: bool,
}

impl PeerCertPolicy {
    pub async fn verify(&self, certificate: &CertificateDer<'_>, from: IpAddr) -> Result<(), String> {
        if let Some(allowed_cn) = &self.allowed_cn
            && common_name(certificate).is_none_or(|name| name.0 != *allowed_cn)
        {
            return Err(format!("the peer certificate's common name is not {allowed_cn} (--peer-cert-allowed-cn)"));
        }
        if self.skip_san_verification {
            return Ok(());
        }
        let (addresses, names) = subject_alt_names(certificate).ok_or("cannot parse the peer certificate")?;
        let from = from.to_canonical();
        if addresses.contains(&from) || (addresses.is_empty() && names.is_empty()) || resolves_to(from, &names).await {
            return Ok(());
        }
        Err(format!("the peer certificate is valid for {addresses:?} and {names:?}, not for {from}"))
    }
}

fn subject_alt_names(certificate: &CertificateDer<'_>) -> Option<(Vec<IpAddr>, Vec<String>)> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let (mut addresses, mut names) = (Vec::new(), Vec::new());
    let given = parsed.subject_alternative_name().ok()?;
    for name in given.iter().flat_map(|given| &given.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push(name.to_ascii_lowercase()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                addresses.extend(v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)));
            }
            _ => {}
        }
    }
    Some((addresses, names))
}

/// Returns whether a reverse or forward DNS lookup connects the address to one of the names. `*.x` matches any name
/// below `x`.
async fn resolves_to(from: IpAddr, names: &[String]) -> bool {
    if names.is_empty() {
        return false;
    }
    let reverse = async { names_of(from).await.iter().any(|resolved| names.iter().any(|name| covers(name, resolved))) };
    let forward = async {
        for name in names.iter().filter(|name| !name.starts_with("*.")) {
            if let Ok(mut found) = tokio::net::lookup_host((name.as_str(), 0)).await
                && found.any(|address| address.ip().to_canonical() == from)
            {
                return true;
            }
        }
        false
    };
    // The lookups run concurrently, because some resolvers answer only one of them.
    tokio::select! {
        true = reverse => true,
        true = forward => true,
        else => false,
    }
}

fn covers(name: &str, resolved: &str) -> bool {
    name.strip_prefix('*').map_or(name == resolved, |below| resolved.ends_with(below))
}

/// Returns all names of an address, from the hosts file or else DNS. A pod behind two Services has two names.
async fn names_of(address: IpAddr) -> Vec<String> {
    let Ok(resolver) = TokioResolver::builder_tokio().and_then(ResolverBuilder::build) else { return Vec::new() };
    let Ok(found) = resolver.reverse_lookup(address).await else { return Vec::new() };
    let name = |record: &Record| match &record.data {
        RData::PTR(name) => Some(name.to_ascii().trim_end_matches('.').to_ascii_lowercase()),
        _ => None,
    };
    found.answers().iter().filter_map(name).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[tokio::test]
    async fn a_peer_must_connect_from_an_address_in_its_certificate() {
        let check = async |subject_alt_names: &[&str], from: &str, members: &PeerCertPolicy, expected: bool| {
            let names: Vec<String> = subject_alt_names.iter().map(ToString::to_string).collect();
            let mut params = CertificateParams::new(names).expect("names");
            params.distinguished_name.push(DnType::CommonName, "member");
            let certificate = params
                .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
                .expect("a certificate");
            let admitted = members.verify(certificate.der(), from.parse().expect("an address")).await;
            assert_eq!(admitted.is_ok(), expected, "{subject_alt_names:?} from {from}: {admitted:?}");
        };
        let all = PeerCertPolicy::default();
        check(&[], "10.0.0.1", &all, true).await;
        check(&["10.0.0.1"], "10.0.0.1", &all, true).await;
        check(&["10.0.0.1"], "::ffff:10.0.0.1", &all, true).await;
        check(&["10.0.0.2"], "10.0.0.1", &all, false).await;
        check(&["10.0.0.2", "localhost"], "127.0.0.1", &all, true).await;
        check(&["*.invalid", "LOCALHOST"], "127.0.0.1", &all, true).await;
        check(&["elsewhere.invalid"], "127.0.0.1", &all, false).await;
        check(&["10.0.0.2"], "10.0.0.1", &PeerCertPolicy { skip_san_verification: true, ..all.clone() }, true).await;
        check(&[], "10.0.0.1", &PeerCertPolicy { allowed_cn: Some("member".into()), ..all.clone() }, true).await;
        check(&[], "10.0.0.1", &PeerCertPolicy { allowed_cn: Some("other".into()), ..all }, false).await;
        assert!(covers("*.etcd.svc", "a.etcd.svc") && !covers("*.etcd.svc", "etcd.svc") && covers("a", "a"));
    }
}
