//! Creates, parses and signs certificate signing requests (CSRs).

mod der;

use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, PublicKeyData,
    SanType, SerialNumber, SignatureAlgorithm, SigningKey as _,
};
use ring::rand::{SecureRandom as _, SystemRandom};
use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, GeneralName, SubjectPublicKeyInfo, X509CertificationRequest};
use x509_parser::public_key::PublicKey;

use crate::authority::{self, Authority, CertAndKey, Leaf};
use crate::error::Error;
use crate::inspect;
use crate::key::{self, Algorithm};

/// The size limit of a CSR in DER. Its certificate must fit beside it in the store, and into a TLS handshake.
const MAX_BYTES: usize = 64 << 10;

/// The positions of fields in a TBSCertificate (RFC 5280, 4.1).
const TBS_ALGORITHM_INDEX: usize = 2;
const TBS_ISSUER_INDEX: usize = 3;
const TBS_VALIDITY_INDEX: usize = 4;
const TBS_SUBJECT_INDEX: usize = 5;
const TBS_KEY_INDEX: usize = 6;
const VERSION_TAG: u8 = 0xA0;

/// The key usages, by their names in the Kubernetes API.
const KEY_USAGES: [(&str, KeyUsagePurpose); 9] = [
    ("signing", KeyUsagePurpose::DigitalSignature),
    ("digital signature", KeyUsagePurpose::DigitalSignature),
    ("content commitment", KeyUsagePurpose::ContentCommitment),
    ("key encipherment", KeyUsagePurpose::KeyEncipherment),
    ("data encipherment", KeyUsagePurpose::DataEncipherment),
    ("key agreement", KeyUsagePurpose::KeyAgreement),
    ("crl sign", KeyUsagePurpose::CrlSign),
    ("encipher only", KeyUsagePurpose::EncipherOnly),
    ("decipher only", KeyUsagePurpose::DecipherOnly),
];
const EXTENDED_KEY_USAGES: [(&str, ExtendedKeyUsagePurpose); 7] = [
    ("any", ExtendedKeyUsagePurpose::Any),
    ("server auth", ExtendedKeyUsagePurpose::ServerAuth),
    ("client auth", ExtendedKeyUsagePurpose::ClientAuth),
    ("code signing", ExtendedKeyUsagePurpose::CodeSigning),
    ("email protection", ExtendedKeyUsagePurpose::EmailProtection),
    ("timestamping", ExtendedKeyUsagePurpose::TimeStamping),
    ("ocsp signing", ExtendedKeyUsagePurpose::OcspSigning),
];

/// The subject of a CSR, and the number of alternative names that it requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    pub common_name: String,
    pub organizations: Vec<String>,
    /// The number of DNS names and IP addresses.
    pub hosts: usize,
    /// The number of email addresses and URIs.
    pub others: usize,
}

/// The parts of a CSR that are copied to the certificate. All other extensions are ignored.
struct Request {
    subject: Subject,
    names: Vec<SanType>,
    /// The subject in DER, as it is signed.
    raw_subject: Vec<u8>,
    raw_key: Vec<u8>,
}

fn invalid_request(why: impl ToString) -> Error {
    Error::Request(why.to_string())
}

/// Checks that a CSR in DER is signed by its own key, and is encoded so that all parsers read it alike.
///
/// Accepts RSA keys from 1,024 bits, because the key size is each signer's policy. [`Authority::sign`] needs 2,048.
pub fn check(der: &[u8]) -> Result<(), Error> {
    decode(der, SmallRsaPolicy::Accept).map(drop)
}

fn read(pem: &str) -> Result<Request, Error> {
    decode(&parse_x509_pem(pem.as_bytes()).map_err(invalid_request)?.1.contents, SmallRsaPolicy::Reject)
}

/// How to treat an RSA key of fewer than 2,048 bits.
#[derive(Clone, Copy, PartialEq)]
enum SmallRsaPolicy {
    Accept,
    Reject,
}

