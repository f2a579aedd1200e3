//! The page and its static files.

use std::path::PathBuf;

use bytes::Bytes;
use http::StatusCode;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};

use crate::response::{Failure, Response, Result};

const INDEX: &str = "index.html";
const NONCE_PLACEHOLDER: &str = "__CSP_NONCE__";

/// A file of the built page, embedded in the program.
pub struct Asset {
    /// Relative to `web/dist`.
    pub path: &'static str,
    pub bytes: &'static [u8],
}

pub(crate) enum Assets {
    Embedded(&'static [Asset]),
    Directory(PathBuf),
}

impl Assets {
    pub fn new(embedded: &'static [Asset], directory: Option<PathBuf>) -> anyhow::Result<Self> {
        if let Some(directory) = directory {
            anyhow::ensure!(directory.join(INDEX).is_file(), "--assets-dir {} has no {INDEX}", directory.display());
            return Ok(Self::Directory(directory));
        }
        anyhow::ensure!(
            embedded.iter().any(|asset| asset.path == INDEX),
            "kube-dashboard was built without its web page: run hack/web, then build it again"
        );
        Ok(Self::Embedded(embedded))
    }

    fn read(&self, path: &str) -> Result<Bytes> {
        let found = match self {
            Self::Embedded(all) => all.iter().find(|asset| asset.path == path).map(|asset| asset.bytes.into()),
            Self::Directory(_) if path.split('/').any(|part| part.is_empty() || part.starts_with('.')) => None,
            Self::Directory(directory) => std::fs::read(directory.join(path)).ok().map(Bytes::from),
        };
        found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, format!("file {path:?} not found")))
    }

    /// Serves the page with a new nonce, which CodeMirror and xterm.js need for their style elements.
    pub fn page(&self) -> Result<Response> {
        let nonce = hex::encode(rand::random::<[u8; 16]>());
        let html = String::from_utf8_lossy(&self.read(INDEX)?).replace(NONCE_PLACEHOLDER, &nonce);
        let policy = format!(
            "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; img-src 'self' data:; \
             font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
        );
        let response = http::Response::builder().header(CONTENT_TYPE, "text/html; charset=utf-8");
        Ok(response.header(CONTENT_SECURITY_POLICY, policy).body(html.into_bytes().into())?)
    }

    /// Serves `/assets/NAME`. Files in the `assets` directory have a content hash in their names.
    pub fn file(&self, name: &str) -> Result<Response> {
        let response = http::Response::builder().header(CONTENT_TYPE, content_type(name));
        Ok(match self.read(&format!("assets/{name}")) {
            Ok(bytes) => response.header(CACHE_CONTROL, "max-age=31536000, immutable").body(bytes.into())?,
            Err(_) => response.body(self.read(name)?.into())?,
        })
    }
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("txt") => "text/plain; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("woff2") => "font/woff2",
        _ => "application/octet-stream",
    }
}
