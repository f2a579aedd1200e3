//! Creates CAs and issues certificates.

use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyUsagePurpose, PublicKeyData as _, SanType,
};

use crate::error::Error;
use crate::key::{Algorithm, PrivateKey};
use crate::{inspect, key};

/// As in kubeadm, CAs are valid for ten years and leaf certificates for one.
pub const AUTHORITY_LIFETIME: SignedDuration = SignedDuration::from_hours(10 * 365 * 24);
pub const LEAF_LIFETIME: SignedDuration = SignedDuration::from_hours(365 * 24);
/// Certificates are backdated by this much to allow for clock skew, but by at most a tenth of their lifetime.
const BACKDATE: SignedDuration = SignedDuration::from_mins(5);

/// A certificate with its key, both in PEM.
#[derive(Clone)]
pub struct CertAndKey {
    pub cert_pem: String,
    pub key_pem: String,
}

impl CertAndKey {
    /// Returns whether the key matches the certificate. A key of an unsupported type is assumed to match.
    pub fn is_matched(&self) -> bool {
        let is_of =
            |key: PrivateKey| inspect::facts(&self.cert_pem).is_ok_and(|facts| facts.public_key == key.der_bytes());
        key::private_key(self.key_pem.as_bytes()).map_or(true, is_of)
    }
}

/// Omits the key, so that it is never logged.
impl std::fmt::Debug for CertAndKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pair").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
    /// For store members, which use one certificate as both server and client.
    Both,
}

/// The subject, names and usage of a leaf certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
    /// The user name of a client.
    pub common_name: String,
    /// The group of a client.
    pub organization: Option<String>,
    /// IP addresses and DNS names of a server.
    pub names: Vec<String>,
    pub usage: Usage,
}

impl Leaf {
    pub fn client(user: &str, group: Option<&str>) -> Self {
        let organization = group.map(ToOwned::to_owned);
        Self { common_name: user.to_owned(), organization, names: Vec::new(), usage: Usage::Client }
    }

    pub fn server(common_name: &str, names: Vec<String>) -> Self {
        Self { common_name: common_name.to_owned(), organization: None, names, usage: Usage::Server }
    }
}

/// A CA with its key. All certificates are signed here.
pub struct Authority {
    cert_pem: String,
    pub(crate) issuer: Issuer<'static, PrivateKey>,
    pub(crate) key_algorithm: Algorithm,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}

impl Authority {
    /// Generates a self-signed CA.
    pub fn create(common_name: &str, now: Timestamp) -> Result<CertAndKey, Error> {
        Self::create_with(common_name, Algorithm::default(), AUTHORITY_LIFETIME, now)
    }

    /// Generates a self-signed CA with a key of the given type.
    pub fn create_with(
        common_name: &str,
        algorithm: Algorithm,
        lifetime: SignedDuration,
        now: Timestamp,
    ) -> Result<CertAndKey, Error> {
        let mut params = params(common_name, now, lifetime)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::KeyCertSign];
        params.subject_alt_names = vec![SanType::DnsName(common_name.try_into()?)];
        let key = algorithm.generate()?;
        let cert = params.self_signed(&key)?;
        Ok(CertAndKey { cert_pem: cert.pem(), key_pem: key.serialize_pem() })
    }

    /// Loads a CA. During a rotation the PEM holds several certificates, and the one that matches the key is used.
    pub fn load(pair: &CertAndKey) -> Result<Self, Error> {
        let key = key::private_key(pair.key_pem.as_bytes())?;
        let is_own = |pem: &&str| inspect::facts(pem).is_ok_and(|facts| facts.public_key == key.der_bytes());
        let cert_pem = inspect::each(&pair.cert_pem).find(is_own).ok_or(Error::Unpaired)?.to_owned();
        let issuer = Issuer::from_ca_cert_pem(&cert_pem, key)?;
        Ok(Self { cert_pem, issuer, key_algorithm: Algorithm::default() })
    }

    /// Sets the type of the keys generated for the certificates that this CA issues.
    #[must_use]
    pub fn with_key_algorithm(self, key_algorithm: Algorithm) -> Self {
        Self { key_algorithm, ..self }
    }

    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Sets the validity period to start now and last `lifetime`, but not beyond the expiry of the CA.
    pub(crate) fn set_validity(
        &self,
        params: &mut CertificateParams,
        lifetime: SignedDuration,
        now: Timestamp,
    ) -> Result<(), Error> {
        let end = now.checked_add(lifetime).map_err(|_| Error::Time)?;
        let own = inspect::facts(&self.cert_pem)?;
        if own.expired(now) {
            return Err(Error::Expired(own.not_after));
        }
        params.not_before = backdated(now, lifetime)?;
        params.not_after = to_offset_date_time(end.min(own.not_after))?;
        Ok(())
    }

    pub fn issue(&self, leaf: &Leaf, now: Timestamp) -> Result<CertAndKey, Error> {
        self.issue_for(leaf, LEAF_LIFETIME, now)
    }

    pub fn issue_for(&self, leaf: &Leaf, lifetime: SignedDuration, now: Timestamp) -> Result<CertAndKey, Error> {
        let mut params = params(&leaf.common_name, now, lifetime)?;
        if let Some(organization) = &leaf.organization {
            params.distinguished_name.push(DnType::OrganizationName, organization.as_str());
        }
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages = match leaf.usage {
            Usage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
            Usage::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
            Usage::Both => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
        };
        params.subject_alt_names = leaf.names.iter().map(|name| alternative_name(name)).collect::<Result<_, _>>()?;
        let key = self.key_algorithm.generate()?;
        let draft = params.signed_by(&key, &self.issuer)?;
        Ok(CertAndKey { cert_pem: self.re_sign(draft.der(), None)?, key_pem: key.serialize_pem() })
    }
}

