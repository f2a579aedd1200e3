//! A folder in an S3 bucket. Credentials come from the settings only, never from the environment or a metadata service.

use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use http::Response;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};
use ureq::tls::{RootCerts, TlsConfig};
use ureq::{Agent, Body};

use super::settings::S3;
use crate::checksum::{content_md5, sha256};
use crate::listing::Page;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1800);
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
const MAX_PAGES: usize = 1000;

/// A client for one folder.
pub struct Folder {
    agent: Agent,
    bucket: Bucket,
    credentials: Credentials,
    /// The folder's key prefix, which is empty or ends with a slash.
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
            .unversioned_rustls_crypto_provider(daemon::tls::provider())
            .root_certs(RootCerts::PlatformVerifier);
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(Some(TRANSFER_TIMEOUT))
            .build();
        Ok(Self {
            agent: match &settings.ca_file {
                Some(file) => crate::tls::agent(config, file)?,
                None => config.new_agent(),
            },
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
        match self.upload(name, &content_md5(File::open(file)?)?, File::open(file)?) {
            Ok(()) => ensure!(self.has_same_content(name, file)?, "{name} in S3 differs from the uploaded file"),
            // An earlier attempt stored the file, and a retention policy forbids overwriting it.
            Err(error) if is_denied_by_policy(&error) && self.has_same_content(name, file).unwrap_or(false) => {}
            Err(error) => return Err(error.context(format!("cannot upload {name} to S3"))),
        }
        Ok(())
    }

    /// Uploads bytes, which the server checks against their checksum.
    pub fn put_bytes(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        self.upload(name, &content_md5(bytes)?, bytes).with_context(|| format!("cannot upload {name} to S3"))
    }

    fn upload(&self, name: &str, md5: &str, body: impl ureq::AsSendBody) -> anyhow::Result<()> {
        let key = self.key(name);
        let mut action = self.bucket.put_object(Some(&self.credentials), &key);
        // Object Lock requires a checksum. Not every provider implements the newer x-amz-checksum headers.
        action.headers_mut().insert("content-md5", md5);
        let request = self.agent.put(action.sign(SIGNATURE_LIFETIME).as_str()).header("content-md5", md5);
        // Without this header, a refusal would show as a connection reset during the upload.
        check_response(request.header("expect", "100-continue").send(body)).map(drop)
    }

    /// Downloads a range of bytes, which must not be empty.
    pub fn get_range(&self, name: &str, range: Range<u64>) -> anyhow::Result<Vec<u8>> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        let request = self.agent.get(url.as_str()).header("range", format!("bytes={}-{}", range.start, range.end - 1));
        let limit = range.end - range.start + 1;
        let read = |mut response: Response<Body>| Ok(response.body_mut().with_config().limit(limit).read_to_vec()?);
        check_response(request.call()).and_then(read).with_context(|| format!("cannot download {name} from S3"))
    }

    fn has_same_content(&self, name: &str, file: &Path) -> anyhow::Result<bool> {
        Ok(sha256(self.get(name)?)?.as_ref() == sha256(File::open(file)?)?.as_ref())
    }