fn decode(der: &[u8], small_rsa: SmallRsaPolicy) -> Result<Request, Error> {
    if der.len() > MAX_BYTES {
        return Err(invalid_request(format!("larger than {MAX_BYTES} bytes")));
    }
    let (rest, request) = X509CertificationRequest::from_der(der).map_err(invalid_request)?;
    if !rest.is_empty() {
        return Err(invalid_request("trailing data after the request"));
    }
    let info = &request.certification_request_info;
    let is_small = matches!(info.subject_pki.parsed(), Ok(PublicKey::RSA(rsa)) if rsa.modulus.len() < 2048 / 8);
    if is_small && small_rsa == SmallRsaPolicy::Reject {
        return Err(invalid_request("RSA key has fewer than 2048 bits"));
    }
    check_key(&info.subject_pki)?;
    let verify = if is_small { crate::signature::verify_small_rsa } else { crate::signature::verify };
    verify(&info.subject_pki, &request.signature_algorithm, &request.signature_value, info.raw)
        .map_err(invalid_request)?;
    let (fields, raw_key) = (sequence_members(info.raw)?, info.subject_pki.raw.to_vec());
    if fields.get(2) != Some(&raw_key) || sequence_members(&raw_key)?.len() != 2 {
        return Err(invalid_request("malformed public key"));
    }
    let der::Name { common_name, organizations, der: raw_subject } = der::name(&fields[1])
        .map_err(|_| invalid_request("malformed subject, or a common name or organization that is not UTF-8"))?;
    let requested = fields.get(3).map(|attributes| der::alternative_names(attributes)).transpose();
    let mut names = Vec::new();
    for der in requested.map_err(|_| invalid_request("malformed or duplicate extensions"))?.unwrap_or_default() {
        names.extend(to_san(&GeneralName::from_der(&der).map_err(invalid_request)?.1)?);
    }
    let hosts = names.iter().filter(|name| matches!(name, SanType::DnsName(_) | SanType::IpAddress(_))).count();
    let subject = Subject { common_name, organizations, hosts, others: names.len() - hosts };
    Ok(Request { subject, names, raw_subject, raw_key })
}

fn check_key(key: &SubjectPublicKeyInfo) -> Result<(), Error> {
    match key.parsed().map_err(invalid_request)? {
        PublicKey::RSA(_) | PublicKey::EC(_) => Ok(()),
        _ if key.algorithm.algorithm == OID_SIG_ED25519 && key.algorithm.parameters.is_none() => Ok(()),
        _ => Err(invalid_request("public key must be RSA, ECDSA or Ed25519")),
    }
}

fn to_san(name: &GeneralName) -> Result<Option<SanType>, Error> {
    Ok(Some(match *name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name)
            if name.chars().any(char::is_control) =>
        {
            return Err(invalid_request(format!("subject alternative name {name:?} contains a control character")));
        }
        GeneralName::Invalid(..) => return Err(invalid_request("malformed subject alternative name")),
        GeneralName::DNSName(name) => SanType::DnsName(name.try_into()?),
        GeneralName::RFC822Name(name) => SanType::Rfc822Name(name.try_into()?),
        GeneralName::URI(name) => SanType::URI(name.try_into()?),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            SanType::IpAddress(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).map_err(invalid_request)?)
        }
        _ => return Ok(None),
    }))
}

/// Returns the subject of a CSR in PEM, after verifying its signature.
pub fn subject(pem: &str) -> Result<Subject, Error> {
    read(pem).map(|request| request.subject)
}

/// The DNS names and IP addresses that a request asks for.
pub fn hosts(pem: &str) -> Result<Vec<String>, Error> {
    let host = |name: SanType| match name {
        SanType::DnsName(name) => Some(name.as_str().to_owned()),
        SanType::IpAddress(address) => Some(address.to_string()),
        _ => None,
    };
    Ok(read(pem)?.names.into_iter().filter_map(host).collect())
}

