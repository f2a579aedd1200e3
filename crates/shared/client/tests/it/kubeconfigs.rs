//! Checks that each kubeconfig field takes effect.

use std::path::Path;

use client::connect::{connect_interactive, connect_with_config};
use client::kubeconfig::{self, Kubeconfig};
use serde_json::{Value, json};

use crate::servers::{Fixture, jwt};

const V1: &str = "client.authentication.k8s.io/v1";

async fn get(client: &kube::Client, path: &str) -> anyhow::Result<Value> {
    let request = http::Request::get(path).header("accept-encoding", "gzip").body(kube::client::Body::empty())?;
    Ok(serde_json::from_slice(&client.send(request).await?.into_body().collect_bytes().await?)?)
}

/// Sends a request as a daemon and as a command, and checks that the server sees no difference.
async fn echo(path: &Path) -> anyhow::Result<Value> {
    let echo = get(&client::connect(path, "test")?, "/").await?;
    let merged = Kubeconfig::from_merged(&kube::config::Kubeconfig::read_from(path)?, &[path.to_owned()])?;
    assert_eq!(get(&connect_interactive(merged, "test").await?, "/").await?, echo);
    Ok(echo)
}

fn script(text: &str) -> Value {
    json!({"exec": {"apiVersion": V1, "command": "sh", "args": ["-c", text], "env": null}})
}

fn printing(output: Value) -> Value {
    script(&format!("echo '{output}'"))
}

#[tokio::test]
async fn fields_reach_the_server() {
    let fixture = Fixture::start().await;
    fixture.write("token", "from-file\r\n");
    std::os::unix::fs::symlink("/bin/echo", fixture.dir.path().join("echo")).expect("writable");
    let beta = json!({"apiVersion": format!("{V1}beta1"), "command": "./echo", "args": ["status: {token: beta}"]});
    let none = || json!({});
    for (cluster, user, expected) in [
        (json!({"tls-server-name": "api.test"}), Value::Null, json!({"sni": "api.test", "accept-encoding": "gzip"})),
        (json!({"certificate-authority": null, "insecure-skip-tls-verify": true}), none(), json!({"method": "GET"})),
        (json!({"server": fixture.address, "disable-compression": true}), none(), json!({"accept-encoding": null})),
        (none(), json!({"username": "a", "password": "b", "token": ""}), json!({"authorization": "Basic YTpi"})),
        (none(), json!({"token": "t", "tokenFile": "token"}), json!({"authorization": "Bearer from-file"})),
        (none(), json!({"token": "t", "exec": beta}), json!({"authorization": "Bearer t"})),
        (none(), json!({"exec": beta}), json!({"authorization": "Bearer beta"})),
        (none(), json!({"as": "a", "as-uid": "1"}), json!({"impersonate-user": "a", "impersonate-uid": "1"})),
        (none(), json!({"as": "a", "as-groups": ["g", "h"]}), json!({"impersonate-group": "g,h"})),
        (none(), json!({"as": "a", "as-user-extra": {"a.io/b": ["c"]}}), json!({"impersonate-extra-a.io%2fb": "c"})),
    ] {
        let echo =
            echo(&fixture.kubeconfig(cluster, user)).await.unwrap_or_else(|error| panic!("{expected}: {error:#}"));
        expected.as_object().into_iter().flatten().for_each(|(key, value)| assert_eq!(&echo[key], value, "{key}"));
    }
}

#[tokio::test]
async fn unusable_fields_fail_without_a_request_or_a_secret_in_the_message() {
    let fixture = Fixture::start().await;
    fixture.write("empty", "\n");
    let clusters = [
        (json!({"tls-server-name": "other.test"}), "other.test"),
        (json!({"certificate-authority": null}), "invalid peer certificate"),
        (json!({"insecure-skip-tls-verify": true}), "insecure flag"),
        (json!({"proxy-url": "ftp://a:sesame@proxy.test"}), "invalid proxy-url"),
    ];
    let users = [
        (json!({"auth-provider": {"name": "gcp"}}), "no auth-provider named"),
        (json!({"auth-provider": {"name": "oidc"}}), "no refresh-token"),
        (json!({"as-groups": ["g"]}), "require `as`"),
        (json!({"tokenFile": "empty"}), "is empty"),
        (json!({"exec": {"command": "true"}}), "invalid apiVersion"),
        (json!({"exec": {"apiVersion": V1, "command": "./absent", "installHint": "get it"}}), "not found: get it"),
        (script("echo sesame; exit 3"), "exit status: 3"),
        (script("echo sesame"), "valid ExecCredential"),
        (script("exec yes sesame 2>/dev/null"), "exceeds"),
        (printing(json!({"status": {}})), "did not return a token"),
        (printing(json!({"status": {"clientKeyData": "sesame"}})), "not both"),
        (printing(json!({"apiVersion": "v2", "status": {"token": "sesame"}})), "API version"),
    ];
    let clusters = clusters.into_iter().map(|(cluster, expected)| (cluster, Value::Null, expected));
    for (cluster, user, expected) in clusters.chain(users.map(|(user, expected)| (Value::Null, user, expected))) {
        let error = format!("{:#}", echo(&fixture.kubeconfig(cluster, user)).await.expect_err(expected));
        assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
    }
    assert!(fixture.requests.lock().is_empty());
}

