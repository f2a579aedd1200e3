//! Reads the subject, names and validity of certificates.

use std::net::IpAddr;

use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::error::Error;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    pub common_name: String,
    pub organizations: Vec<String>,
    pub names: Vec<String>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub(crate) public_key: Vec<u8>,
    /// The SHA-256 of the SubjectPublicKeyInfo in hex, as kubeadm uses to pin CAs (RFC 7469).
    pub pin: String,
    pub(crate) der: Vec<u8>,
}

impl CertificateInfo {
    /// Returns when to renew: after three fifths of the lifetime, so that renewal completes before two thirds.
    pub fn renewal_time(&self) -> Timestamp {
        self.not_before + self.not_after.duration_since(self.not_before) * 3 / 5
    }

    pub fn renewal_due(&self, now: Timestamp) -> bool {
        now >= self.renewal_time()
    }

    pub fn expired(&self, now: Timestamp) -> bool {
        now >= self.not_after
    }

    pub fn is_signed_by(&self, authority_pem: &str) -> bool {
        let Ok(authority) = der(authority_pem) else { return false };
        let (Ok((_, leaf)), Ok((_, authority))) =
            (X509Certificate::from_der(&self.der), X509Certificate::from_der(&authority))
        else {
            return false;
        };
        let signed = leaf.tbs_certificate.as_ref();
        crate::signature::verify(authority.public_key(), &leaf.signature_algorithm, &leaf.signature_value, signed)
            .is_ok()
    }
}

fn der(pem: &str) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| Error::Parse(e.to_string()))
}

/// The certificates of a bundle, each as PEM.
pub fn each(bundle: &str) -> impl Iterator<Item = &str> {
    const END: &str = "-----END CERTIFICATE-----";
    bundle.match_indices("-----BEGIN CERTIFICATE-----").filter_map(|(at, _)| {
        let end = at + bundle[at..].find(END)? + END.len();
        Some(&bundle[at..end + usize::from(bundle[end..].starts_with('\n'))])
    })
}

/// Reads the first certificate of a PEM text.
pub fn facts(pem: &str) -> Result<CertificateInfo, Error> {
    facts_of(&der(pem)?)
}

pub fn facts_of(der: &[u8]) -> Result<CertificateInfo, Error> {
    let (_, cert) = X509Certificate::from_der(der).map_err(|e| Error::Parse(e.to_string()))?;
    let subject = cert.subject();
    let common_name = subject.iter_common_name().find_map(|value| value.as_str().ok()).unwrap_or_default();
    let organizations = subject.iter_organization().filter_map(|value| value.as_str().ok());
    let names = match cert.subject_alternative_name() {
        Ok(Some(names)) => names.value.general_names.iter().filter_map(san_text).collect(),
        _ => Vec::new(),
    };
    let time = |at: x509_parser::time::ASN1Time| Timestamp::from_second(at.timestamp()).map_err(|_| Error::Time);
    Ok(CertificateInfo {
        common_name: common_name.to_owned(),
        organizations: organizations.map(str::to_owned).collect(),
        names,
        not_before: time(cert.validity().not_before)?,
        // "No expiry" is the last second of 9999 (RFC 5280, 4.1.2.5), which is a day beyond `Timestamp::MAX`.
        not_after: time(cert.validity().not_after).unwrap_or(Timestamp::MAX),
        public_key: cert.public_key().subject_public_key.data.to_vec(),
        pin: hex::encode(digest(&SHA256, cert.public_key().raw)),
        der: der.to_vec(),
    })
}

fn san_text(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(v4) => Some(IpAddr::from(v4).to_string()),
            Err(_) => <[u8; 16]>::try_from(*bytes).ok().map(|v6| IpAddr::from(v6).to_string()),
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_may_never_end() {
        let (key, mut params) = (
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
            rcgen::CertificateParams::default(),
        );
        params.not_after = rcgen::date_time_ymd(9999, 12, 31);
        let read = facts(&params.self_signed(&key).expect("signed").pem()).expect("read");
        assert!(read.not_after == Timestamp::MAX && !read.renewal_due(Timestamp::UNIX_EPOCH));
    }
}
