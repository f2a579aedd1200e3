use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, NameConstraints, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;

use super::*;

type Issuer = CertifiedIssuer<'static, KeyPair>;

fn now() -> UnixTime {
    UnixTime::since_unix_epoch(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970"))
}

fn key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key")
}

fn params(name: &str, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a name");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = is_ca;
    params
}

const ANY: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

fn authority(change: impl FnOnce(&mut CertificateParams)) -> Issuer {
    let mut params = params("authority", ANY);
    change(&mut params);
    CertifiedIssuer::self_signed(params, key()).expect("a certificate")
}

fn between(issuer: &Issuer, change: impl FnOnce(&mut CertificateParams)) -> Issuer {
    let mut params = params("between", ANY);
    change(&mut params);
    CertifiedIssuer::signed_by(params, key(), issuer).expect("a certificate")
}

fn signed(issuer: &Issuer, change: impl FnOnce(&mut CertificateParams)) -> CertificateDer<'static> {
    let mut params = params("root", IsCa::NoCa);
    change(&mut params);
    params.signed_by(&key(), issuer).expect("a certificate").der().clone()
}

fn verify(trusted: &Issuer, own: &CertificateDer<'_>, others: &[&Issuer]) -> Result<(), CertificateError> {
    let authorities = CaBundle::new(vec![trusted.der().clone()]).expect("readable");
    let others: Vec<_> = others.iter().map(|issuer| issuer.der().clone()).collect();
    authorities.verify(own, &others, Purpose::Client, now())
}

/// A leaf that webpki verifies, and one with `CA:TRUE` that it rejects.
const LEAVES: [fn(&mut CertificateParams); 2] = [|_| {}, |params| params.is_ca = ANY];

const UNKNOWN: Result<(), CertificateError> = Err(CertificateError::UnknownIssuer);

#[test]
fn only_authorities_sign_and_only_while_they_are_valid() {
    type Case = (fn(&mut CertificateParams), Result<(), CertificateError>);
    let cases: [Case; 7] = [
        (|_| {}, Ok(())),
        (|params| params.is_ca = IsCa::ExplicitNoCa, UNKNOWN),
        (|params| params.is_ca = IsCa::NoCa, UNKNOWN),
        (|params| params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature], UNKNOWN),
        (|params| params.not_after = date_time_ymd(2020, 1, 1), UNKNOWN),
        (|params| params.not_before = date_time_ymd(3000, 1, 1), UNKNOWN),
        (|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], UNKNOWN),
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let (trusted, root) = (authority(change), authority(|_| {}));
        for leaf in LEAVES {
            assert_eq!(verify(&trusted, &signed(&trusted, leaf), &[]), expected, "trusted, case {number}");
            let shown = between(&root, change);
            assert_eq!(verify(&root, &signed(&shown, leaf), &[&shown]), expected, "between, case {number}");
        }
    }
}

#[test]
fn what_is_trusted_is_believed_itself_while_it_is_valid() {
    let own = authority(|params| params.is_ca = IsCa::ExplicitNoCa);
    assert_eq!(verify(&own, own.der(), &[]), Ok(()));
    let old = authority(|params| params.not_after = date_time_ymd(2020, 1, 1));
    assert_eq!(verify(&old, old.der(), &[]), Err(CertificateError::Expired));
    assert_eq!(verify(&own, authority(|_| {}).der(), &[]), UNKNOWN);
}

#[test]
fn the_trusted_ca_of_a_server_may_be_dated_in_the_future() {
    let postdate = |params: &mut CertificateParams| params.not_before = date_time_ymd(3000, 1, 1);
    let root = authority(postdate);
    let bundle = CaBundle::new(vec![root.der().clone()]).expect("a certificate");
    let verify = |leaf| bundle.verify(&leaf, &[], Purpose::Server, now());
    assert_eq!(verify(signed(&root, |_| {})), Ok(()));
    assert_eq!(verify(signed(&root, postdate)), Err(CertificateError::NotValidYet));
}

