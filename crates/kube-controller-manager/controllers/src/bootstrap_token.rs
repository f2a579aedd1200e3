//! Bootstrap tokens: signs the public `cluster-info` ConfigMap with each token, and deletes expired tokens.
//! https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use pki::token::detached;

use crate::meta::Meta;
use crate::plan::{Op, Plan};

pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
pub const CLUSTER_INFO: &str = "cluster-info";
const SECRET_NAME_PREFIX: &str = "bootstrap-token-";
const KUBECONFIG: &str = "kubeconfig";
const SIGNATURE: &str = "jws-kubeconfig-";

fn data_text<'a>(secret: &'a Secret, key: &str) -> &'a str {
    let value = secret.data.as_ref().and_then(|data| data.get(key));
    value.and_then(|value| std::str::from_utf8(&value.0).ok()).unwrap_or_default()
}

/// Returns the token's expiry. A malformed one counts as expired.
fn expiration(secret: &Secret) -> Option<Timestamp> {
    let given = data_text(secret, "expiration");
    (!given.is_empty()).then(|| api::meta::parse_deadline(given).unwrap_or(Timestamp::UNIX_EPOCH))
}

pub fn delete_if_expired(secret: &Secret, now: Timestamp) -> Plan {
    match expiration(secret) {
        Some(end) if end > now || !secret.deleting() => Plan::when_due(end, now, || Op::delete_unchanged(secret)),
        _ => Plan::default(),
    }
}

/// Signs the kubeconfig in `cluster-info` with every valid signing token, and removes all other signatures.
pub fn sign_cluster_info(info: &ConfigMap, tokens: &[Arc<Secret>], now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(kubeconfig) = info.data.as_ref().and_then(|data| data.get(KUBECONFIG)) else { return plan };
    let mut signatures = BTreeMap::new();
    for token in tokens.iter().filter(|token| is_signing_token(token)) {
        match expiration(token) {
            Some(end) if end <= now => continue,
            Some(end) => plan.requeue_at(end, now),
            None => {}
        }
        let id = data_text(token, "token-id");
        signatures.insert(format!("{SIGNATURE}{id}"), detached(kubeconfig, id, data_text(token, "token-secret")));
    }
    let mut signed = info.clone();
    let data = signed.data.get_or_insert_default();
    data.retain(|key, _| !key.starts_with(SIGNATURE));
    data.extend(signatures);
    if signed.data != info.data {
        plan.push(Op::update(&signed));
    }
    plan
}

fn is_signing_token(token: &Secret) -> bool {
    let id = data_text(token, "token-id");
    let named = token.name().strip_prefix(SECRET_NAME_PREFIX) == Some(id);
    named
        && !id.is_empty()
        && !data_text(token, "token-secret").is_empty()
        && data_text(token, "usage-bootstrap-signing") == "true"
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;
    use crate::plan::Verb;
    use crate::testing::{at, line, object};

    fn token(id: &str, data: &[(&str, &str)]) -> Arc<Secret> {
        let usual = [("token-id", id), ("token-secret", "0123456789abcdef"), ("usage-bootstrap-signing", "true")];
        let data: serde_json::Map<String, Value> = usual
            .iter()
            .chain(data)
            .map(|(key, value)| ((*key).to_owned(), base64::prelude::BASE64_STANDARD.encode(value).into()))
            .collect();
        let metadata = json!({"name": format!("{SECRET_NAME_PREFIX}{id}"), "namespace": "kube-system", "uid": id});
        Arc::new(object(json!({"metadata": metadata, "type": SECRET_TYPE, "data": data})))
    }

    fn info(data: Value) -> ConfigMap {
        object(json!({"metadata": {"name": CLUSTER_INFO, "namespace": "kube-public"}, "data": data}))
    }

    fn check_signed(before: Value, tokens: &[Arc<Secret>], expected: Option<&[&str]>) {
        let plan = sign_cluster_info(&info(before), tokens, at(100));
        let signed = plan.ops.first().map(|op| match &op.verb {
            Verb::Update { object, .. } => {
                object["data"].as_object().into_iter().flatten().map(|(key, _)| key.clone()).collect::<Vec<_>>()
            }
            other => panic!("{other:?}"),
        });
        let expected = expected.map(|keys| keys.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(signed, expected);
    }

    #[test]
    fn cluster_info_is_signed_with_the_tokens_that_are_for_it() {
        let unsigned = json!({"kubeconfig": "x"});
        check_signed(unsigned.clone(), &[token("abcdef", &[])], Some(&["jws-kubeconfig-abcdef", "kubeconfig"]));
        check_signed(unsigned.clone(), &[token("abcdef", &[("usage-bootstrap-signing", "false")])], None);
        check_signed(unsigned.clone(), &[token("abcdef", &[("expiration", "1970-01-01T00:01:40Z")])], None);
        check_signed(unsigned.clone(), &[token("abcdef", &[("token-id", "ghijkl")])], None);
        check_signed(json!({}), &[token("abcdef", &[])], None);
        let stale = json!({"kubeconfig": "x", "jws-kubeconfig-ghijkl": "old"});
        check_signed(stale, &[], Some(&["kubeconfig"]));
        let known = json!({"kubeconfig": "x", "jws-kubeconfig-abcdef": detached("x", "abcdef", "0123456789abcdef")});
        check_signed(known, &[token("abcdef", &[])], None);
    }

    /// Made with `openssl dgst -sha256 -hmac`.
    #[test]
    fn a_signature_as_kubeadm_makes_it() {
        let expected = "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..MxsnbCjBaYzcbNIFa06F-wuF9LX26rhMlrL4zA1511s";
        assert_eq!(detached("hello", "abcdef", "0123456789abcdef"), expected);
    }

    #[test]
    fn expired_tokens_are_deleted() {
        let check = |expiration: &str, deleted: bool, after: Option<u64>| {
            let plan = delete_if_expired(&token("abcdef", &[("expiration", expiration)]), at(100));
            let lines: Vec<_> = plan.ops.iter().map(line).collect();
            assert_eq!(lines, if deleted { vec!["delete secrets/bootstrap-token-abcdef"] } else { vec![] });
            assert_eq!(plan.requeue_after, after.map(Duration::from_secs));
        };
        check("1970-01-01T00:01:00Z", true, None);
        check("1970-01-01T00:02:00Z", false, Some(20));
        check("soon", true, None);
        check("", false, None);
    }
}
