//! ClusterTrustBundle, PodCertificateRequest and their projected volume sources.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use features::{Features, Version};
use jiff::SignedDuration;
use pki::pod_key::KeyType;
use pki::{Authority, Leaf};
use rcgen::{CertificateParams, KeyPair, PublicKeyData as _, SigningKey as _};
use registry::Context;
use serde_json::{Value, json};

use crate::support::{Rules, context, with};

const BUNDLE: &str = "ClusterTrustBundle";
const REQUEST: &str = "PodCertificateRequest";

fn rules(kind: &str) -> Rules {
    let group = if kind == "Pod" { "" } else { "certificates.k8s.io" };
    Rules::find(Features::of(Version::V1_37), group, "v1", kind).expect("a built-in kind")
}

/// Asserts that a write fails with an error that contains `expected`, or succeeds if that is empty.
#[track_caller]
fn check(kind: &str, mut new: Value, old: Option<(&Value, bool)>, expected: &str) -> Value {
    let (rules, ctx) = (rules(kind), Context { status: old.is_some_and(|(_, is_status)| is_status), ..context() });
    rules.default(&mut new).expect("decodes");
    match old {
        Some((old, _)) => rules.prepare_update(&mut new, old, &ctx).expect("decodes"),
        None => rules.prepare_create(&mut new, &ctx).expect("decodes"),
    }
    let (errors, _) = rules.check(&new, old.map(|(old, _)| old), &ctx).expect("decodes");
    assert!(errors.is_empty() == expected.is_empty() && errors.to_string().contains(expected), "{expected}: {errors}");
    new
}

#[test]
fn a_bundle_holds_distinct_cas_under_its_signers_name() {
    let now = context().now;
    let pair = Authority::create("ca", now).expect("a CA");
    let leaf = Authority::load(&pair).and_then(|ca| ca.issue(&Leaf::client("a", None), now)).expect("a leaf").cert_pem;
    let ca = pair.cert_pem;
    let bundle = json!({"metadata": {"name": "a.io:b:c"}, "spec": {"signerName": "a.io/b", "trustBundle": ca}});
    let stored = check(BUNDLE, bundle.clone(), None, "");
    for (pem, expected) in [
        (format!("# A comment\n{ca}"), ""),
        (String::new(), "at least one trust anchor must be provided"),
        (format!("{ca}{ca}"), "duplicate trust anchor (indices [0 1])"),
        (format!("{ca}{leaf}"), "entry 1 does not have the CA bit set"),
        (pair.key_pem, "\"<value omitted>\": entry 0 has bad block type: PRIVATE KEY"),
        (ca.replacen('\n', "\nKey: value\n\n", 1), "entry 0 has PEM block headers"),
        (pki::request::certificate_pem(b"abc"), "entry 0 does not parse as X.509"),
        (ca.clone() + &" ".repeat(1 << 20), "spec.trustBundle: Too long"),
    ] {
        for old in [None, Some((&stored, false))] {
            check(BUNDLE, with(bundle.clone(), "/spec/trustBundle", json!(pem)), old, expected);
        }
    }
    for (pointer, value, expected) in [
        ("/metadata/name", "other.io:b:c", "must be named with prefix a.io:b:"),
        ("/metadata/name", "a.io:b:c:d", "RFC 1123 subdomain"),
        ("/spec/signerName", "", "without signer name must not have"),
        ("/spec/signerName", "a.io:b", "must be a fully qualified domain and path"),
    ] {
        check(BUNDLE, with(bundle.clone(), pointer, json!(value)), None, expected);
    }
    check(BUNDLE, with(bundle, "/spec/signerName", Value::Null), Some((&stored, false)), "field is immutable");
}

fn request(key: &KeyPair) -> Value {
    let stub = CertificateParams::default().serialize_request(key).expect("a request");
    json!({"metadata": {"name": "r", "namespace": "default"}, "spec": {
        "signerName": "a.io/b", "podName": "p", "podUID": "pod", "serviceAccountName": "s", "serviceAccountUID": "sa",
        "nodeName": "n", "nodeUID": "node", "stubPKCS10Request": BASE64_STANDARD.encode(stub.der())}})
}

