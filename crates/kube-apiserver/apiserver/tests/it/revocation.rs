//! The certificates of removed hosts and revoked users.

use std::time::Duration;

use futures::StreamExt as _;
use jiff::{SignedDuration, Timestamp};
use pki::Leaf;
use serde_json::json;

use crate::harness::{Harness, config_map};
use crate::streams::connect_with;

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const SERVICES: &str = "/api/v1/services";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_issued_before_a_removal_lose_requests_and_watches() {
    let (h, cutoff) = (Harness::start().await, Timestamp::now());
    let issue = |user: &str, minutes: i64, offset: i64| {
        let (lifetime, now) = (SignedDuration::from_mins(minutes), cutoff + SignedDuration::from_secs(offset));
        h.authority.issue_for(&Leaf::client(user, Some("system:nodes")), lifetime, now).expect("a certificate")
    };
    let (old, kept) = (issue("system:node:a", 600, -2), issue("system:kube-proxy", 600, -2));
    let request = http::Request::get(format!("{SERVICES}?watch=1")).body(kube::client::Body::empty());
    let watch = h.certified(&old).0.send(request.expect("a request")).await.expect("a response");
    assert_eq!(watch.status(), 200);
    let url = format!("wss://127.0.0.1{SERVICES}?watch=1");
    let (socket, _) = tokio_tungstenite::client_async(url, connect_with(&h, &old, &[]).await).await.expect("open");

    let pin = pki::inspect::facts(&kept.cert_pem).expect("a certificate").pin;
    let data = json!({"a": cutoff, "typo": "yesterday", "_daemons": cutoff, "_user.616e6e": cutoff, "_keptDaemonKeys": &pin[..32]});
    assert_eq!(h.admin().post(CONFIG_MAPS, &config_map("coxswain-revoked-nodes", data)).await.0, 201);
    let ended = futures::future::join(watch.into_body().collect_bytes(), socket.count());
    assert!(tokio::time::timeout(Duration::from_secs(60), ended).await.is_ok(), "a watch is still open");

    assert_eq!(h.certified(&kept).get(SERVICES).await.0, 200);
    for (user, offset, expected) in [
        ("system:node:a", -2, 401),
        ("system:node:a", 2, 200),
        ("system:node:b", -2, 200),
        ("system:node:typo", 2, 401),
        ("system:kube-podnet", -2, 401),
        ("system:kube-proxy", -2, 401),
        ("system:kube-proxy", 2, 200),
        ("a", -2, 200),
        ("ann", -2, 401),
        ("ann", 2, 200),
    ] {
        // Short-lived certificates are backdated less.
        for minutes in [10, 600] {
            let code = h.certified(&issue(user, minutes, offset)).get("/api").await.0;
            assert_eq!(code, expected, "{user}, issued at {offset} s for {minutes} minutes");
        }
    }
}