/// Generates a key of the given type. Returns a certificate request and the key, both in PEM.
pub fn generate_csr(leaf: &Leaf, algorithm: Algorithm) -> Result<(String, String), Error> {
    let (key, mut wanted) = (algorithm.generate()?, CertificateParams::default());
    wanted.subject_alt_names =
        leaf.names.iter().map(|name| authority::alternative_name(name)).collect::<Result<_, _>>()?;
    wanted.distinguished_name = DistinguishedName::new();
    if let Some(organization) = &leaf.organization {
        wanted.distinguished_name.push(DnType::OrganizationName, organization.as_str());
    }
    wanted.distinguished_name.push(DnType::CommonName, leaf.common_name.as_str());
    Ok((wanted.serialize_request(&key)?.pem()?, key.serialize_pem()))
}

/// Lets rcgen derive the key identifier. The key that rcgen writes is replaced afterwards.
impl PublicKeyData for Request {
    fn subject_public_key_info(&self) -> Vec<u8> {
        self.raw_key.clone()
    }

    fn der_bytes(&self) -> &[u8] {
        &self.raw_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

fn serial_number() -> Result<SerialNumber, Error> {
    let mut bytes = [0; 16];
    SystemRandom::new().fill(&mut bytes).map_err(|_| rcgen::Error::RingUnspecified)?;
    Ok(SerialNumber::from_slice(&bytes))
}

fn sequence_members(der: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let all = yasna::parse_der(der, |reader| reader.collect_sequence_of(|member| member.read_der()));
    all.map_err(|error| Error::Parse(error.to_string()))
}

fn sequence(members: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_sequence(|all| members.iter().for_each(|der| all.next().write_der(der))))
}

pub fn certificate_pem(der: &[u8]) -> String {
    key::to_pem("CERTIFICATE", der)
}

impl Authority {
    /// Signs a CSR, and returns a certificate in PEM that has only the given usages.
    pub fn sign(
        &self,
        pem: &str,
        usages: &[String],
        lifetime: SignedDuration,
        now: Timestamp,
    ) -> Result<String, Error> {
        self.sign_request(read(pem)?, usages, lifetime, now)
    }

    /// Issues a client certificate for a user in any number of groups. rcgen alone can write only one group.
    pub fn issue_user(
        &self,
        name: &str,
        groups: &[String],
        lifetime: SignedDuration,
        now: Timestamp,
    ) -> Result<CertAndKey, Error> {
        const COMMON_NAME: u64 = 3;
        const ORGANIZATION: u64 = 10;
        let attribute = |(kind, text): (u64, &str)| {
            let kind = yasna::construct_der(|writer| writer.write_oid(&vec![2, 5, 4, kind].into()));
            let pair = sequence(&[kind, yasna::construct_der(|writer| writer.write_utf8_string(text))]);
            yasna::construct_der(|writer| writer.write_set_of(|set| set.next().write_der(&pair)))
        };
        let names = groups.iter().map(|group| (ORGANIZATION, group.as_str())).chain([(COMMON_NAME, name)]);
        let (pem, key_pem) = generate_csr(&Leaf::client(name, None), self.key_algorithm)?;
        let request = Request { raw_subject: sequence(&Vec::from_iter(names.map(attribute))), ..read(&pem)? };
        let usages = ["digital signature", "client auth"].map(str::to_owned);
        Ok(CertAndKey { cert_pem: self.sign_request(request, &usages, lifetime, now)?, key_pem })
    }

