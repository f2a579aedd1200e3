//! The flags of service account tokens, and how long a token holds by them.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};

use crate::config::duration;

/// What the ServiceAccount plugin asks for in every pod, and by which its tokens are told from all others (KEP-1205).
const OF_EVERY_POD_SECONDS: i64 = 3607;
const EXTENDED_SECONDS: i64 = 365 * 24 * 3600;

#[derive(Clone, Debug, Args)]
#[group(id = "service-accounts")]
pub struct Flags {
    /// Issuer of service account tokens; may be repeated: new tokens name the first, those of all are taken
    #[arg(long = "service-account-issuer", required = true)]
    pub(super) issuers: Vec<String>,
    /// Public keys, certificates or private keys that verify them; may be repeated
    #[arg(long = "service-account-key-file", required = true)]
    pub(super) key_files: Vec<PathBuf>,
    /// Private key that signs them
    #[arg(long = "service-account-signing-key-file")]
    pub(super) signing_key_file: PathBuf,
    /// Audiences of the API; the issuers when not given
    #[arg(long = "api-audiences", value_delimiter = ',')]
    pub(super) audiences: Vec<String>,
    /// Where discovery says that the keys are; at this server when not given
    #[arg(long = "service-account-jwks-uri", value_parser = https)]
    pub jwks_uri: Option<String>,
    /// Who asks for a longer life gets this; 0 is no bound
    #[arg(long = "service-account-max-token-expiration", default_value = "0", value_parser = longest)]
    longest_seconds: i64,
    /// The token that every pod gets holds for a year, while the pod is there: for programs that never read it again
    #[arg(long = "service-account-extend-token-expiration", default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    extends: bool,
}

impl Flags {
    pub fn granted_seconds(&self, asked: i64) -> i64 {
        asked.min(self.longest_seconds)
    }

    /// For how long a pod's token for the API really holds, if that is longer than its kubelet is told.
    pub fn extended_seconds(&self, granted: i64) -> Option<i64> {
        (self.extends && granted == OF_EVERY_POD_SECONDS).then_some(EXTENDED_SECONDS)
    }
}

fn https(text: &str) -> Result<String, &'static str> {
    let is_secure = text.parse::<http::Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https"));
    is_secure.then(|| text.to_owned()).ok_or("it must be a URL of https")
}

fn longest(text: &str) -> Result<i64, String> {
    match duration(text)? {
        Duration::ZERO => Ok(i64::MAX),
        life if (3600..=1 << 32).contains(&life.as_secs()) => Ok(life.as_secs().cast_signed()),
        _ => Err("it must be between 1 hour and 2^32 seconds".to_owned()),
    }
}
