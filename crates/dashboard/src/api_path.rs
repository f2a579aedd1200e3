//! Decides which paths of the API server a browser may request.

use http::{StatusCode, Uri};

use crate::response::{Failure, Result};

/// A path and query that may be proxied.
pub struct ApiPath {
    pub uri: Uri,
    /// Whether it names the `exec` or `attach` subresource of a pod.
    pub is_terminal: bool,
}

pub fn is_api(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("api" | "apis" | "version" | "openapi"))
}

/// Returns the first value of a query parameter, unless it is empty.
pub fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let (_, value) = form_urlencoded::parse(uri.query()?.as_bytes()).find(|(key, _)| key == name)?;
    (!value.is_empty()).then(|| value.into_owned())
}

impl ApiPath {
    /// Rejects paths that servers might normalize differently, and subresources that return a workload's own content.
    pub fn parse(text: &str) -> Result<Self> {
        let invalid = || Failure::bad_request(format!("invalid API path {text:?}"));
        let uri: Uri = text.parse().map_err(|_| invalid())?;
        let decode = |segment| percent_encoding::percent_decode_str(segment).decode_utf8_lossy();
        let decoded = Vec::from_iter(uri.path().split_terminator('/').skip(1).map(decode));
        let segments = Vec::from_iter(decoded.iter().map(|segment| &**segment));
        let is_ambiguous = |segment: &&str| matches!(*segment, "" | "." | "..") || segment.contains(['/', '%']);
        if !text.starts_with('/') || !is_api(uri.path()) || segments.iter().any(is_ambiguous) {
            return Err(invalid());
        }
        let subresource = core_subresource(&segments);
        if let Some(name @ ("proxy" | "portforward")) = subresource {
            let message = format!("the dashboard does not serve the {name} subresource; use kubectl");
            return Err(Failure::new(StatusCode::FORBIDDEN, message));
        }
        Ok(Self { is_terminal: matches!(subresource, Some("exec" | "attach")), uri: uri.clone() })
    }
}

fn core_subresource<'a>(segments: &[&'a str]) -> Option<&'a str> {
    let ["api", _version, rest @ ..] = segments else { return None };
    match rest.strip_prefix(&["watch"]).unwrap_or(rest) {
        ["proxy", ..] => Some("proxy"),
        ["namespaces", _, resource @ ..] | resource => resource.get(2).copied(),
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    const CASES: [(&str, u16); 14] = [
        ("/apis/", 200),
        ("/api/v1/namespaces/proxy/pods/proxy/log", 200),
        ("/api/v1/nodes/proxy", 200),
        ("/api/v1/namespaces/a/pods/b/proxy", 403),
        ("/api/v1/namespaces/a/pods/b/portforward", 403),
        ("/api/v1/watch/namespaces/a/services/b:80/proxy/x", 403),
        ("/api/v1/nodes/a/proxy/", 403),
        ("/api/v1/proxy/nodes/a", 403),
        ("/api/v1/nodes/a%2Fproxy", 400),
        ("/api/v1//nodes/a/proxy", 400),
        ("/apis/../logs", 400),
        ("/logs/a", 400),
        ("https://other.test/api", 400),
        ("", 400),
    ];

    fn code(path: &str) -> u16 {
        ApiPath::parse(path).map_or_else(|failure| failure.code.as_u16(), |_| 200)
    }

    #[test]
    fn proxy_subresources_and_ambiguous_paths_are_refused() {
        assert_eq!(CASES.map(|(path, _)| (path, code(path))), CASES);
    }

    #[test]
    fn percent_encoding_never_admits_a_refused_path() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        for (path, _) in CASES.iter().filter(|(_, code)| *code != 200).cycle().take(2_000) {
            let encode = |c: char| if rng.random_ratio(1, 10) { format!("%{:02x}", c as u8) } else { c.to_string() };
            let encoded: String = path.chars().map(encode).collect();
            assert_ne!(code(&encoded), 200, "{encoded}");
        }
    }
}