#[test]
fn a_request_proves_its_key_and_never_changes() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let stored = check(REQUEST, with(request(&key), "/status/certificateChain", json!("x")), None, "");
    assert_eq!((&stored["spec"]["maxExpirationSeconds"], &stored["status"]), (&json!(86400), &json!({})));
    let mut forged = KeyType::Ed25519.generate().expect("a key").stub_request;
    *forged.last_mut().expect("a signature") ^= 1;
    for (field, value, expected) in [
        ("stubPKCS10Request", json!(BASE64_STANDARD.encode(forged)), "invalid signature"),
        ("stubPKCS10Request", json!("YQ=="), "must be a valid PKCS#10 CSR"),
        ("stubPKCS10Request", json!(BASE64_STANDARD.encode([0; 10241])), "Too long"),
        ("stubPKCS10Request", Value::Null, "exactly one of"),
        ("pkixPublicKey", json!("YQ=="), "exactly one of"),
        ("podUID", json!(""), "spec.podUID: Invalid value: \"\": must not be empty"),
        ("nodeName", json!("N"), "spec.nodeName: Invalid value"),
        ("maxExpirationSeconds", json!(3599), "must be in the range [3600, 7862400]"),
        ("unverifiedUserAnnotations", json!({"plain": ""}), "must be a domain-prefixed key"),
    ] {
        let changed = with(request(&key), &format!("/spec/{field}"), value);
        check(REQUEST, changed.clone(), None, expected);
        check(REQUEST, changed.clone(), Some((&stored, false)), "field is immutable");
        assert_eq!(check(REQUEST, changed, Some((&stored, true)), "")["spec"], stored["spec"]);
    }
    let long = with(request(&key), "/spec/maxExpirationSeconds", json!(86401));
    check(REQUEST, with(long, "/spec/signerName", json!("kubernetes.io/b")), None, "range [3600, 86400]");

    let bare = with(request(&key), "/spec/stubPKCS10Request", Value::Null);
    let beta = with(bare.clone(), "/spec/pkixPublicKey", json!(BASE64_STANDARD.encode(key.subject_public_key_info())));
    let proving = |uid: &[u8]| {
        with(beta.clone(), "/spec/proofOfPossession", json!(BASE64_STANDARD.encode(key.sign(uid).expect("a proof"))))
    };
    check(REQUEST, proving(b"another pod"), None, "could not verify proof-of-possession signature");
    check(REQUEST, bare, Some((&check(REQUEST, proving(b"pod"), None, ""), false)), "");
}

fn outcome(kind: &str) -> Value {
    json!({"type": kind, "status": "True", "reason": "Test", "message": "", "lastTransitionTime": context().now})
}

/// Returns a status with a certificate whose validity period is given in minutes from now.
fn issued(key: &KeyPair, name: &str, [start, end]: [i64; 2]) -> Value {
    let at = |minutes| context().now + SignedDuration::from_mins(minutes);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
    [params.not_before, params.not_after] =
        [start, end].map(|minutes| epoch + at(minutes).as_duration().unsigned_abs());
    json!({"conditions": [outcome("Issued")], "certificateChain": params.self_signed(key).expect("a leaf").pem(),
        "notBefore": at(start), "beginRefreshAt": at(start + 30), "notAfter": at(end)})
}