    /// Starts a download.
    pub fn get(&self, name: &str) -> anyhow::Result<impl Read + use<>> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        let response = check_response(self.agent.get(url.as_str()).call());
        Ok(response.with_context(|| format!("cannot download {name} from S3"))?.into_body().into_reader())
    }

    /// Deletes an object.
    pub fn delete(&self, name: &str) -> anyhow::Result<Response<Body>> {
        let url = self.bucket.delete_object(Some(&self.credentials), &self.key(name)).sign(SIGNATURE_LIFETIME);
        check_response(self.agent.delete(url.as_str()).call()).with_context(|| format!("cannot delete {name} from S3"))
    }

    /// Deletes an expired file if the bucket allows it, and returns a log message that says what happened.
    ///
    /// Versions and locks protect backups from this host, so they are left to the bucket's owner.
    pub fn prune(&self, name: &str) -> anyhow::Result<String> {
        let bucket = self.bucket.name();
        match self.delete(name) {
            Ok(response) if response.headers().get("x-amz-delete-marker").is_some_and(|value| value == "true") => {
                Ok(format!(
                    "marked {name} as deleted in bucket {bucket}, which keeps versions until a lifecycle rule expires them"
                ))
            }
            Ok(_) => Ok(format!("pruned {name} from bucket {bucket}")),
            Err(error) => match error_response_of(&error) {
                Some(rejection) if rejection.code == "NoSuchKey" => {
                    Ok(format!("{name} was already deleted from bucket {bucket}"))
                }
                Some(rejection) if rejection.is_denied_by_policy() => Ok(format!(
                    "kept {name}: bucket {bucket} refused to delete it ({rejection}); the next backup tries again"
                )),
                _ => Err(error),
            },
        }
    }

    /// Lists the names that start with `start`.
    pub fn list(&self, start: &str) -> anyhow::Result<Vec<String>> {
        Ok(self.list_with_sizes(start)?.into_iter().map(|(name, _)| name).collect())
    }

    /// Like [`Self::list`], with the size of each object.
    pub fn list_with_sizes(&self, start: &str) -> anyhow::Result<Vec<(String, u64)>> {
        let (prefix, mut names, mut next) = (self.key(start), Vec::new(), None::<(&str, String)>);
        for _ in 0..MAX_PAGES {
            // ListObjectsV2 is a GET of the bucket. rusty-s3's action for it comes with a parser that we cannot use.
            let mut action = self.bucket.get_object(Some(&self.credentials), "");
            for (name, value) in [("list-type", "2"), ("encoding-type", "url"), ("prefix", prefix.as_str())] {
                action.query_mut().insert(name, value);
            }
            if let Some((name, value)) = next {
                action.query_mut().insert(name, value);
            }
            let response = self.agent.get(action.sign(SIGNATURE_LIFETIME).as_str()).call();
            let text = check_response(response).context("cannot list the S3 bucket")?.body_mut().read_to_string()?;
            let page = Page::parse(&text, &prefix).context("invalid S3 bucket listing")?;
            let objects = page.keys.iter().zip(page.sizes);
            names.extend(objects.filter_map(|(key, size)| Some((key.strip_prefix(&self.prefix)?.to_owned(), size))));
            next = page.next;
            if next.is_none() {
                return Ok(names);
            }
        }
        bail!("the S3 bucket listing has more than {MAX_PAGES} pages")
    }
}

/// An error response. Only its code is kept: the rest can repeat the signature.
#[derive(Debug, thiserror::Error)]
#[error("{status} {code:.64}")]
struct ErrorResponse {
    status: http::StatusCode,
    code: String,
}

impl ErrorResponse {
    /// Whether a lock, a retention policy or a missing permission forbids the change.
    fn is_denied_by_policy(&self) -> bool {
        match (self.status.as_u16(), self.code.as_str()) {
            (_, "SignatureDoesNotMatch" | "InvalidAccessKeyId" | "RequestTimeTooSkewed" | "OperationAborted") => false,
            // For a locked object, Google answers 403, Cloudflare 409, IBM 451, and NetBackup 400.
            (403 | 409 | 451, _) | (400, "InvalidRequest") => true,
            _ => false,
        }
    }
}

/// Whether a lock, a retention policy or a missing permission has forbidden a change.
pub fn is_denied_by_policy(error: &anyhow::Error) -> bool {
    error_response_of(error).is_some_and(ErrorResponse::is_denied_by_policy)
}

fn error_response_of(error: &anyhow::Error) -> Option<&ErrorResponse> {
    error.downcast_ref()
}

/// Turns a response with an error status into an [`ErrorResponse`].
fn check_response(response: Result<Response<Body>, ureq::Error>) -> anyhow::Result<Response<Body>> {
    let mut response = response?;
    if response.status().is_success() {
        return Ok(response);
    }
    let text = response.body_mut().read_to_string().unwrap_or_default();
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next());
    bail!(ErrorResponse { status: response.status(), code: code.unwrap_or_default().to_owned() })
}
