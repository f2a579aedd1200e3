//! Parses URLs as Go does, without normalizing them. `https://A:443` has the host `A:443`.

use std::collections::HashMap;
use std::net::Ipv6Addr;
use std::sync::Arc;

use kube_cel::cel::extractors::This;
use kube_cel::cel::objects::Opaque;
use kube_cel::cel::{Context, ExecutionError, ResolveResult, Value};

use super::values::eval_error;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Url {
    scheme: String,
    host: String,
    path: String,
    query: String,
    written: String,
}

impl Opaque for Url {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.URL"
    }
}

impl Url {
    /// An absolute URL, or an absolute path.
    pub fn parse(text: &str) -> Option<Self> {
        // Unlike upstream, a fragment can directly follow the host.
        let rest = text.split('#').next()?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (scheme, rest) = if rest.starts_with('/') { ("", rest) } else { scheme(rest)? };
        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", if rest.starts_with('/') { rest } else { "" }),
        };
        let host = authority.rsplit('@').next()?;
        let fits = !text.contains(|c: char| c.is_ascii_control())
            && !authority.contains([' ', '\\', '^', '`', '{', '|', '}'])
            && is_host(host)
            && authority[..authority.len() - host.len()].is_ascii()
            && [authority, path].into_iter().all(|part| decoded(part).is_some());
        let [host, path, query, written] = [host, path, query, text].map(str::to_owned);
        fits.then(|| Self { scheme: scheme.to_ascii_lowercase(), host, path, query, written })
    }

    fn escaped_path(&self) -> String {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@[]/%".contains(&byte);
        let shown = |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
        self.path.bytes().map(shown).collect()
    }

    fn parameters(&self) -> HashMap<String, Vec<String>> {
        let mut all: HashMap<_, Vec<_>> = HashMap::new();
        for pair in self.query.replace('+', " ").split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            if let Some((key, value)) = decoded(key).zip(decoded(value)) {
                all.entry(key).or_default().push(value);
            }
        }
        all
    }
}

pub(super) fn register(context: &mut Context<'_>) {
    context.add_function("isURL", |text: Arc<String>| Url::parse(&text).is_some());
    context.add_function("url", |text: Arc<String>| -> ResolveResult {
        let why = || format!("URL parse error during conversion from string: parse {text:?}: invalid URI for request");
        Ok(Value::Opaque(Arc::new(Url::parse(&text).ok_or_else(|| eval_error(why()))?)))
    });
    register_accessor(context, "getScheme", |url| url.scheme.as_str().into());
    register_accessor(context, "getHost", |url| url.host.as_str().into());
    register_accessor(context, "getHostname", |url| name_and_port(&url.host).unwrap_or_default().0.into());
    register_accessor(context, "getPort", |url| name_and_port(&url.host).unwrap_or_default().1.into());
    register_accessor(context, "getEscapedPath", |url| url.escaped_path().into());
    register_accessor(context, "getQuery", |url| url.parameters().into());
}

fn register_accessor(context: &mut Context<'_>, name: &str, of: fn(&Url) -> Value) {
    context.add_function(name, move |This(this): This<Arc<dyn Opaque>>| -> ResolveResult {
        this.downcast_ref().map(of).ok_or(ExecutionError::NoSuchOverload)
    });
}

fn scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|(scheme, _)| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    })
}

/// Validates a host. Brackets must hold an IPv6 address, and ASCII characters may not be percent-encoded, except the
/// `%` of a zone.
fn is_host(host: &str) -> bool {
    let Some((name, _)) = name_and_port(host) else { return false };
    if host.starts_with('[') {
        return name.split_once("%25").map_or(name, |(address, _)| address).parse::<Ipv6Addr>().is_ok();
    }
    name.split('%').skip(1).all(|escaped| escaped.starts_with("25") || escaped >= "8")
}

fn name_and_port(host: &str) -> Option<(&str, &str)> {
    let (name, port) = match host.strip_prefix('[') {
        Some(address) => address.rsplit_once("]:").or_else(|| Some((address.strip_suffix(']')?, "")))?,
        None => host.rsplit_once(':').unwrap_or((host, "")),
    };
    port.bytes().all(|byte| byte.is_ascii_digit()).then_some((name, port))
}

fn decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (number, rest) = part.split_at_checked(2).filter(|_| !part.starts_with('+'))?;
        bytes.push(u8::from_str_radix(number, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
