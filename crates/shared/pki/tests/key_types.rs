//! Keys that OpenSSL generates sign tokens and certificates, and OpenSSL accepts the certificates.

use std::process::Command;

use jiff::Timestamp;
use pki::key::Algorithm;
use pki::{Authority, CertAndKey, Leaf, jws};
use tempfile::TempDir;

fn shell(dir: &TempDir, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().expect("sh runs");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

const KEYS: [(&str, &str); 5] = [
    ("ecparam -genkey -name prime256v1", "ES256"),
    ("ecparam -genkey -name secp384r1", "ES384"),
    ("ecparam -genkey -name secp521r1", "ES512"),
    ("genrsa -traditional 2048", "RS256"),
    ("genrsa -traditional 2112", "RS256"),
];

#[test]
fn every_key_type_and_encoding_signs_tokens() {
    let dir = TempDir::new().expect("a directory");
    for (command, algorithm) in KEYS.into_iter().chain([("genrsa 1024", "RS256")]) {
        let key = shell(&dir, &format!("openssl {command} | tee key"));
        let public = shell(&dir, "openssl pkey -in key -pubout").replace("PUBLIC KEY", "RSA PUBLIC KEY");
        let public = pki::key::public(public.as_bytes()).expect(command);
        let verifying = jws::VerifyingKey::from_der(&public[0]).expect(command);
        assert_eq!(verifying.algorithm(), algorithm);
        let mut encodings =
            vec![shell(&dir, "openssl pkey -in key"), format!("\u{feff}{}", key.replace('\n', "\r\n")), key];
        if algorithm != "RS256" {
            encodings.push(shell(&dir, "openssl ec -in key -no_public"));
        }
        for pem in encodings {
            assert_eq!(pki::key::public(pem.as_bytes()).expect(&pem), public);
            let token = jws::SigningKey::from_pem(pem.as_bytes()).expect(&pem).sign(None, b"{}").expect("signed");
            assert_eq!(verifying.verify(&token), Some(b"{}".to_vec()), "{pem}");
            assert_eq!(verifying.verify(&token.replace(".e30.", ".W10.")), None);
        }
    }
}

#[test]
fn every_key_type_signs_certificates_and_requests() {
    let dir = TempDir::new().expect("a directory");
    for (command, _) in KEYS.into_iter().chain([("genpkey -algorithm ed25519", "")]) {
        let key_pem = shell(&dir, &format!("openssl {command} | tee key"));
        let cert_pem = shell(&dir, "openssl req -x509 -key key -subj /CN=ca | tee ca");
        let ca = Authority::load(&CertAndKey { cert_pem, key_pem }).expect(command);
        let leaf = ca.issue(&Leaf::client("user", None), Timestamp::now()).expect(command).cert_pem;
        assert!(pki::inspect::facts(&leaf).expect("parsed").is_signed_by(ca.cert_pem()), "{command}");
        shell(&dir, &format!("echo '{leaf}' | openssl verify -CAfile ca"));
        let request = shell(&dir, "openssl req -new -key key -subj /CN=user");
        assert_eq!(pki::request::subject(&request).expect(command).common_name, "user");
    }
}

#[test]
fn other_curves_and_truncated_files_are_refused() {
    let dir = TempDir::new().expect("a directory");
    let key = shell(&dir, "openssl ecparam -genkey -name secp256k1 | openssl ec -no_public");
    assert!(jws::SigningKey::from_pem(key.as_bytes()).is_none());
    assert!(pki::key::pkcs8(shell(&dir, "openssl genrsa 1024").as_bytes()).is_err());
    let (_, public) = pki::service_account_keys().expect("generated");
    assert!(pki::key::public(format!("{public}{}", &public[..60]).as_bytes()).is_err());
}

#[test]
fn generated_keys_have_the_requested_type() {
    let now = Timestamp::now();
    let ca = Authority::create("ca", now).expect("created");
    for (name, expected) in [("ECDSA-P256", "ES256"), ("ECDSA-P384", "ES384"), ("RSA-2048", "RS256")] {
        let ca = Authority::load(&ca).expect("loaded").with_key_algorithm(Algorithm::from_name(name).expect(name));
        let pair = ca.issue(&Leaf::client("user", None), now).expect("issued");
        let public = pki::key::public(pair.cert_pem.as_bytes()).expect("parsed");
        assert!(pair.is_matched());
        assert_eq!(jws::VerifyingKey::from_der(&public[0]).expect(name).algorithm(), expected);
    }
}

#[test]
fn a_request_for_a_small_rsa_key_is_valid_but_not_signed() {
    let (dir, now) = (TempDir::new().expect("a directory"), Timestamp::now());
    let ca = Authority::load(&Authority::create("ca", now).expect("created")).expect("valid");
    shell(&dir, "openssl genrsa -out key 1024");
    for hash in ["sha1", "sha256", "sha512"] {
        let pem = shell(&dir, &format!("openssl req -new -key key -{hash} -subj /CN=user | tee request"));
        shell(&dir, "openssl req -in request -outform DER -out der");
        let mut der = std::fs::read(dir.path().join("der")).expect("readable");
        pki::request::check(&der).expect(hash);
        *der.last_mut().expect("a signature") ^= 1;
        assert!(pki::request::check(&der).is_err(), "{hash}");
        let error = ca.sign(&pem, &[], jiff::SignedDuration::from_hours(1), now).expect_err(hash);
        assert!(error.to_string().contains("fewer than 2048 bits"), "{error}");
    }
}