/// Generates the key that signs ServiceAccount tokens. Returns the private and the public key in PEM.
pub fn service_account_keys() -> Result<(String, String), Error> {
    service_account_keys_with(Algorithm::default())
}

/// Generates a ServiceAccount key of the given type. Returns the private and the public key in PEM.
pub fn service_account_keys_with(algorithm: Algorithm) -> Result<(String, String), Error> {
    let key = algorithm.generate()?;
    Ok((key.serialize_pem(), key.public_key_pem()))
}

pub(crate) fn alternative_name(name: &str) -> Result<SanType, Error> {
    if let Ok(ip) = name.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }
    name.try_into().map(SanType::DnsName).map_err(|_| Error::Name(name.to_owned()))
}

fn params(common_name: &str, now: Timestamp, lifetime: SignedDuration) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = backdated(now, lifetime)?;
    params.not_after = to_offset_date_time(now.checked_add(lifetime).map_err(|_| Error::Time)?)?;
    Ok(params)
}

fn backdated(now: Timestamp, lifetime: SignedDuration) -> Result<time::OffsetDateTime, Error> {
    to_offset_date_time(now.checked_sub(BACKDATE.min(lifetime / 10)).map_err(|_| Error::Time)?)
}

pub(crate) fn to_offset_date_time(at: Timestamp) -> Result<time::OffsetDateTime, Error> {
    time::OffsetDateTime::from_unix_timestamp(at.as_second()).map_err(|_| Error::Time)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect;

    #[test]
    fn a_leaf_names_its_user_group_and_addresses() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a date");
        let ca = Authority::load(&Authority::create("kubernetes", now).expect("made")).expect("loaded");
        let leaf = Leaf {
            names: vec!["10.96.0.1".into(), "kubernetes.default".into()],
            usage: Usage::Both,
            ..Leaf::client("system:node:a", Some("system:nodes"))
        };
        let facts = inspect::facts(&ca.issue(&leaf, now).expect("issued").cert_pem).expect("parsed");
        assert_eq!(facts.common_name, "system:node:a");
        assert_eq!(facts.organizations, ["system:nodes"]);
        assert_eq!(facts.names, ["10.96.0.1", "kubernetes.default"]);
        assert!(facts.is_signed_by(ca.cert_pem()));
        assert_eq!(facts.not_after.duration_since(now), LEAF_LIFETIME);
        let other = Authority::create("kubernetes", now).expect("made");
        assert!(!facts.is_signed_by(&other.cert_pem));
    }

    #[test]
    fn a_bad_name_is_named() {
        let now = Timestamp::UNIX_EPOCH;
        let ca = Authority::load(&Authority::create("kubernetes", now).expect("made")).expect("loaded");
        let error = ca.issue(&Leaf::server("x", vec!["ä b".into()]), now).expect_err("refused");
        assert!(error.to_string().contains("ä b"), "{error}");
    }
}
