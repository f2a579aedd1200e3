//! The stages of a ServiceAccount key rotation, and what still depends on the old key. Pure.

use anyhow::{Context as _, bail, ensure};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use host_setup::rest::each;
use jiff::{SignedDuration, Timestamp};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Kubelets renew a token after 80% of its lifetime, and at the latest after this many seconds.
const MAX_TOKEN_AGE: i64 = 24 * 3600;
/// Seconds for the kubelet to write a renewed token and for the application to read it.
const RELOAD_MARGIN: i64 = 300;
pub const ORDER: &str = "ServiceAccount key rotation stages must run in this order: trust, sign, finish";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, clap::ValueEnum)]
pub enum Stage {
    /// Generate a new key and make every API server accept tokens of both the old and the new key
    Trust,
    /// Sign new tokens with the new key
    Sign,
    /// Stop accepting tokens of the old key
    Finish,
}

/// A rotation in progress. Keys are PEM.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    pub stage: Stage,
    pub old_key: String,
    pub new_key: String,
    /// `sa.pub` before the rotation. The administrator may have added keys, which stay.
    pub old_public: String,
    /// When every API server was first seen to sign with the new key.
    pub signing_since: Option<Timestamp>,
}

fn public_key_of(key: &str) -> anyhow::Result<Vec<u8>> {
    pki::key::public(key.as_bytes())?.into_iter().next().context("no key found")
}

/// Returns the ID that tokens and the JWKS give this key.
pub fn key_id(key: &str) -> anyhow::Result<String> {
    Ok(BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, &public_key_of(key)?)))
}

impl Rotation {
    pub fn new(old_key: String, old_public: String, new_key: String) -> anyhow::Result<Self> {
        ensure!(
            pki::key::public(old_public.as_bytes())?.contains(&public_key_of(&old_key)?),
            "sa.key does not match sa.pub"
        );
        Ok(Self { stage: Stage::Trust, old_key, new_key, old_public, signing_since: None })
    }

    /// Moves to the next stage, or repeats the current one.
    pub fn advance(&self, stage: Stage) -> anyhow::Result<Self> {
        match (self.stage, stage) {
            (Stage::Trust, Stage::Sign) => {}
            (Stage::Sign, Stage::Finish) => {
                ensure!(self.signing_since.is_some(), "the sign stage was interrupted: run it again")
            }
            (current, _) if current == stage => {}
            (current, _) => bail!("{ORDER}; the last one started was {}", format!("{current:?}").to_lowercase()),
        }
        Ok(Self { stage, ..self.clone() })
    }

    /// The contents of `sa.key` at this stage.
    pub fn signing_key(&self) -> &str {
        if self.stage == Stage::Trust { &self.old_key } else { &self.new_key }
    }

    /// The contents of `sa.pub` at this stage.
    pub fn public_keys(&self) -> anyhow::Result<String> {
        let (mut all, old) = (pki::key::public(self.old_public.as_bytes())?, public_key_of(&self.old_key)?);
        all.retain(|key| self.stage != Stage::Finish || *key != old);
        all.push(public_key_of(&self.new_key)?);
        let pem = |der: &Vec<u8>| {
            let lines = Vec::from_iter(der.chunks(48).map(|line| BASE64_STANDARD.encode(line))).join("\n");
            format!("-----BEGIN PUBLIC KEY-----\n{lines}\n-----END PUBLIC KEY-----\n")
        };
        Ok(all.iter().map(pem).collect())
    }

    /// Identifies this stage of this rotation without revealing a key.
    pub fn fingerprint(&self) -> anyhow::Result<String> {
        Ok(format!("{:?}/{}", self.stage, key_id(&self.new_key)?))
    }

    /// Checks the signature, because tokens in Secrets have no key ID.
    pub fn is_new_token(&self, token: &str) -> bool {
        let key = pki::jws::SigningKey::from_pem(self.new_key.as_bytes());
        key.is_some_and(|key| key.public().verify(token).is_some())
    }

    /// Returns until when a pod may use a token of the old key, if it can have one.
    pub fn token_renewal_deadline(&self, pod: &Value) -> Option<Timestamp> {
        let since = self.signing_since?;
        let created: Timestamp = pod["metadata"]["creationTimestamp"].as_str()?.parse().ok()?;
        if created > since || matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed")) {
            return None;
        }
        let sources = each(&pod["spec"]["volumes"]).flat_map(|volume| each(&volume["projected"]["sources"]));
        let tokens = sources.filter_map(|source| source.get("serviceAccountToken"));
        let lifetime = tokens.map(|token| token["expirationSeconds"].as_i64().unwrap_or(3600)).max()?;
        Some(since + SignedDuration::from_secs((lifetime / 5 * 4).clamp(0, MAX_TOKEN_AGE) + RELOAD_MARGIN))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tokens_of_a_new_key_of_another_type_are_recognized() -> anyhow::Result<()> {
        let (old, public) = pki::service_account_keys()?;
        let (new, _) = pki::authority::service_account_keys_with(pki::key::Algorithm::EcdsaP384)?;
        let rotation = Rotation::new(old.clone(), public, new.clone())?;
        for (key, expected) in [(old, false), (new, true)] {
            let token = pki::jws::SigningKey::from_pem(key.as_bytes()).context("a key")?.sign(None, b"{}")?;
            assert_eq!(rotation.is_new_token(&token), expected);
        }
        Ok(())
    }

    #[test]
    fn stages_run_in_order_and_retire_only_the_old_key() -> anyhow::Result<()> {
        let [old, extra, new] = [(); 3].map(|()| pki::service_account_keys().expect("generated"));
        assert!(Rotation::new(old.0.clone(), extra.1.clone(), new.0.clone()).is_err());
        let trust = Rotation::new(old.0.clone(), format!("{}{}", old.1, extra.1), new.0.clone())?;
        let mut sign = trust.advance(Stage::Sign)?;
        assert!(trust.advance(Stage::Finish).is_err() && sign.advance(Stage::Trust).is_err());
        assert!(sign.advance(Stage::Finish).is_err(), "signing was not confirmed");
        sign.signing_since = Some(Timestamp::UNIX_EPOCH);
        let (finish, all) = (sign.advance(Stage::Finish)?, [old.1, extra.1, new.1]);
        for (state, signer, trusted) in
            [(trust, &old.0, &all[..]), (sign, &new.0, &all[..]), (finish, &new.0, &all[1..])]
        {
            assert_eq!((state.signing_key(), state.public_keys()?), (signer.as_str(), trusted.concat()));
            assert!(state.advance(state.stage)? == state);
        }
        Ok(())
    }

    #[test]
    fn only_running_pods_from_before_the_new_key_delay_the_finish() -> anyhow::Result<()> {
        let (key, public) = pki::service_account_keys()?;
        let rotation =
            Rotation { signing_since: Some(Timestamp::UNIX_EPOCH), ..Rotation::new(key.clone(), public, key)? };
        for (created, phase, lifetime, expected) in [
            (0, "Running", 3600, Some(3180)),
            (0, "Pending", 999_999, Some(86_700)),
            (1, "Running", 3600, None),
            (0, "Failed", 3600, None),
        ] {
            let volume = json!({"projected": {"sources": [{"serviceAccountToken": {"expirationSeconds": lifetime}}]}});
            let pod = json!({"metadata": {"creationTimestamp": Timestamp::from_second(created)?},
                "spec": {"volumes": [volume]}, "status": {"phase": phase}});
            assert_eq!(rotation.token_renewal_deadline(&pod).map(Timestamp::as_second), expected);
        }
        Ok(())
    }
}