#[test]
fn a_request_is_decided_once_with_a_matching_certificate() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let pending = check(REQUEST, request(&key), None, "");
    let write =
        |old, status, expected| check(REQUEST, with(pending.clone(), "/status", status), Some((old, true)), expected);
    let valid = issued(&key, "a.io", [0, 60]);
    let changed = |pointer, value| with(valid.clone(), pointer, value);
    let chain = |tail: &str| json!(format!("{}{tail}", valid["certificateChain"].as_str().expect("PEM")));
    let denied = json!({"conditions": [outcome("Denied")]});
    for (status, expected) in [
        (
            issued(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"), "a.io", [0, 60]),
            "not issued to the requested public key",
        ),
        (issued(&key, "a..io", [0, 60]), "should not contain '..'"),
        (issued(&key, "a.io", [-5, 60]), "within 5 minutes"),
        (issued(&key, "a.io", [0, 59]), "lifetime must be >= 1 hour"),
        (issued(&key, "a.io", [0, 1441]), "lifetime must be <= spec.maxExpirationSeconds (86400)"),
        (changed("/notBefore", valid["notAfter"].clone()), "NotBefore time encoded in the leaf"),
        (changed("/notAfter", valid["notBefore"].clone()), "NotAfter time encoded in the leaf"),
        (changed("/beginRefreshAt", valid["notBefore"].clone()), "10 minutes after status.notBefore"),
        (changed("/beginRefreshAt", valid["notAfter"].clone()), "10 minutes before status.notAfter"),
        (changed("/beginRefreshAt", Value::Null), "status.beginRefreshAt: Required value"),
        (changed("/certificateChain", Value::Null), "at least one certificate"),
        (
            changed("/certificateChain", chain(&pki::request::certificate_pem(b"a"))),
            "intermediate certificate does not parse",
        ),
        (changed("/certificateChain", chain("-----BEGIN A-----\nYQ==\n-----END A-----\n")), "entirely of CERTIFICATE"),
        (changed("/conditions", Value::Null), "status is immutable unless"),
        (changed("/conditions/0", outcome("Denied")), "non-condition status fields must be empty"),
        (changed("/conditions/-", outcome("Failed")), "at most one condition"),
        (changed("/conditions/0", outcome("Other")), "Unsupported value: \"Other\""),
        (changed("/conditions/0/status", json!("False")), "Unsupported value: \"False\""),
    ] {
        write(&pending, status, expected);
    }
    let (done, refused) = (write(&pending, valid.clone(), ""), write(&pending, denied.clone(), ""));
    write(&done, valid.clone(), "");
    for (old, status) in [(&done, denied), (&done, json!({})), (&refused, valid.clone())] {
        write(old, status, "immutable after PodCertificateRequest is issued, denied, or failed");
    }
    let through_main = check(REQUEST, with(pending.clone(), "/status", valid.clone()), Some((&pending, false)), "");
    assert_eq!(through_main["status"], json!({}));
}

#[test]
fn projected_sources_are_validated() {
    let pod = |sources: Value| {
        json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}],
            "volumes": [{"name": "v", "projected": {"sources": sources}}]}})
    };
    let bundle = json!({"clusterTrustBundle": {"name": "a.io:b:c", "path": "ca"}});
    let certificate = json!({"podCertificate": {"signerName": "a.io/b", "keyType": "ED25519", "keyPath": "key"}});
    let both = json!([bundle, certificate]);
    check("Pod", pod(both.clone()), None, "");
    for (pointer, value, expected) in [
        ("/0/clusterTrustBundle/name", Value::Null, "either name or signerName must be specified"),
        ("/0/clusterTrustBundle/name", json!("a.io:b:C"), "not a valid clustertrustbundlename"),
        ("/0/clusterTrustBundle/signerName", json!("a.io/b"), "only one of name and signerName"),
        ("/0/clusterTrustBundle/labelSelector", json!({}), "labelSelector must be unset"),
        ("/0/clusterTrustBundle/path", json!("../ca"), "must not contain '..'"),
        ("/1/podCertificate/signerName", json!("b"), "must be a fully qualified domain"),
        ("/1/podCertificate/keyType", json!("RSA2048"), "Unsupported value: \"RSA2048\""),
        ("/1/podCertificate/maxExpirationSeconds", json!(60), "must be >= 3600"),
        ("/1/podCertificate/userAnnotations", json!({"a": "b"}), "must be a domain-prefixed key"),
        ("/1/podCertificate/keyPath", Value::Null, "specify at least one of"),
        ("/1/podCertificate/keyPath", json!("/key"), "must be a relative path"),
        ("/1/podCertificate/certificateChainPath", json!("ca"), "conflicting duplicate paths"),
        ("/1/podCertificate/credentialBundlePath", json!("key"), "conflicting duplicate paths"),
    ] {
        check("Pod", pod(with(both.clone(), pointer, value)), None, expected);
    }
    let nested = pod(with(both, "/1/podCertificate/keyPath", json!("ca/key")));
    let warning = r#"volume "v" (Projected): overlapping paths: "ca/key" (PodCertificate key) with "ca" (ClusterTrustBundle "a.io:b:c")"#;
    assert_eq!(rules("Pod").warnings(&nested).expect("decodes"), [warning]);
}
