//! Front proxy authentication. A client with a certificate from the front proxy CA names the user in request headers,
//! as this server does for aggregated API servers.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::ensure;
use apiserver_model::user::User;
use daemon::tls;
use daemon::tls::trust::{ClientTrust, PeerCertificates};
use http::HeaderMap;
use percent_encoding::percent_decode_str;
use rustls_pki_types::CertificateDer;

use super::x509;

#[derive(Clone, Debug, clap::Args)]
// clap's default group ID would collide with that of the enclosing `Flags`.
#[group(skip)]
pub struct Flags {
    /// CA file used to verify the client certificates of front proxies, which pass the user in request headers
    #[arg(long)]
    pub requestheader_client_ca_file: Option<PathBuf>,
    /// Common names allowed in front proxy client certificates. If empty, any name is allowed
    #[arg(long, value_delimiter = ',')]
    pub requestheader_allowed_names: Vec<String>,
    /// Request headers in which a front proxy passes the user name. The first one present is used
    #[arg(long, value_delimiter = ',')]
    pub requestheader_username_headers: Vec<String>,
    /// Request headers in which a front proxy passes the user's UID
    #[arg(long, value_delimiter = ',')]
    pub requestheader_uid_headers: Vec<String>,
    /// Request headers in which a front proxy passes the user's groups
    #[arg(long, value_delimiter = ',')]
    pub requestheader_group_headers: Vec<String>,
    /// Prefixes of the request headers in which a front proxy passes extra user attributes
    #[arg(long, value_delimiter = ',')]
    pub requestheader_extra_headers_prefix: Vec<String>,
}

/// The trusted proxies, and the names of their headers.
#[derive(Clone, Debug)]
pub struct Rules {
    pub ca: PathBuf,
    pub allowed: Vec<String>,
    pub user: Vec<String>,
    pub uid: Vec<String>,
    pub groups: Vec<String>,
    pub extra: Vec<String>,
}

impl Flags {
    pub fn validate(self) -> anyhow::Result<Option<Rules>> {
        let Some(ca) = self.requestheader_client_ca_file else { return Ok(None) };
        let user = self.requestheader_username_headers;
        ensure!(!user.is_empty(), "--requestheader-client-ca-file requires --requestheader-username-headers");
        Ok(Some(Rules {
            ca,
            allowed: self.requestheader_allowed_names,
            user,
            uid: self.requestheader_uid_headers,
            groups: self.requestheader_group_headers,
            extra: self.requestheader_extra_headers_prefix,
        }))
    }
}

impl Rules {
    /// Returns the user in the headers, or `None` if the proxy makes the request as itself.
    fn user_from_headers(&self, headers: &HeaderMap) -> Option<User> {
        let first = |names: &[String]| {
            let values = names.iter().filter_map(|name| str::from_utf8(headers.get(name)?.as_bytes()).ok());
            values.map(str::to_owned).find(|value| !value.is_empty())
        };
        let mut user = User { name: first(&self.user)?, uid: first(&self.uid).unwrap_or_default(), ..User::default() };
        let groups = self
            .groups
            .iter()
            .flat_map(|name| headers.get_all(name))
            .filter_map(|value| str::from_utf8(value.as_bytes()).ok());
        user.groups = groups.filter(|group| !group.is_empty()).map(str::to_owned).collect();
        for (name, value) in headers {
            let key = self.extra.iter().find_map(|prefix| name.as_str().strip_prefix(&prefix.to_lowercase()));
            if let (Some(key), Ok(value)) = (key, str::from_utf8(value.as_bytes())) {
                let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
                user.extra.entry(key).or_default().push(value.to_owned());
            }
        }
        Some(user)
    }
}

pub struct FrontProxies {
    trust: Arc<ClientTrust>,
    rules: Rules,
}

impl FrontProxies {
    /// Must be called inside a Tokio runtime.
    pub fn load(rules: Rules) -> Result<Self, tls::Error> {
        Ok(Self { trust: ClientTrust::load(&rules.ca)?, rules })
    }

    /// Returns a connection's client certificate, or `None` if it cannot belong to a front proxy.
    pub fn proxy_certificate(&self, chain: Option<&[CertificateDer<'_>]>) -> Option<PeerCertificates> {
        let name = x509::user(chain?.first()?)?.name;
        let allowed = self.rules.allowed.is_empty() || self.rules.allowed.contains(&name);
        allowed.then(|| PeerCertificates::new(self.trust.clone(), chain))
    }

    /// Returns the user on whose behalf a trusted front proxy makes the request.
    pub fn user(&self, certificates: &PeerCertificates, headers: &HeaderMap) -> Option<User> {
        self.rules.user_from_headers(headers).filter(|_| certificates.is_trusted())
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn headers_name_a_user() {
        let named = |name: &str| vec![name.to_owned()];
        let rules = Rules {
            ca: PathBuf::new(),
            allowed: Vec::new(),
            user: vec!["X-User".to_owned(), "X-Remote-User".to_owned()],
            uid: named("X-Remote-Uid"),
            groups: named("X-Remote-Group"),
            extra: named("X-Remote-Extra-"),
        };
        let check = |given: &[(&'static str, &'static str)], expected: Option<User>| {
            let pairs = given.iter().map(|(n, v)| (HeaderName::from_static(n), HeaderValue::from_static(v)));
            let mut headers = HeaderMap::new();
            headers.extend(pairs);
            assert_eq!(rules.user_from_headers(&headers), expected, "{given:?}");
        };
        check(&[("x-remote-group", "a")], None);
        let user = User {
            name: "ann".to_owned(),
            uid: "7".to_owned(),
            groups: vec!["a".to_owned(), "b".to_owned()],
            extra: [("x/y".to_owned(), vec!["z".to_owned()])].into(),
        };
        let given = [
            ("x-remote-user", "ann"),
            ("x-remote-uid", "7"),
            ("x-remote-group", "a"),
            ("x-remote-group", ""),
            ("x-remote-group", "b"),
            ("x-remote-extra-x%2fy", "z"),
        ];
        check(&given, Some(user));
    }
}
