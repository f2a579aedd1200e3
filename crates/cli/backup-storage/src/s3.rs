//! A folder in an S3 bucket. Credentials come from the settings only, never from the environment or a metadata service.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use host_setup::files;
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body};

use super::settings::S3;
use crate::checksum::sha256;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1800);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
const MAX_PAGES: usize = 1000;

/// A client for one folder.
pub struct Folder {
    agent: Agent,
    bucket: Bucket,
    credentials: Credentials,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl Folder {
    /// Validates the settings without connecting.
    pub fn new(settings: &S3) -> anyhow::Result<Self> {
        let style = if settings.virtual_hosted { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let region = settings.region.clone().unwrap_or_else(|| "us-east-1".to_owned());
        let bucket = settings
            .endpoint
            .parse()
            .ok()
            .and_then(|url| Bucket::new(url, style, settings.bucket.clone(), region).ok());
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(settings.ca_file.as_deref().map_or(Ok(RootCerts::PlatformVerifier), roots)?);
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(Some(TRANSFER_TIMEOUT));
        Ok(Self {
            agent: config.build().new_agent(),
            bucket: bucket.context("s3.endpoint must be an https:// or http:// URL")?,
            credentials: Credentials::new(&settings.access_key, &settings.secret_key),
            prefix: settings.folder.split('/').filter(|part| !part.is_empty()).flat_map(|part| [part, "/"]).collect(),
        })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Uploads a file, and reads it back to compare.
    pub fn put(&self, name: &str, file: &Path) -> anyhow::Result<()> {
        let url = self.bucket.put_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        // Without this header, a refusal would show as a connection reset during the upload.
        let request = self.agent.put(url.as_str()).header("expect", "100-continue");
        body(request.send(File::open(file)?)).with_context(|| format!("cannot upload {name} to S3"))?;
        let (sent, stored) = (sha256(File::open(file)?)?, sha256(self.get(name)?)?);
        ensure!(sent.as_ref() == stored.as_ref(), "{name} in S3 differs from the uploaded file");
        Ok(())
    }

    /// Starts a download.
    pub fn get(&self, name: &str) -> anyhow::Result<impl Read + use<>> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        Ok(body(self.agent.get(url.as_str()).call())
            .with_context(|| format!("cannot download {name} from S3"))?
            .into_reader())
    }

    /// Deletes a file.
    pub fn delete(&self, name: &str) -> anyhow::Result<()> {
        let url = self.bucket.delete_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        body(self.agent.delete(url.as_str()).call()).map(drop).with_context(|| format!("cannot delete {name} from S3"))
    }

    /// Lists the names that start with `start`.
    pub fn list(&self, start: &str) -> anyhow::Result<Vec<String>> {
        let (mut names, mut token) = (Vec::new(), None::<String>);
        for _ in 0..MAX_PAGES {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(self.key(start));
            if let Some(token) = token {
                action.with_continuation_token(token);
            }
            let response = self.agent.get(action.sign(SIGNATURE_LIFETIME).as_str()).call();
            let text = body(response).context("cannot list the S3 bucket")?.read_to_string()?;
            let page = ListObjectsV2::parse_response(&text).context("invalid S3 bucket listing")?;
            names.extend(page.contents.iter().filter_map(|one| one.key.strip_prefix(&self.prefix)).map(str::to_owned));
            token = page.next_continuation_token.filter(|token| !token.is_empty());
            if token.is_none() {
                return Ok(names);
            }
        }
        bail!("the S3 bucket listing has more than {MAX_PAGES} pages")
    }
}

fn roots(file: &Path) -> anyhow::Result<RootCerts> {
    let bundle = files::text(file)?;
    let all =
        pki::inspect::each(&bundle).map(|pem| Certificate::from_pem(pem.as_bytes())).collect::<Result<Vec<_>, _>>()?;
    ensure!(!all.is_empty(), "s3.caFile {} contains no certificate", file.display());
    Ok(RootCerts::new_with_certs(&all))
}

/// Returns the body of a successful response. Of an error it reports only the code: the rest can repeat the signature.
fn body(response: Result<http::Response<Body>, ureq::Error>) -> anyhow::Result<Body> {
    let (head, mut body) = response?.into_parts();
    if head.status.is_success() {
        return Ok(body);
    }
    let text = body.read_to_string().unwrap_or_default();
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next());
    bail!("{} {:.64}", head.status, code.unwrap_or_default())
}
