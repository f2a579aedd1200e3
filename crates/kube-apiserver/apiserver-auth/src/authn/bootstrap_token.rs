//! Bootstrap tokens, such as `abcdef.0123456789abcdef`: Secrets in `kube-system` with which a new node requests its
//! certificate. https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/

use apiserver_model::user::User;
use apiserver_storage::cache::Caches;
use base64::Engine as _;
use jiff::Timestamp;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::service_account::Error;

const GROUP: &str = "system:bootstrappers";

pub struct Token<'a> {
    id: &'a str,
    secret: &'a str,
}

pub fn parse(text: &str) -> Option<Token<'_>> {
    let (id, secret) = text.split_once('.')?;
    let fits =
        |part: &str, length| part.len() == length && part.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
    (fits(id, 6) && fits(secret, 16)).then_some(Token { id, secret })
}

impl Token<'_> {
    pub async fn user(&self, caches: &Caches) -> Result<User, Error> {
        let secrets = caches.get("secrets").ok_or(Error::Foreign)?;
        let key = format!("kube-system/bootstrap-token-{}", self.id);
        let known =
            || secrets.get(&key).and_then(|secret| self.check(&secret.value(), Timestamp::now())).ok_or(Error::Foreign);
        // Check the cache first, so that a made-up token causes no request to the store.
        drop(caches.wait_for_own_writes(secrets).await);
        known()?;
        // The token may just have been revoked through another server.
        caches.wait_until_fresh().await.map_err(|error| Error::Refused(error.to_string()))?;
        known()
    }

    fn check(&self, secret: &Value, now: Timestamp) -> Option<User> {
        let text = |key: &str| {
            let bytes = base64::prelude::BASE64_STANDARD.decode(secret["data"][key].as_str().unwrap_or_default());
            String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
        };
        let (end, extra) = (text("expiration"), text("auth-extra-groups"));
        let mut groups: Vec<String> = extra.split(',').filter(|group| !group.is_empty()).map(str::to_owned).collect();
        let holds = secret["type"] == "bootstrap.kubernetes.io/token"
            && !api::meta::is_deleting(secret)
            && text("token-id") == self.id
            // Comparing digests keeps the timing from revealing the secret.
            && Sha256::digest(text("token-secret")) == Sha256::digest(self.secret)
            && text("usage-bootstrap-authentication") == "true"
            && (end.is_empty() || api::meta::parse_deadline(&end).is_some_and(|end| now < end))
            && groups.iter().all(|group| group.strip_prefix(GROUP).is_some_and(|rest| rest.len() > 1 && rest.starts_with(':')));
        groups.push(GROUP.to_owned());
        groups.sort();
        groups.dedup();
        holds.then(|| User { name: format!("system:bootstrap:{}", self.id), groups, ..User::default() })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_bootstrap_secret_needs_all_its_fields() {
        let check = |key: &str, value: &str, expected: Option<&str>| {
            let mut secret = json!({"type": "bootstrap.kubernetes.io/token", "metadata": {}});
            let good = [
                ("token-id", "abcdef"),
                ("token-secret", "0123456789abcdef"),
                ("usage-bootstrap-authentication", "true"),
            ];
            for (key, value) in good.into_iter().chain([(key, value)]) {
                secret["data"][key] = base64::prelude::BASE64_STANDARD.encode(value).into();
            }
            let user = parse("abcdef.0123456789abcdef").expect("a token").check(&secret, Timestamp::UNIX_EPOCH);
            assert_eq!(user.map(|user| user.groups.join(" ")).as_deref(), expected, "{key}={value}");
        };
        check("expiration", "2000-01-01T00:00:00Z", Some(GROUP));
        check("auth-extra-groups", "system:bootstrappers:a", Some("system:bootstrappers system:bootstrappers:a"));
        check("auth-extra-groups", "system:masters", None);
        check("expiration", "1969-01-01T00:00:00Z", None);
        check("expiration", "9999-12-31T23:59:59Z", Some(GROUP));
        check("expiration", "soon", None);
        check("token-secret", "0123456789abcdeg", None);
        check("token-id", "other", None);
        check("usage-bootstrap-authentication", "false", None);
    }
}