    fn sign_request(
        &self,
        request: Request,
        usages: &[String],
        lifetime: SignedDuration,
        now: Timestamp,
    ) -> Result<String, Error> {
        let mut params = CertificateParams::default();
        // With an empty subject, the alternative names must be marked critical.
        if request.raw_subject == sequence(&[]) {
            params.distinguished_name = DistinguishedName::new();
        }
        (params.subject_alt_names, params.serial_number) = (request.names.clone(), Some(serial_number()?));
        let wanted = |name: &str| usages.iter().any(|usage| usage == name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = KEY_USAGES.into_iter().filter(|(name, _)| wanted(name)).map(|(_, usage)| usage).collect();
        params.key_usages.dedup();
        params.extended_key_usages =
            EXTENDED_KEY_USAGES.into_iter().filter(|(name, _)| wanted(name)).map(|(_, usage)| usage).collect();
        self.set_validity(&mut params, lifetime, now)?;
        let draft = params.signed_by(&request, &self.issuer)?;
        self.re_sign(draft.der(), Some((request.raw_subject, request.raw_key)))
    }

    /// Returns this root CA's certificate in PEM, changed to be valid from `now`. Everything that it has signed stays
    /// valid, because its key, name, extensions and expiry are the same.
    pub fn valid_from(&self, now: Timestamp) -> Result<String, Error> {
        let own = inspect::facts(self.cert_pem())?;
        let mut fields = sequence_members(&sequence_members(&own.der)?[0])?;
        // An X.509 v1 certificate has no version field, so its other fields have different indexes.
        if !own.is_signed_by(self.cert_pem()) || fields[0].first() != Some(&VERSION_TAG) {
            return Err(Error::NotRoot);
        }
        let mut params = CertificateParams::default();
        self.set_validity(&mut params, own.not_after.duration_since(now), now)?;
        let draft = params.self_signed(self.issuer.key())?;
        let drafted = sequence_members(&sequence_members(draft.der())?[0])?;
        for index in [TBS_ALGORITHM_INDEX, TBS_VALIDITY_INDEX] {
            fields[index].clone_from(&drafted[index]);
        }
        self.re_sign(&sequence(&[sequence(&fields)]), None)
    }

    /// Signs a draft certificate again, optionally with a subject and key that rcgen cannot encode. Returns PEM. See
    /// docs/design/security.md. The issuer is replaced too, because rcgen drops repeated attributes from a name.
    pub(crate) fn re_sign(&self, draft: &[u8], subject_and_key: Option<(Vec<u8>, Vec<u8>)>) -> Result<String, Error> {
        let unparsed = |why: String| Error::Parse(why);
        let (_, own) = parse_x509_pem(self.cert_pem().as_bytes()).map_err(|error| unparsed(error.to_string()))?;
        let issuer = own.parse_x509().map_err(|error| unparsed(error.to_string()))?.subject().as_raw().to_vec();
        let mut fields = sequence_members(&sequence_members(draft)?[0])?;
        fields[TBS_ISSUER_INDEX] = issuer;
        if self.issuer.key().is_p521() {
            fields[TBS_ALGORITHM_INDEX] = sequence(&[rustls_pki_types::alg_id::ECDSA_SHA512.to_vec()]);
        }
        if let Some(given) = subject_and_key {
            (fields[TBS_SUBJECT_INDEX], fields[TBS_KEY_INDEX]) = given;
        }
        let signed = sequence(&fields);
        // A field with a false length would make the requester's following bytes parse as extensions.
        if sequence_members(&signed)? != fields {
            return Err(invalid_request("a DER field has an incorrect length"));
        }
        let signature = self.issuer.key().sign(&signed)?;
        let signature = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
        Ok(certificate_pem(&sequence(&[signed, fields.swap_remove(TBS_ALGORITHM_INDEX), signature])))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn a_request_is_signed_as_it_is_allowed() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a date");
        let ca = Authority::load(&Authority::create("kubernetes", now).expect("made")).expect("loaded");
        let mut params = CertificateParams::new(vec!["node-1".to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, "ann");
        params.distinguished_name.push(DnType::OrganizationName, "people");
        let request = params
            .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
            .expect("a request");
        let pem = request.pem().expect("a text");
        let subject = subject(&pem).expect("read");
        assert_eq!((&*subject.common_name, &subject.organizations[..]), ("ann", &["people".to_owned()][..]));
        assert_eq!((subject.hosts, subject.others), (1, 0));

        let usages = ["client auth", "digital signature"].map(str::to_owned);
        let signed = ca.sign(&pem, &usages, SignedDuration::from_hours(1), now).expect("signed");
        let facts = inspect::facts(&signed).expect("parsed");
        assert!(facts.is_signed_by(ca.cert_pem()));
        assert_eq!((&*facts.common_name, facts.not_after.duration_since(now)), ("ann", SignedDuration::from_hours(1)));
        assert!(super::subject("nonsense").is_err());
    }

    /// By openssl: for `/CN=ann/O=dev/O=ops`, a key on P-384 under SHA-256, and with an identifier of the key.
    const BY_OPENSSL: &str = "\
-----BEGIN CERTIFICATE REQUEST-----
MIIBUjCB2QIBADAqMQwwCgYDVQQDDANhbm4xDDAKBgNVBAoMA2RldjEMMAoGA1UE
CgwDb3BzMHYwEAYHKoZIzj0CAQYFK4EEACIDYgAExeOCay9Gk/ai4h+E0rz4JI9Y
YPj+5KiKF7NK0VDW+oxabb4lN0BH38EVdayPSbP99qtE1pWsdbrHVE0NFfYGZP98
P/aWiNOvDPahedv0QUMZQ5aQoLWb7s0wH7kdo5Q+oDAwLgYJKoZIhvcNAQkOMSEw
HzAdBgNVHQ4EFgQUU96DlV+yuiC8HbqF14WNTNjGNXswCgYIKoZIzj0EAwIDaAAw
ZQIxAMFQwcLKeRe2YqQot/fcbn27/GD7zmGYHFy7wRtkxIHBtfYxx859ZbmuH//H
uDarrAIwUUmQSzC36EsFqxqikG2E4KiDLaXbSe3YwKNyhIfU7j+19sa3Y+Igas2Y
oSbWcjbV
-----END CERTIFICATE REQUEST-----
";

    #[test]
    fn subject_and_key_are_those_of_the_request() {
        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(1);
        let ca = Authority::load(&Authority::create("kubernetes", now).expect("made")).expect("loaded");
        let sign = || ca.sign(BY_OPENSSL, &[], SignedDuration::from_hours(1), now).expect("signed");
        assert_eq!(subject(BY_OPENSSL).expect("read").organizations, ["dev", "ops"]);
        let facts = inspect::facts(&sign()).expect("parsed");
        assert!(facts.is_signed_by(ca.cert_pem()) && facts.organizations == ["dev", "ops"]);
        let [first, second] = [sign(), sign()].map(|pem| parse_x509_pem(pem.as_bytes()).expect("PEM").1);
        let [first, second] = [&first, &second].map(|block| block.parse_x509().expect("a certificate"));
        assert_eq!(first.public_key().raw, read(BY_OPENSSL).expect("read").raw_key);
        assert_ne!(first.raw_serial(), second.raw_serial());
    }

    /// A request for `ann` with more sets in its subject, in DER.
    fn with_sets(more: &[&[u8]]) -> Vec<u8> {
        let (key, mut params) =
            (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"), CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, "ann");
        let plain = sequence_members(params.serialize_request(&key).expect("a request").der()).expect("DER");
        let mut info = sequence_members(&plain[0]).expect("DER");
        let names = sequence_members(&info[1]).expect("DER").into_iter().chain(more.iter().map(|der| der.to_vec()));
        info[1] = sequence(&Vec::from_iter(names));
        let signature = key.sign(&sequence(&info)).expect("signed");
        let signature = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
        sequence(&[sequence(&info), plain[1].clone(), signature])
    }

    /// A set of one attribute.
    fn set(oid: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
        let tagged = |tag, bytes: &[u8]| [&[tag, u8::try_from(bytes.len()).expect("short")], bytes].concat();
        tagged(0x31, &sequence(&[tagged(6, oid), tagged(tag, value)]))
    }

    #[test]
    fn a_subject_that_is_read_only_in_part_is_refused() {
        let with = |more: &[&[u8]]| check(&with_sets(more)).is_ok();
        let group = set(b"\x55\x04\x0a", 0x0c, b"x");
        let group_and_junk: &[u8] = b"\x31\x0c\x30\x08\x06\x03\x55\x04\x0a\x0c\x01x\x31\x00";
        assert!(with(&[]) && with(&[&group]));
        assert!(!with(&[b"\x31\x00", &group]) && !with(&[b"\x04\x01x"]) && !with(&[group_and_junk]));
        for tag in [0x8c, 0x2c, 0x14, 0x1e] {
            assert!(!with(&[&set(b"\x55\x04\x0a", tag, b"x")]), "{tag:x}");
        }
        assert!(!with(&[&set(b"\x55\x04\x0a", 0x13, b"a_b")]) && !with(&[&set(b"\x55\x04\x07", 0x0c, b"\xff")]));
        assert!(!with(&[&set(b"\x55\x04\x80\x0a", 0x0c, b"x")]), "a group, padded");
        assert!(check(&[with_sets(&[]), vec![0]].concat()).is_err());
        assert!(!with(&vec![&group[..]; MAX_BYTES / group.len()]));
    }

    #[test]
    fn what_an_approver_is_not_shown_is_not_signed() {
        // Kubernetes takes the first for a user's uid. The number 16385 of the second has a byte 0x80.
        let uid = set(b"\x2b\x06\x01\x04\x01\x83\xc2\x53\x02", 0x0c, b"admin");
        let other = set(b"\x2b\x81\x80\x01", 0x0c, b"x");
        let (town, name) = (set(b"\x55\x04\x07", 0x13, b"Bonn"), set(b"\x55\x04\x03", 0x0c, b"bob"));
        let request = decode(&with_sets(&[&uid, &town, &other, &name]), SmallRsaPolicy::Reject).expect("read");
        assert_eq!((&*request.subject.common_name, request.raw_subject), ("bob", sequence(&[town, name])));
    }

    #[test]
    fn names_that_an_approver_would_not_see_are_refused() {
        let with = |extensions: &[&[u8]]| {
            let mut params = CertificateParams::default();
            let extension = |der: &&[u8]| rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 17], der.to_vec());
            params.custom_extensions = extensions.iter().map(extension).collect();
            let request = params
                .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
                .expect("a request");
            hosts(&request.pem().expect("a text")).ok()
        };
        let plain: &[u8] = b"\x30\x03\x82\x01a";
        assert_eq!(with(&[plain]), Some(vec!["a".to_owned()]));
        assert_eq!((with(&[b"\x30\x03\x82\x01\xff"]), with(&[b"\x30\x03\x86\x01\n"])), (None, None));
        assert_eq!((with(&[b"\x30\x03\xa2\x01a"]), with(&[plain, plain])), (None, None));
    }

    #[test]
    fn a_leaf_names_an_authority_that_has_an_attribute_twice() {
        let (now, life) = (Timestamp::UNIX_EPOCH, SignedDuration::from_hours(1));
        let root = Authority::load(&Authority::create("root", now).expect("made")).expect("loaded");
        let ca = root.issue_user("ca", &["a".to_owned(), "b".to_owned()], life, now).expect("issued");
        let leaf = Authority::load(&ca).expect("loaded").issue(&Leaf::client("ann", None), now).expect("issued");
        let [ca, leaf] = [ca, leaf].map(|pair| parse_x509_pem(pair.cert_pem.as_bytes()).expect("PEM").1);
        let [ca, leaf] = [&ca, &leaf].map(|block| block.parse_x509().expect("a certificate"));
        assert_eq!(leaf.issuer().as_raw(), ca.subject().as_raw());
    }

    #[test]
    fn an_authority_that_has_expired_signs_no_request() {
        let then = Timestamp::UNIX_EPOCH;
        let ca = Authority::load(&Authority::create("kubernetes", then).expect("made")).expect("loaded");
        let (request, _) = generate_csr(&Leaf::client("ann", None), Algorithm::default()).expect("a request");
        assert!(matches!(
            ca.sign(&request, &[], authority::LEAF_LIFETIME, then + authority::AUTHORITY_LIFETIME),
            Err(Error::Expired(_))
        ));
    }
}
