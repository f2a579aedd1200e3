//! Finds network addresses in settings and log lines.

use std::fmt;
use std::net::IpAddr;

/// File extensions, so that `main.go:12` is not taken for an address.
const FILE_SUFFIXES: [&str; 16] =
    ["go", "py", "js", "ts", "java", "rb", "rs", "c", "cc", "php", "sh", "conf", "yaml", "yml", "json", "ini"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: String,
    pub port: Option<u16>,
    /// False for `WORD:NUMBER` without context, which can also be an image or a user.
    pub is_certain: bool,
}

impl Address {
    /// Parses `HOST`, `HOST:PORT` or a URL.
    pub fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let authority = rest.split(['/', '?']).next()?.rsplit('@').next()?.trim_end_matches([':', '.']);
        let (host, port) = match (authority.split_once(':'), scheme) {
            (_, "file" | "unix" | "s3" | "gs" | "sqlite") => return None,
            (Some((host, port)), _) if port.starts_with('$') => (host, None),
            (Some((host, port)), _) => (host, Some(port.parse().ok().filter(|port| *port > 0)?)),
            (None, "http") => (authority, Some(80)),
            (None, "https") => (authority, Some(443)),
            (None, _) => (authority, None),
        };
        let is_name = host.starts_with(|c: char| c.is_ascii_lowercase())
            && host.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
            && !host.rsplit_once('.').is_some_and(|(_, suffix)| FILE_SUFFIXES.contains(&suffix));
        let is_certain = !scheme.is_empty() || host.split('.').skip(1).any(|label| label == "svc");
        (is_name || host.parse::<IpAddr>().is_ok_and(|ip| !ip.is_unspecified())).then(|| Self {
            host: host.to_owned(),
            port,
            is_certain,
        })
    }

    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// The namespace and name of the Service that it would name for a pod in `namespace`.
    pub fn service<'a>(&'a self, namespace: &'a str) -> Option<(&'a str, &'a str)> {
        match Vec::from_iter(self.host.split('.'))[..] {
            _ if self.is_loopback() => None,
            [name] => Some((namespace, name)),
            [name, namespace] | [name, namespace, "svc", ..] | [_, name, namespace, "svc", ..] => {
                Some((namespace, name))
            }
            _ => None,
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host)?;
        self.port.iter().try_for_each(|port| write!(f, ":{port}"))
    }
}

pub fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_separator = |c: char| {
        c.is_whitespace()
            || matches!(
                c,
                '"' | '\'' | '`' | ',' | ';' | '=' | '(' | ')' | '[' | ']' | '<' | '>' | '{' | '}' | '\\' | '|' | '&'
            )
    };
    text.split(is_separator).filter(|word| !word.is_empty())
}

/// Whether the text has `name` as a whole word, or as the first labels of a domain name.
pub fn mentions(text: &str, name: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    !name.is_empty()
        && text
            .match_indices(name)
            .any(|(at, _)| !text[..at].ends_with(is_part) && !text[at + name.len()..].starts_with(is_part))
}

pub fn find(text: &str) -> Vec<Address> {
    let words = Vec::from_iter(text.lines().filter(|line| !line.trim_start().starts_with('#')).flat_map(words));
    let (mut found, mut is_argument) = (Vec::new(), false);
    for (index, word) in words.iter().copied().enumerate() {
        let after = words.get(index + 1).copied().unwrap_or_default();
        let is_host = is_argument
            || matches!(
                words[..index],
                [.., "bad", "address"] | [.., "in", "upstream"] | [.., "translate", "host", "name"]
            )
            || matches!(
                words[..index],
                [.., "resolve", "host:"] | [.., "ENOTFOUND" | "java.net.UnknownHostException:"]
            )
            || (matches!(words[..index], [.., "lookup"]) && after == "on");
        let is_prose = matches!(word, "failed" | "error" | "timed" | "to" | "for" | "ok" | "a");
        if (is_host || word.contains([':', '.']))
            && !is_prose
            && let Some(mut address) = Address::parse(word)
        {
            address.port = address.port.or(after.parse().ok().filter(|port| is_argument && *port > 2));
            address.is_certain |=
                is_host || (address.port.is_some() && matches!(words[..index], [.., "to" | "tcp" | "reach"]));
            if address.is_certain || address.port.is_some() {
                found.push(address);
            }
        }
        let is_option = word.starts_with(|c: char| c == '-' || c.is_ascii_digit()) && !word.contains('.');
        // No host follows a listen option such as `nc -l`, or an option that takes a value, such as `curl -o`.
        let has_no_host = word.contains('l') || word.ends_with(['o', 'O', 'e', 'u', 'd', 'H']);
        is_argument = match word {
            "nc" | "nslookup" => true,
            "wget" | "curl" => after.starts_with('-'),
            _ => is_argument && is_option && !has_no_host,
        };
    }
    found
}