#[tokio::test]
async fn exec_credentials_are_cached_until_they_expire_or_get_a_401() {
    let fixture = Fixture::start().await;
    let mut user = script(r#"cd "$DIR" && echo "$KUBERNETES_EXEC_INFO" >>runs && cat output"#);
    user["exec"]["env"] = json!([{"name": "DIR", "value": fixture.dir.path()}]);
    user["exec"]["provideClusterInfo"] = true.into();
    let cluster = json!({"extensions": [{"name": "client.authentication.k8s.io/exec", "extension": {"a": 1}}]});
    let config = kubeconfig::read(&fixture.kubeconfig(cluster, user)).expect("valid");
    let detached = connect_with_config(config.clone().without_plugins().expect("valid"), "test").expect("a client");
    assert_eq!(get(&detached, "/").await.expect("no plugin runs")["authorization"], Value::Null);

    let client = connect_with_config(config, "test").expect("a client");
    let provide = |status: Value| fixture.write("output", &json!({"apiVersion": V1, "status": status}).to_string());
    let sent = async |path: &str, key: &str| get(&client, path).await.expect("a response")[key].clone();
    provide(json!({"token": "a", "expirationTimestamp": "2000-01-01T00:00:00Z"}));
    assert_eq!(sent("/", "authorization").await, "Bearer a");
    provide(json!({"token": "b", "expirationTimestamp": "2999-01-01T00:00:00Z"}));
    assert_eq!(futures::future::join_all((0..4).map(|_| sent("/", "authorization"))).await, ["Bearer b"; 4]);
    for pair in ["ann", "bob"].map(|name| fixture.issue(name)) {
        provide(json!({"clientCertificateData": pair.cert_pem, "clientKeyData": pair.key_pem}));
        assert_ne!(sent("/401", "certificate").await, pair.cert_pem);
        assert_eq!(sent("/", "certificate").await, pair.cert_pem);
    }
    let runs = std::fs::read_to_string(fixture.dir.path().join("runs")).expect("written");
    let runs: Vec<Value> = runs.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let cluster = &runs[0]["spec"]["cluster"];
    assert_eq!((runs.len(), &cluster["server"], &cluster["config"]), (4, &json!(fixture.url), &json!({"a": 1})));
}

#[tokio::test]
async fn proxy_url_selects_a_proxy_that_keeps_its_password() {
    let fixture = Fixture::start().await;
    let (address, basic) = (fixture.address, "Basic bWU6cEBzcw==");
    for (proxy, scheme, target, password) in [
        ("http", "https", format!("CONNECT {address} "), basic),
        ("https", "https", format!("CONNECT {address} "), basic),
        ("socks5", "https", "\x7f\0\0\x01".to_owned(), "p@ss"),
        ("http", "http", format!("GET http://{address}/ "), basic),
    ] {
        let (url, log) = fixture.proxy(proxy).await;
        let path = fixture.kubeconfig(json!({"proxy-url": url, "server": format!("{scheme}://{address}")}), json!({}));
        assert_eq!(echo(&path).await.expect(proxy)["proxy-authorization"], Value::Null);
        let log = log.lock().concat();
        assert_eq!([log.matches(&target).count(), log.matches(password).count()], [2, 2], "{log:?}");
    }
}

#[tokio::test]
async fn an_expired_oidc_token_is_refreshed_once_and_saved() {
    let fixture = Fixture::start().await;
    let config = json!({
        "idp-issuer-url": fixture.url, "idp-certificate-authority": fixture.dir.path().join("ca.crt"),
        "client-id": "a", "client-secret": "b", "id-token": jwt(1), "refresh-token": "first",
    });
    let path = fixture.kubeconfig(json!({}), json!({"auth-provider": {"name": "oidc", "config": config}}));
    let read = || std::fs::read_to_string(&path).expect("readable");
    let expected = read().replace(&jwt(1), &jwt(u32::MAX)).replace("\"first\"", "\"rotated\"");
    assert_eq!(echo(&path).await.expect("refreshed")["authorization"], format!("Bearer {}", jwt(u32::MAX)));
    assert_eq!(read(), expected);
    let requests = fixture.requests.lock();
    let posts = requests.iter().filter(|request| request["method"] == "POST");
    let posts = Vec::from_iter(posts.map(|request| [&request["authorization"], &request["body"]]));
    assert_eq!(posts, [["Basic YTpi", "grant_type=refresh_token&refresh_token=first"]]);
}
