//! The tokens that clients get by authenticating with a password.
//!
//! Simple tokens are random. Every member knows them, because they are assigned through the log. A member forgets them
//! when it restarts, or when they are unused for a while. JWTs are self-contained.

mod jwt;
mod simple;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

pub use jwt::Jwt;
pub use simple::SimpleTokens;

/// The parsed `--auth-token` flag, with its keys loaded.
#[derive(Debug, Clone)]
pub enum Config {
    Simple { ttl: Duration },
    Jwt(Jwt),
}

impl Config {
    /// Parses `--auth-token`: the token type, followed by comma-separated options.
    pub fn parse(text: &str, ttl: Duration) -> Result<Config> {
        let (kind, options) = text.split_once(',').unwrap_or((text, ""));
        let options = parse_options(options).with_context(|| format!("--auth-token={text}"))?;
        match kind {
            "simple" => {
                ensure!(options.is_empty(), "--auth-token={text}: simple tokens have no options");
                ensure!(!ttl.is_zero(), "--auth-token-ttl must be at least 1");
                Ok(Config::Simple { ttl })
            }
            "jwt" => Ok(Config::Jwt(Jwt::load(options).with_context(|| format!("--auth-token={text}"))?)),
            kind => bail!("--auth-token={kind} must be simple or jwt"),
        }
    }
}

fn parse_options(text: &str) -> Result<BTreeMap<&str, &str>> {
    let mut options = BTreeMap::new();
    for option in text.split(',').filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once('=').with_context(|| format!("the option {option} has no value"))?;
        ensure!(options.insert(name, value).is_none(), "the option {name} is given twice");
    }
    Ok(options)
}

pub enum Tokens {
    Simple(SimpleTokens),
    Jwt(Jwt),
}

impl From<Config> for Tokens {
    fn from(config: Config) -> Tokens {
        match config {
            Config::Simple { ttl } => Tokens::Simple(SimpleTokens::new(ttl)),
            Config::Jwt(jwt) => Tokens::Jwt(jwt),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, words: &str) {
        let error = Config::parse(text, Duration::from_secs(1)).expect_err("a mistake");
        assert!(format!("{error:#}").contains(words), "{error:#}");
    }

    #[test]
    fn mistakes_are_named() {
        check("complex", "must be simple or jwt");
        check("simple,ttl=5m", "no options");
        check("jwt", "sign-method");
        check("jwt,sign-method", "has no value");
        check("jwt,sign-method=RS256,sign-method=RS256", "given twice");
        check("jwt,sign-method=none", "sign-method=none");
        check("jwt,sign-method=RS256", "pub-key or priv-key is required");
        check("jwt,sign-method=RS256,pub-key=/nowhere", "/nowhere");
        check("jwt,sign-method=RS256,key=x", "unknown option key");
        check("jwt,sign-method=RS256,ttl=soon", "ttl=soon");
        assert!(Config::parse("simple", Duration::ZERO).is_err());
    }
}
