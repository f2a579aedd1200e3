//! The flags of service account tokens, and how long a token holds by them.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use daemon::flags::BooleanArg as _;
use gosyntax::duration::parse as duration;

/// What the ServiceAccount plugin asks for in every pod, and by which its tokens are told from all others (KEP-1205).
const OF_EVERY_POD_SECONDS: i64 = 3607;
const EXTENDED_SECONDS: i64 = 365 * 24 * 3600;

#[derive(Clone, Debug, Args)]
#[group(id = "service-accounts")]
pub struct Flags {
    /// Issuer of ServiceAccount tokens. May be repeated: new tokens use the first, and all are accepted
    #[arg(long = "service-account-issuer", required = true)]
    pub(super) issuers: Vec<String>,
    /// File with public keys, certificates or private keys used to verify ServiceAccount tokens. May be repeated
    #[arg(long = "service-account-key-file", required = true)]
    pub(super) key_files: Vec<PathBuf>,
    /// Private key file used to sign ServiceAccount tokens
    #[arg(long = "service-account-signing-key-file")]
    pub(super) signing_key_file: PathBuf,
    /// Token audiences that the API server accepts. Defaults to --service-account-issuer
    #[arg(long = "api-audiences", value_delimiter = ',')]
    pub(super) audiences: Vec<String>,
    /// JWKS URL published in ServiceAccount issuer discovery. Defaults to a URL on this API server
    #[arg(long = "service-account-jwks-uri", value_parser = https)]
    pub jwks_uri: Option<String>,
    /// Maximum lifetime of a requested ServiceAccount token; longer requests are reduced to it. 0 means no limit
    #[arg(long = "service-account-max-token-expiration", default_value = "0", value_parser = longest)]
    longest_seconds: i64,
    /// Keep automatically mounted ServiceAccount tokens valid for up to a year while their pod exists, for clients that
    /// never reload the token
    #[arg(long = "service-account-extend-token-expiration", default_value_t = true, boolean())]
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
    is_secure.then(|| text.to_owned()).ok_or("must be an https URL")
}

fn longest(text: &str) -> Result<i64, String> {
    match duration(text).map_err(|error| error.to_string())? {
        Duration::ZERO => Ok(i64::MAX),
        life if (3600..=1 << 32).contains(&life.as_secs()) => Ok(life.as_secs().cast_signed()),
        _ => Err("must be between 1 hour and 2^32 seconds, or 0 for no limit".to_owned()),
    }
}
