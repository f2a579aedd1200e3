//! Whether who calls the peers' port may be a member, beside what the handshake has verified: by the name in its certificate,
//! and by the addresses and DNS names there, one of which must be where it calls from. A certificate without any is good
//! everywhere, as with etcd.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_resolver::proto::rr::{RData, Record};
use hickory_resolver::{ResolverBuilder, TokioResolver};
use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

/// The name in a client's certificate, which the handshake has verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommonName(pub Arc<str>);

pub fn common_name(certificate: &CertificateDer<'_>) -> Option<CommonName> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    // Of several the last one, as in Go.
    let name = certificate.subject().iter_common_name().last()?.as_str().ok()?;
    (!name.is_empty()).then(|| CommonName(name.into()))
}

#[derive(Debug, Clone, Default)]
pub struct Members {
    /// Nobody else is served.
    pub only: Option<Arc<str>>,
    /// Certificates are good wherever they are shown.
    pub from_anywhere: bool,
}

impl Members {
    pub async fn admit(&self, certificate: &CertificateDer<'_>, from: IpAddr) -> Result<(), String> {
        if let Some(only) = &self.only
            && common_name(certificate).is_none_or(|name| name.0 != *only)
        {
            return Err(format!("the peer certificate's common name is not {only} (--peer-cert-allowed-cn)"));
        }
        if self.from_anywhere {
            return Ok(());
        }
        let (addresses, names) = places(certificate).ok_or("cannot parse the peer certificate")?;
        let from = from.to_canonical();
        if addresses.contains(&from) || (addresses.is_empty() && names.is_empty()) || is_called(from, &names).await {
            return Ok(());
        }
        Err(format!("the peer certificate is valid for {addresses:?} and {names:?}, not for {from}"))
    }
}

fn places(certificate: &CertificateDer<'_>) -> Option<(Vec<IpAddr>, Vec<String>)> {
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

/// Whether an address has one of the names, or one of the names leads to it. `*.x` is any name below `x`.
async fn is_called(from: IpAddr, names: &[String]) -> bool {
    if names.is_empty() {
        return false;
    }
    let reverse = async { names_of(from).await.iter().any(|called| names.iter().any(|name| covers(name, called))) };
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
    // Neither waits for the other: there are resolvers that answer one of them only.
    tokio::select! {
        true = reverse => true,
        true = forward => true,
        else => false,
    }
}

fn covers(name: &str, called: &str) -> bool {
    name.strip_prefix('*').map_or(name == called, |below| called.ends_with(below))
}

/// All that the hosts file, or else DNS, calls an address: a pod behind two services has two names.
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
    async fn a_member_calls_from_where_its_certificate_is_for() {
        let check = async |places: &[&str], from: &str, members: &Members, expected: bool| {
            let names: Vec<String> = places.iter().map(ToString::to_string).collect();
            let mut params = CertificateParams::new(names).expect("names");
            params.distinguished_name.push(DnType::CommonName, "member");
            let certificate = params
                .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
                .expect("a certificate");
            let admitted = members.admit(certificate.der(), from.parse().expect("an address")).await;
            assert_eq!(admitted.is_ok(), expected, "{places:?} from {from}: {admitted:?}");
        };
        let all = Members::default();
        check(&[], "10.0.0.1", &all, true).await;
        check(&["10.0.0.1"], "10.0.0.1", &all, true).await;
        check(&["10.0.0.1"], "::ffff:10.0.0.1", &all, true).await;
        check(&["10.0.0.2"], "10.0.0.1", &all, false).await;
        check(&["10.0.0.2", "localhost"], "127.0.0.1", &all, true).await;
        check(&["*.invalid", "LOCALHOST"], "127.0.0.1", &all, true).await;
        check(&["elsewhere.invalid"], "127.0.0.1", &all, false).await;
        check(&["10.0.0.2"], "10.0.0.1", &Members { from_anywhere: true, ..all.clone() }, true).await;
        check(&[], "10.0.0.1", &Members { only: Some("member".into()), ..all.clone() }, true).await;
        check(&[], "10.0.0.1", &Members { only: Some("other".into()), ..all }, false).await;
        assert!(covers("*.etcd.svc", "a.etcd.svc") && !covers("*.etcd.svc", "etcd.svc") && covers("a", "a"));
    }
}
