//! Who may read and write ClusterTrustBundles and PodCertificateRequests.

use base64::Engine as _;
use serde_json::{Value, json};

use crate::harness::{Harness, pod, until};

const GROUP: &str = "certificates.k8s.io";
const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// Returns the body of a response that has this code and a message that contains `words`.
#[track_caller]
fn expect((code, body): (u16, Value), expected: u16, words: &str) -> Value {
    assert!(code == expected && body["message"].as_str().unwrap_or_default().contains(words), "{code} {body}");
    body
}

/// Lets `user` use `verbs` on `resource`, and waits until that has taken effect.
async fn grant(h: &Harness, user: &str, verbs: &[&str], resource: &str, names: &[&str]) {
    let (rbac, admin) = ("/apis/rbac.authorization.k8s.io/v1", h.admin());
    let role = json!({"metadata": {"generateName": "test-"},
        "rules": [{"apiGroups": [GROUP], "verbs": verbs, "resources": [resource], "resourceNames": names}]});
    let role = expect(admin.post(&format!("{rbac}/clusterroles"), &role).await, 201, "");
    let binding = json!({"metadata": {"generateName": "test-"}, "subjects": [{"kind": "User", "name": user}],
        "roleRef": {"kind": "ClusterRole", "name": role["metadata"]["name"]}});
    expect(admin.post(&format!("{rbac}/clusterrolebindings"), &binding).await, 201, "");
    let review = json!({"spec": {"user": user,
        "resourceAttributes": {"group": GROUP, "verb": verbs[0], "resource": resource, "name": names.first()}}});
    let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    until("the grant", async || admin.post(reviews, &review).await.1["status"]["allowed"] == true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signers_bundle_needs_attest() {
    let h = Harness::with_flags(&["--emulated-version=1.37"]).await;
    let ca = || pki::Authority::create("ca", jiff::Timestamp::now()).expect("a CA").cert_pem;
    let bundle = |name: &str, signer: &str| json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": ca()}});
    let (jane, path) = (h.user("jane", None), format!("{BUNDLES}/a.io:b:c"));
    expect(jane.get(BUNDLES).await, 403, "");
    grant(&h, "jane", &["create", "patch"], "clustertrustbundles", &[]).await;
    grant(&h, "jane", &["attest"], "signers", &["a.io/other", "other.io/*"]).await;
    expect(jane.post(BUNDLES, &bundle("plain", "")).await, 201, "");
    expect(jane.post(BUNDLES, &bundle("other.io:b:c", "other.io/b")).await, 201, "");
    expect(jane.post(BUNDLES, &bundle("a.io:b:c", "a.io/other")).await, 422, "must be named with prefix");
    expect(jane.post(BUNDLES, &bundle("a.io:b:c", "a.io/b")).await, 403, "not permitted to attest");
    expect(h.admin().post(BUNDLES, &bundle("a.io:b:c", "a.io/b")).await, 201, "");
    for (patch, code) in [
        (json!({"spec": {"trustBundle": ca()}}), 403),
        (json!({"spec": {"signerName": null}}), 422),
        (json!({"metadata": {"labels": {"live": "true"}}}), 403),
        (json!({"metadata": {"finalizers": ["a.io/keep"]}}), 200),
    ] {
        expect(jane.patch(&path, "merge", &patch).await, code, "");
    }
    for (name, group) in [("system:node:n", "system:nodes"), ("system:serviceaccount:a:b", "system:serviceaccounts")] {
        let reader = h.user(name, Some(group));
        let listed = expect(reader.get(&format!("{BUNDLES}?fieldSelector=spec.signerName=a.io/b")).await, 200, "");
        assert_eq!(listed["items"].as_array().map(Vec::len), Some(1));
        expect(reader.post(BUNDLES, &bundle("own", "")).await, 403, "");
    }
}

/// Creates a node with a pod of the same name that mounts a certificate, and returns a valid request for it.
async fn request_of(h: &Harness, node: &str) -> Value {
    let (admin, named) = (h.admin(), json!({"metadata": {"name": node}}));
    let create = async |path, object| expect(admin.post(path, object).await, 201, "")["metadata"]["uid"].clone();
    let mut pod = pod(node);
    let source = json!({"podCertificate": {"signerName": "a.io/b", "keyType": "ED25519", "keyPath": "key"}});
    pod["spec"]["volumes"] = json!([{"name": "v", "projected": {"sources": [source]}}]);
    (pod["spec"]["nodeName"], pod["spec"]["serviceAccountName"]) = (node.into(), node.into());
    let stub = pki::pod_key::KeyType::Ed25519.generate().expect("a key").stub_request;
    json!({"metadata": {"name": node}, "spec": {
        "signerName": "a.io/b", "stubPKCS10Request": base64::prelude::BASE64_STANDARD.encode(stub),
        "nodeName": node, "nodeUID": create("/api/v1/nodes", &named).await,
        "serviceAccountName": node, "serviceAccountUID": create("/api/v1/namespaces/default/serviceaccounts", &named).await,
        "podName": node, "podUID": create(PODS, &pod).await}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_requests_only_for_its_pods_and_only_the_signer_answers() {
    let h = Harness::with_flags(&["--emulated-version=1.37"]).await;
    let (own, foreign) = (request_of(&h, "n").await, request_of(&h, "m").await);
    let (admin, node) = (h.admin(), h.user("system:node:n", Some("system:nodes")));
    let borrowing = |fields: &[&str]| {
        let mut request = own.clone();
        fields.iter().for_each(|field| request["spec"][field] = foreign["spec"][field].clone());
        request
    };
    let mut mirror = pod("mirror");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    mirror["spec"]["nodeName"] = "n".into();
    let (mut for_mirror, mut unmounted) = (own.clone(), own.clone());
    for_mirror["spec"]["podName"] = "mirror".into();
    for_mirror["spec"]["podUID"] = expect(admin.post(PODS, &mirror).await, 201, "")["metadata"]["uid"].clone();
    (unmounted["metadata"]["name"], unmounted["spec"]["signerName"]) = ("unmounted".into(), "a.io/other".into());
    for (request, code, words) in [
        (&foreign, 403, "which is not the requesting node"),
        (&borrowing(&["nodeUID"]), 500, "inconsistent with the running node"),
        (&borrowing(&["podUID"]), 500, "differs from running pod"),
        (&borrowing(&["podName", "podUID", "serviceAccountName", "serviceAccountUID"]), 403, "is not running on node"),
        (&borrowing(&["serviceAccountName", "serviceAccountUID"]), 403, "contains serviceAccountName"),
        (&borrowing(&["serviceAccountUID"]), 500, "differs from the running service account"),
        (&for_mirror, 403, "is a mirror pod"),
        (&unmounted, 403, "does not mount a podCertificate projected volume"),
        (&own, 201, ""),
    ] {
        expect(node.post(REQUESTS, request).await, code, words);
    }
    for (account, code) in [("m", 403), ("n", 201)] {
        grant(&h, "system:node:n", &["request-serviceaccounts-podcertificate-signer"], "a.io:other", &[account]).await;
        expect(node.post(REQUESTS, &unmounted).await, code, "");
    }

    expect(admin.post(REQUESTS, &foreign).await, 201, "");
    until("the node reads its request", async || node.get(&format!("{REQUESTS}/n")).await.0 == 200).await;
    for (suffix, code) in [
        ("/m", 403),
        ("/n/status", 403),
        ("", 403),
        ("?fieldSelector=metadata.name=m", 403),
        ("?fieldSelector=spec.nodeName=m", 403),
        ("?fieldSelector=spec.nodeName!=n", 403),
        ("?fieldSelector=spec.nodeName=n,metadata.name=n", 200),
    ] {
        expect(node.get(&format!("{REQUESTS}{suffix}")).await, code, "");
    }

    let (signer, status) = (h.user("signer", None), format!("{REQUESTS}/n/status"));
    let denial = json!({"metadata": {"labels": {"a": "b"}}, "status": {"conditions": [
        {"type": "Denied", "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2026-01-02T03:04:05Z"}]}});
    expect(node.patch(&status, "merge", &denial).await, 403, "nodes may not access the status");
    expect(node.delete(&format!("{REQUESTS}/n"), &json!({})).await, 403, "nodes may not delete");
    grant(&h, "system:node:n", &["delete"], "podcertificaterequests", &[]).await;
    expect(node.delete(&format!("{REQUESTS}/n"), &json!({})).await, 403, "unexpected operation DELETE");
    grant(&h, "signer", &["patch"], "podcertificaterequests/status", &[]).await;
    grant(&h, "signer", &["sign"], "signers", &["a.io/other"]).await;
    let mut renamed = denial.clone();
    renamed["spec"]["signerName"] = "a.io/other".into();
    for patch in [&denial, &renamed] {
        expect(signer.patch(&status, "merge", patch).await, 422, r#"is not permitted to "sign" for signer "a.io/b""#);
    }
    grant(&h, "signer", &["sign"], "signers", &["a.io/*"]).await;
    let denied = expect(signer.patch(&status, "merge", &denial).await, 200, "");
    assert_eq!((&denied["status"], &denied["metadata"]["labels"]), (&denial["status"], &Value::Null));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_v1beta1_accepts_a_proof_of_possession() {
    use rcgen::{PublicKeyData as _, SigningKey as _};
    let h = Harness::with_flags(&["--emulated-version=1.37", "--runtime-config=certificates.k8s.io/v1beta1"]).await;
    let (admin, key) = (h.admin(), rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"));
    let mut request = request_of(&h, "n").await;
    let proof = key.sign(request["spec"]["podUID"].as_str().expect("a UID").as_bytes()).expect("a proof");
    request["spec"]["stubPKCS10Request"].take();
    for (field, bytes) in [("pkixPublicKey", key.subject_public_key_info()), ("proofOfPossession", proof)] {
        request["spec"][field] = base64::prelude::BASE64_STANDARD.encode(bytes).into();
    }
    expect(admin.post(REQUESTS, &request).await, 422, "stubPKCS10Request");
    let beta = REQUESTS.replace("/v1/", "/v1beta1/");
    expect(admin.post(&beta, &request).await, 201, "");
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    expect(admin.patch(&format!("{REQUESTS}/n"), "merge", &labels).await, 200, "");
    let stored = expect(admin.get(&format!("{beta}/n")).await, 200, "");
    assert_eq!(stored["spec"]["pkixPublicKey"], request["spec"]["pkixPublicKey"]);
}
