//! Renders kubeconfigs with embedded certificates.

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::authority::CertAndKey;

/// A kubeconfig with one context, `<user>@<cluster>`. JSON strings are YAML strings, so every value is quoted.
pub fn render(cluster: &str, server: &str, ca_pem: &str, user: &str, identity: &CertAndKey) -> String {
    render_with_fallbacks(cluster, server, &[], ca_pem, user, identity)
}

/// Like [`render`], with the addresses of fallback API servers. Other clients, such as kubectl, ignore them.
pub fn render_with_fallbacks(
    cluster: &str,
    server: &str,
    others: &[SocketAddr],
    ca_pem: &str,
    user: &str,
    identity: &CertAndKey,
) -> String {
    let others = match others {
        [] => String::new(),
        _ => format!(
            "    extensions:\n    - name: coxswain.io/servers\n      extension:\n        addresses: {}\n",
            serde_json::json!(others)
        ),
    };
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let context = quoted(&format!("{user}@{cluster}"));
    let (cluster, server, user) = (quoted(cluster), quoted(server), quoted(user));
    let ca = STANDARD.encode(ca_pem);
    let cert = STANDARD.encode(&identity.cert_pem);
    let key = STANDARD.encode(&identity.key_pem);
    format!(
        "apiVersion: v1
kind: Config
clusters:
- name: {cluster}
  cluster:
    server: {server}
    certificate-authority-data: {ca}
{others}contexts:
- name: {context}
  context:
    cluster: {cluster}
    user: {user}
current-context: {context}
preferences: {{}}
users:
- name: {user}
  user:
    client-certificate-data: {cert}
    client-key-data: {key}
"
    )
}
