//! The keys, certificates and tokens that an earlier release wrote stay usable. See `tests/released-keys`.

use std::collections::BTreeMap;

use pki::{Authority, CertAndKey, Leaf, inspect, jws};

/// The files by name, for each type of key.
fn files() -> BTreeMap<String, BTreeMap<String, String>> {
    serde_json::from_str(include_str!("../../../../tests/released-keys/keys.json")).expect("JSON")
}

#[test]
fn a_ca_verifies_its_certificates_and_issues_new_ones() {
    let all = files();
    for name in pki::key::Algorithm::ALL.iter().map(|algorithm| algorithm.name()) {
        let [ca, server] = ["ca", "apiserver"].map(|stem| {
            let [cert_pem, key_pem] = ["crt", "key"].map(|suffix| all[name][&format!("{stem}.{suffix}")].clone());
            CertAndKey { cert_pem, key_pem }
        });
        let facts = inspect::facts(&server.cert_pem).expect(name);
        assert!(server.is_matched() && facts.is_signed_by(&ca.cert_pem), "{name}");
        let issued =
            Authority::load(&ca).expect(name).issue(&Leaf::client("user", None), facts.renewal_time()).expect(name);
        assert!(inspect::facts(&issued.cert_pem).expect(name).is_signed_by(&ca.cert_pem), "{name}");
    }
}

#[test]
fn a_service_account_key_verifies_its_token_and_signs_new_ones() {
    for (name, files) in &files() {
        let public = pki::key::public(files["sa.pub"].as_bytes()).expect(name);
        let public = jws::VerifyingKey::from_der(&public[0]).expect(name);
        assert!(public.verify(&files["token"]).is_some(), "{name}");
        let token = jws::SigningKey::from_pem(files["sa.key"].as_bytes()).expect(name).sign(None, b"{}").expect(name);
        assert_eq!(public.verify(&token), Some(b"{}".to_vec()), "{name}");
    }
}