#[test]
fn chains_are_as_long_as_authorities_allow() {
    let short = authority(|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
    let long = authority(|_| {});
    for leaf in LEAVES {
        assert_eq!(verify(&short, &signed(&short, leaf), &[]), Ok(()));
        let one = between(&short, |_| {});
        assert_eq!(verify(&short, &signed(&one, leaf), &[&one]), UNKNOWN);
        let one = between(&long, |_| {});
        let two = between(&one, |params| params.distinguished_name.push(DnType::OrganizationName, "two"));
        assert_eq!(verify(&long, &signed(&two, leaf), &[&one, &two]), Ok(()));
        assert_eq!(verify(&long, &signed(&two, leaf), &[&two]), UNKNOWN, "one is missing");
    }
}

/// All intermediates have the same name, so each could have signed any other.
#[test]
fn intermediates_without_end_are_given_up() {
    let trusted = authority(|_| {});
    let other = authority(|_| {});
    let key = key();
    let others: Vec<_> = (0..60)
        .map(|_| params("authority", ANY).signed_by(&key, &other).expect("a certificate").der().clone())
        .collect();
    let looped = CertifiedIssuer::signed_by(params("authority", ANY), key, &other).expect("a certificate");
    let own = signed(&looped, |params| params.is_ca = ANY);
    let authorities = CaBundle::new(vec![trusted.der().clone()]).expect("readable");
    assert_eq!(authorities.verify(&own, &others, Purpose::Client, now()), UNKNOWN);
}

#[test]
fn purposes_and_what_must_be_understood() {
    let trusted = authority(|_| {});
    let purpose = |purposes: &[ExtendedKeyUsagePurpose]| {
        verify(&trusted, &signed(&trusted, |params| params.extended_key_usages = purposes.to_vec()), &[])
    };
    assert_eq!(purpose(&[ExtendedKeyUsagePurpose::Any]), Ok(()));
    assert_eq!(purpose(&[ExtendedKeyUsagePurpose::ClientAuth]), Ok(()));
    assert_eq!(purpose(&[ExtendedKeyUsagePurpose::ServerAuth]), Err(CertificateError::InvalidPurpose));
    let critical = |oid: &[u64], content: &[u8]| {
        let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
        extension.set_criticality(true);
        verify(&trusted, &signed(&trusted, |params| params.custom_extensions = vec![extension]), &[])
    };
    // certificatePolicies with anyPolicy, as corporate CAs write it.
    assert_eq!(critical(&[2, 5, 29, 32], &[0x30, 8, 0x30, 6, 6, 4, 0x55, 0x1d, 0x20, 0]), Ok(()));
    assert_eq!(critical(&[1, 2, 3, 4], &[5, 0]), UNKNOWN);
}

#[test]
fn authorities_may_be_for_some_names_only() {
    let constrained = |name: &str| {
        let names = vec![GeneralSubtree::DnsName(name.to_owned())];
        authority(|params| {
            params.name_constraints = Some(NameConstraints { permitted_subtrees: names, excluded_subtrees: vec![] });
        })
    };
    let (own, other) = (constrained("localhost"), constrained("example.com"));
    assert_eq!(verify(&own, &signed(&own, |_| {}), &[]), Ok(()));
    for leaf in LEAVES {
        assert_eq!(verify(&other, &signed(&other, leaf), &[]), UNKNOWN);
    }
}

/// The files come from `openssl x509 -req`: an X.509 v1 certificate, the intermediate that signed it, and the root CA.
#[test]
fn one_of_version_1_may_come_from_an_intermediate() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/version1-chain.crt");
    let chain: Vec<_> = CertificateDer::pem_file_iter(file).expect("a file").map(|c| c.expect("PEM")).collect();
    let [own, between, root] = &chain[..] else { panic!("three certificates") };
    let verify = |trusted: &CertificateDer<'static>, others: &[CertificateDer<'_>], now| {
        CaBundle::new(vec![trusted.clone()]).expect("readable").verify(own, others, Purpose::Client, now)
    };
    assert_eq!(verify(root, std::slice::from_ref(between), now()), Ok(()));
    assert_eq!(verify(between, &[], now()), Ok(()));
    assert_eq!(verify(root, &[], now()), UNKNOWN);
    let later = UnixTime::since_unix_epoch(Duration::from_secs(200 * 365 * 24 * 3600));
    assert_eq!(verify(root, std::slice::from_ref(between), later), Err(CertificateError::Expired));
}
