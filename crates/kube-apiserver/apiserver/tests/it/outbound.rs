//! Paths, credentials, retries and redirects of webhook requests.

use std::sync::Arc;

use base64::Engine as _;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::json;

use crate::harness::{Harness, config_map};
use crate::mock_server::{MockServer, file};

#[tokio::test]
async fn the_path_of_an_admission_webhook_is_cleaned() {
    let hook = MockServer::start(|_, path, review| {
        let response = json!({"uid": review["request"]["uid"], "allowed": false, "status": {"message": path}});
        json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
    })
    .await;
    let h = Harness::start().await;
    let ca = base64::prelude::BASE64_STANDARD.encode(&hook.ca);
    let configuration = json!({"metadata": {"name": "a"}, "webhooks": [{
        "name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": format!("{}//validate-x/", hook.url), "caBundle": ca},
        "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["configmaps"]}],
    }]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    assert_eq!(h.admin().post(path, &configuration).await.0, 201);
    let (_, denied) = h.admin().post("/api/v1/namespaces/default/configmaps", &config_map("a", json!({}))).await;
    assert_eq!(denied["message"], "admission webhook \"a.example.com\" denied the request: /validate-x");
}

#[tokio::test]
async fn a_token_review_is_retried_but_not_sent_to_another_host() {
    let other = MockServer::start(|_, _, _| json!({})).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}//review/", listener.local_addr().expect("bound"));
    let (statuses, location) = (Arc::new(Mutex::new([500_u16, 200, 307].into_iter())), other.url.clone());
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        assert_eq!(request.uri().path(), "/review");
        assert_eq!(request.headers()["authorization"], "Bearer from-plugin");
        let review = json!({"status": {"authenticated": true, "user": {"username": "ann"}}});
        let response = http::Response::builder().status(statuses.lock().next().unwrap_or(400));
        std::future::ready(response.header("location", &location).body(Full::<Bytes>::from(review.to_string())))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
            );
        }
    });
    let output = json!({"status": {"token": "from-plugin"}}).to_string();
    let exec = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "echo", "args": [output]});
    let cluster = json!({"server": url, "certificate-authority": file(&other.dir, "ca.crt", &other.ca)});
    let kubeconfig = json!({"clusters": [{"cluster": cluster}], "users": [{"user": {"exec": exec}}]});
    let kubeconfig = file(&other.dir, "authn", &kubeconfig.to_string());
    let h = Harness::with_flags(&["--authentication-token-webhook-config-file", &kubeconfig]).await;
    assert_eq!(h.bearer("retried").get("/api").await.0, 200);
    assert_eq!(h.bearer("redirected").get("/api").await.0, 401);
    assert!(other.asked.lock().is_empty());
}
