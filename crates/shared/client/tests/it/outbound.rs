//! Redirects, retries and limits.

use std::time::Duration;

use client::kubeconfig;
use client::outbound::{Client, Options, Retry};
use serde_json::{Value, json};

use crate::servers::Fixture;

fn options() -> Options {
    Options::new(Duration::from_secs(60), 1 << 20)
}

fn connect(fixture: &Fixture, cluster: Value) -> Client {
    let pair = fixture.issue("ann");
    fixture.write("ann.pem", &format!("{}{}", pair.cert_pem, pair.key_pem));
    let user = json!({"token": "t", "client-certificate": "ann.pem", "client-key": "ann.pem", "as": "bob"});
    Client::new(kubeconfig::read(&fixture.kubeconfig(cluster, user)).expect("valid").settings, "test")
        .expect("a client")
}

async fn post(client: &Client, url: &str, options: &Options) -> Result<Value, String> {
    let response = client.fetch(http::Request::post(url).body("review".into()).expect("valid"), options).await;
    Ok(serde_json::from_slice(response.map_err(|error| error.to_string())?.body()).expect("JSON"))
}

#[tokio::test]
async fn credentials_follow_redirects_only_within_the_origin() {
    let fixture = Fixture::start().await;
    let (client, url, other) =
        (connect(&fixture, json!({"tls-server-name": "api.test"})), &fixture.url, fixture.other_server().await);
    for (path, method, body, has_credentials) in [
        ("307?/x".to_owned(), "POST", "review", true),
        (format!("302?{url}/x"), "GET", "", true),
        (format!("308?{other}/x"), "POST", "review", false),
        (format!("307?{other}/307?/x"), "POST", "review", false),
        (format!("307?{other}/307?{url}/x"), "POST", "review", false),
    ] {
        let echo = post(&client, &format!("{url}/{path}"), &options()).await.expect("followed");
        assert_eq!([&echo["method"], &echo["body"], &echo["user-agent"]], [method, body, "test"], "{path}");
        let sent = ["authorization", "certificate", "impersonate-user", "sni"].map(|key| echo[key].is_string());
        assert_eq!(sent, [has_credentials; 4], "{path}");
    }
}

#[tokio::test]
async fn another_port_cannot_resume_the_authenticated_tls_session() {
    let fixture = Fixture::start().await;
    let url = format!("{}/307?{}/x", fixture.url, fixture.other_server().await);
    assert_eq!(
        post(&connect(&fixture, json!({})), &url, &options()).await.expect("followed")["certificate"],
        Value::Null
    );
}

#[tokio::test]
async fn unsafe_redirects_and_long_responses_fail() {
    let (fixture, mut options) = (Fixture::start().await, options());
    let client = connect(&fixture, json!({}));
    (options.has_secret_body, options.max_response_bytes) = (true, 10);
    for (path, requests, expected) in [
        ("307".to_owned(), 10, "stopped after 10 redirects"),
        (format!("307?http://{}/", fixture.address), 1, "refusing to leave HTTPS"),
        (format!("307?{}", fixture.other_server().await), 1, "refusing to send a token"),
        ("x".to_owned(), 1, "length limit"),
    ] {
        let error = post(&client, &format!("{}/{path}", fixture.url), &options).await.expect_err("refused");
        assert!(error.contains(expected), "{error}");
        assert_eq!(fixture.requests.lock().drain(..).count(), requests, "{path}");
    }
}

#[tokio::test]
async fn retries_are_bounded_by_count_and_deadline() {
    let (fixture, mut options) = (Fixture::start().await, options());
    let client = connect(&fixture, json!({}));
    options.retry = Retry::Backoff(Duration::ZERO);
    for (path, attempts) in [("500", 5), ("503?0", 11), ("503?3600", 1), ("400", 1)] {
        post(&client, &format!("{}/{path}", fixture.url), &options).await.expect("the last response");
        assert_eq!(fixture.requests.lock().drain(..).count(), attempts, "{path}");
    }
}

#[tokio::test]
async fn a_redirect_within_a_service_stays_on_its_endpoint() {
    let (fixture, mut options) = (Fixture::start().await, options());
    options.endpoint = fixture.address.to_string().parse().ok();
    // The URL names a server that the client does not trust.
    let host = Fixture::start().await.address.to_string();
    let echo = post(&connect(&fixture, json!({})), &format!("https://{host}/307?https://{host}/x"), &options)
        .await
        .expect("followed");
    assert_eq!([&echo["host"], &echo["authorization"]], [&*host, "Bearer t"]);
}
