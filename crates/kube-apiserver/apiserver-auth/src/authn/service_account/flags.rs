//! The flags of ServiceAccount tokens, and the token lifetimes that they set.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use daemon::flags::BooleanArg as _;
use gosyntax::duration::parse as duration;

/// The lifetime that the ServiceAccount admission plugin requests for every pod. It identifies those tokens (KEP-1205).
const POD_TOKEN_SECONDS: i64 = 3607;
const EXTENDED_SECONDS: i64 = 365 * 24 * 3600;
/// The shortest lifetime that a TokenRequest can ask for.
const MIN_SECONDS: i64 = 600;

#[derive(Clone, Debug, Args)]
#[group(id = "service-accounts")]
pub struct Flags {
    /// Issuer of ServiceAccount tokens. May be repeated: new tokens use the first, and all are accepted
    #[arg(long = "service-account-issuer", required = true)]
    pub(super) issuers: Vec<String>,
    /// File with public keys, certificates or private keys used to verify ServiceAccount tokens. May be repeated
    #[arg(long = "service-account-key-file", required_unless_present = "signing_endpoint")]
    pub(super) key_files: Vec<PathBuf>,
    /// Private key file used to sign ServiceAccount tokens
    #[arg(long = "service-account-signing-key-file", required_unless_present = "signing_endpoint")]
    pub(super) signing_key_file: Option<PathBuf>,
    /// Unix socket of an external signer of ServiceAccount tokens, or @NAME for an abstract socket. Replaces
    /// --service-account-key-file and --service-account-signing-key-file
    #[arg(long = "service-account-signing-endpoint", conflicts_with_all = ["key_files", "signing_key_file"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) signing_endpoint: Option<String>,
    /// Token audiences that the API server accepts. Defaults to --service-account-issuer
    #[arg(long = "api-audiences", value_delimiter = ',')]
    pub(super) audiences: Vec<String>,
    /// JWKS URL published in ServiceAccount issuer discovery. Defaults to a URL on this API server
    #[arg(long = "service-account-jwks-uri", value_parser = parse_https_url)]
    pub jwks_uri: Option<String>,
    /// Maximum lifetime of a requested ServiceAccount token; longer requests are reduced to it. 0 means no limit
    #[arg(long = "service-account-max-token-expiration", default_value = "0", value_parser = parse_max_expiration)]
    longest_seconds: i64,
    /// Keep automatically mounted ServiceAccount tokens valid for up to a year while their pod exists, for clients that
    /// never reload the token
    #[arg(long = "service-account-extend-token-expiration", default_value_t = true, boolean())]
    extends: bool,
    #[arg(skip = EXTENDED_SECONDS)]
    extension_seconds: i64,
}

impl Flags {
    /// Limits all lifetimes to the longest that an external signer supports.
    pub(super) fn cap_lifetimes(&mut self, seconds: i64) -> anyhow::Result<()> {
        ensure!(seconds >= MIN_SECONDS, "the signer's maximum token lifetime ({seconds}s) is below {MIN_SECONDS}s");
        ensure!(
            self.longest_seconds == i64::MAX || self.longest_seconds <= seconds,
            "--service-account-max-token-expiration exceeds the signer's maximum token lifetime ({seconds}s)"
        );
        self.longest_seconds = self.longest_seconds.min(seconds);
        self.extension_seconds = self.extension_seconds.min(seconds);
        Ok(())
    }

    pub fn granted_seconds(&self, requested: i64) -> i64 {
        requested.min(self.longest_seconds)
    }

    /// Returns the real lifetime of a pod's API token, if it is longer than the one reported to the kubelet.
    pub fn extended_seconds(&self, granted: i64) -> Option<i64> {
        (self.extends && granted == POD_TOKEN_SECONDS).then_some(self.extension_seconds)
    }
}

fn parse_https_url(text: &str) -> Result<String, &'static str> {
    let is_secure = text.parse::<http::Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https"));
    // Upstream checks only the scheme, so it accepts a URL without a host.
    let is_secure = is_secure || text.starts_with("https:///");
    is_secure.then(|| text.to_owned()).ok_or("must be an https URL")
}

fn parse_max_expiration(text: &str) -> Result<i64, String> {
    match duration(text).map_err(|error| error.to_string())? {
        Duration::ZERO => Ok(i64::MAX),
        life if (3600..=1 << 32).contains(&life.as_secs()) => Ok(life.as_secs().cast_signed()),
        _ => Err("must be between 1 hour and 2^32 seconds, or 0 for no limit".to_owned()),
    }
}
