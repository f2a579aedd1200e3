//! Response headers for web browsers: CORS and HSTS.

use clap::Args;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use regex::Regex;

const CORS: [(HeaderName, &str); 4] = [
    (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE, PATCH"),
    (
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        "Content-Type, Content-Length, Accept-Encoding, X-CSRF-Token, Authorization, X-Requested-With, If-Modified-Since",
    ),
    (header::ACCESS_CONTROL_EXPOSE_HEADERS, "Date"),
    (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"),
];

#[derive(Clone, Debug, Args)]
#[group(id = "browser-headers")]
pub struct Flags {
    /// Comma-separated regular expressions for the origins that may make CORS requests. Each must match a whole host
    /// name, as in `//example\.com(:|$)`
    #[arg(long, value_delimiter = ',', value_parser = origin_pattern)]
    cors_allowed_origins: Vec<Regex>,
    /// Comma-separated directives of the Strict-Transport-Security header: max-age=SECONDS, includeSubDomains, preload
    #[arg(long, value_delimiter = ',', value_parser = directive)]
    strict_transport_security_directives: Vec<String>,
}

impl Flags {
    /// Returns the request's origin if it may make CORS requests.
    pub fn allowed_origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        self.cors_allowed_origins.iter().find_map(|pattern| {
            let origin = request.get(header::ORIGIN)?;
            pattern.is_match(origin.to_str().ok()?).then(|| origin.clone())
        })
    }

    /// Adds the HSTS header if it is configured, and the CORS headers for an allowed origin.
    pub fn add(&self, response: &mut HeaderMap, allowed_origin: Option<HeaderValue>) {
        if let Some(origin) = allowed_origin {
            response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            for (name, value) in CORS {
                response.insert(name, HeaderValue::from_static(value));
            }
        }
        if !self.strict_transport_security_directives.is_empty() {
            let value = self.strict_transport_security_directives.join("; ").try_into();
            response.insert(header::STRICT_TRANSPORT_SECURITY, value.expect("the directives are validated"));
        }
    }
}

fn origin_pattern(text: &str) -> Result<Regex, String> {
    if (text.contains('^') || text.contains("//")) && text.contains(['$', ':']) {
        Regex::new(text).map_err(|error| error.to_string())
    } else {
        Err("the expression must anchor the start of the host with ^ or //, and its end with $ or :".to_owned())
    }
}

fn directive(text: &str) -> Result<String, &'static str> {
    let is_age = text.strip_prefix("max-age=").is_some_and(|seconds| seconds.parse::<u64>().is_ok());
    let is_valid = is_age || matches!(text, "includeSubDomains" | "preload");
    is_valid.then(|| text.to_owned()).ok_or("expected max-age=SECONDS, includeSubDomains or preload")
}
