//! Reading a kubeconfig: the current context's server, trust and identity.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use rustls::sign::CertifiedKey;
use serde::Deserialize;

const SERVERS: &str = "coxswain.io/servers";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read kubeconfig {}", .0.display())]
    Read(PathBuf, #[source] std::io::Error),
    #[error("{} is not a valid kubeconfig: {}", .0.display(), .1)]
    Parse(PathBuf, String),
    #[error("{}: {}", .0.display(), .1)]
    Invalid(PathBuf, String),
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct File {
    #[serde(default)]
    current_context: String,
    #[serde(default)]
    contexts: Vec<NamedContext>,
    #[serde(default)]
    clusters: Vec<NamedCluster>,
    #[serde(default)]
    users: Vec<NamedUser>,
}

#[derive(Deserialize)]
struct NamedContext {
    name: String,
    context: Context,
}

#[derive(Deserialize)]
struct Context {
    cluster: String,
    #[serde(default)]
    user: String,
    #[serde(default)]
    namespace: Option<String>,
}

#[derive(Deserialize)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority: Option<PathBuf>,
    certificate_authority_data: Option<String>,
    extensions: Option<Vec<Extension>>,
    #[serde(default)]
    insecure_skip_tls_verify: bool,
}

#[derive(Deserialize)]
struct Extension {
    name: String,
    #[serde(default)]
    extension: serde_json::Value,
}

#[derive(Deserialize)]
struct NamedUser {
    name: String,
    #[serde(default)]
    user: User,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct User {
    client_certificate: Option<PathBuf>,
    client_certificate_data: Option<String>,
    client_key: Option<PathBuf>,
    client_key_data: Option<String>,
    token: Option<String>,
    #[serde(rename = "tokenFile")]
    token_file: Option<PathBuf>,
}

/// What a user shows a server.
pub struct Credentials {
    pub identity: Option<CertifiedKey>,
    pub token: Option<String>,
}

/// What the current context says.
#[derive(Clone, Debug)]
pub struct Kubeconfig {
    pub server: http::Uri,
    /// API servers that stand in for it: the extension `coxswain.io/servers`.
    pub others: Vec<SocketAddr>,
    pub namespace: String,
    pub ca: Vec<CertificateDer<'static>>,
    pub identity: Option<CertifiedKey>,
    pub token: Option<String>,
    /// This file and every file it refers to.
    pub files: Vec<PathBuf>,
}

impl Kubeconfig {
    /// Of a server, whose authorities are in `ca`, and a certificate and key to show it.
    pub fn of(server: http::Uri, ca: Option<&[u8]>, own: Option<(&[u8], &[u8])>) -> anyhow::Result<Self> {
        let ca = ca.map(certificates).transpose().map_err(anyhow::Error::msg)?.unwrap_or_default();
        let identity = own.map(|(cert, key)| identity(cert, key)).transpose().map_err(anyhow::Error::msg)?;
        Ok(Self {
            server,
            others: Vec::new(),
            namespace: "default".to_owned(),
            ca,
            identity,
            token: None,
            files: Vec::new(),
        })
    }
}

/// Reads the file and everything it points at; relative paths are relative to it.
pub fn read(path: &Path) -> Result<Kubeconfig, Error> {
    let config = read_webhook(path)?;
    if config.ca.is_empty() {
        return Err(Error::Invalid(path.to_owned(), "the cluster has no certificate-authority".into()));
    }
    Ok(config)
}

/// The same for a server that need not have an authority of its own.
pub fn read_webhook(path: &Path) -> Result<Kubeconfig, Error> {
    let file = parse(path)?;
    let invalid = |why: String| Error::Invalid(path.to_owned(), why);
    let context = file.contexts.iter().find(|c| c.name == file.current_context);
    let context =
        &context.ok_or_else(|| invalid(format!("current-context {:?} not found", file.current_context)))?.context;
    let cluster = file.clusters.iter().find(|c| c.name == context.cluster);
    let cluster = &cluster.ok_or_else(|| invalid(format!("cluster {:?} not found", context.cluster)))?.cluster;
    if cluster.insecure_skip_tls_verify {
        return Err(invalid("insecure-skip-tls-verify is not supported: set certificate-authority instead".into()));
    }
    let nobody = User::default();
    let user = file.users.iter().find(|u| u.name == context.user).map(|u| &u.user);
    let user = user.or(context.user.is_empty().then_some(&nobody));
    let user = user.ok_or_else(|| invalid(format!("user {:?} not found", context.user)))?;
    let server =
        cluster.server.parse().map_err(|e| invalid(format!("invalid server URL {:?}: {e}", cluster.server)))?;

    let mut sources = Sources { base: path.parent().unwrap_or(Path::new(".")), files: vec![path.to_owned()] };
    let ca = sources.pem(cluster.certificate_authority_data.as_deref(), cluster.certificate_authority.as_deref());
    let ca = ca.map_err(|e| invalid(format!("certificate-authority: {e}")))?;
    let ca = ca.as_deref().map(certificates).transpose().map_err(|e| invalid(format!("certificate-authority: {e}")))?;
    let Credentials { identity, token } = sources.credentials(user).map_err(invalid)?;
    Ok(Kubeconfig {
        server,
        namespace: context.namespace.clone().unwrap_or_else(|| "default".to_owned()),
        ca: ca.unwrap_or_default(),
        others: others(cluster).map_err(|e| invalid(format!("invalid extension {SERVERS}: {e}")))?,
        identity,
        token,
        files: sources.files,
    })
}

/// All users of a file by their names, whatever its contexts say.
pub fn read_users(path: &Path) -> Result<Vec<(String, Credentials)>, Error> {
    let mut sources = Sources { base: path.parent().unwrap_or(Path::new(".")), files: Vec::new() };
    let read = |NamedUser { name, user }| match sources.credentials(&user) {
        Ok(credentials) => Ok((name, credentials)),
        Err(why) => Err(Error::Invalid(path.to_owned(), format!("user {name:?}: {why}"))),
    };
    parse(path)?.users.into_iter().map(read).collect()
}

fn parse(path: &Path) -> Result<File, Error> {
    let text = std::fs::read_to_string(path).map_err(|e| Error::Read(path.to_owned(), e))?;
    // Without the lines around the fault, of which one may have a token.
    daemon::config::yaml(&text).map_err(|e| Error::Parse(path.to_owned(), daemon::config::yaml_fault(&e)))
}

fn others(cluster: &Cluster) -> serde_json::Result<Vec<SocketAddr>> {
    let found = cluster.extensions.iter().flatten().find(|extension| extension.name == SERVERS);
    found.map_or(Ok(Vec::new()), |found| Deserialize::deserialize(&found.extension["addresses"]))
}

struct Sources<'a> {
    base: &'a Path,
    files: Vec<PathBuf>,
}

impl Sources<'_> {
    fn credentials(&mut self, user: &User) -> Result<Credentials, String> {
        let cert = self.pem(user.client_certificate_data.as_deref(), user.client_certificate.as_deref());
        let key = self.pem(user.client_key_data.as_deref(), user.client_key.as_deref());
        let cert = cert.map_err(|e| format!("client-certificate: {e}"))?;
        let key = key.map_err(|e| format!("client-key: {e}"))?;
        let token = self.pem(None, user.token_file.as_deref()).map_err(|e| format!("tokenFile: {e}"))?;
        Ok(Credentials {
            identity: match (cert, key) {
                (Some(cert), Some(key)) => Some(identity(&cert, &key)?),
                (None, None) => None,
                _ => return Err("client-certificate and client-key must be set together".into()),
            },
            token: user.token.clone().or(token.map(|token| String::from_utf8_lossy(&token).trim().to_owned())),
        })
    }

    /// Inline data wins over a file, as in kubectl.
    fn pem(&mut self, data: Option<&str>, file: Option<&Path>) -> Result<Option<Vec<u8>>, String> {
        if let Some(data) = data.filter(|d| !d.is_empty()) {
            return STANDARD.decode(data.trim()).map(Some).map_err(|e| format!("invalid base64: {e}"));
        }
        let Some(file) = file else { return Ok(None) };
        let file = self.base.join(file);
        let bytes = std::fs::read(&file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
        self.files.push(file);
        Ok(Some(bytes))
    }
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let certs: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(|e| e.to_string())?;
    if certs.is_empty() { Err("no PEM certificate found".into()) } else { Ok(certs) }
}

fn identity(cert: &[u8], key: &[u8]) -> Result<CertifiedKey, String> {
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|e| format!("client-key: {e}"))?;
    let certs = certificates(cert).map_err(|e| format!("client-certificate: {e}"))?;
    CertifiedKey::from_der(certs, key, &daemon::tls::provider())
        .map_err(|e| format!("client-certificate and client-key: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_is_told_by_its_line_and_not_quoted() {
        let path = std::env::temp_dir().join(format!("coxswain-slip-{}", std::process::id()));
        std::fs::write(&path, "users:\n- user:\n    token: sesame\n   name: [\n").expect("writable");
        let said = read(&path).err().map(|error| error.to_string()).unwrap_or_default();
        std::fs::remove_file(&path).expect("written above");
        assert!(said.contains("line 4") && !said.contains("sesame"), "{said}");
    }

    #[test]
    fn a_webhook_needs_neither_a_user_nor_an_authority() {
        let path = std::env::temp_dir().join(format!("coxswain-webhook-{}", std::process::id()));
        let text = "{clusters: [{name: c, cluster: {server: 'http://a/b'}}], contexts: [{name: x, context: {cluster: c}}], current-context: x}";
        std::fs::write(&path, text).expect("writable");
        let (of_webhook, of_api) = (read_webhook(&path), read(&path));
        std::fs::remove_file(&path).expect("written above");
        assert!(of_webhook.is_ok_and(|config| config.server == "http://a/b") && of_api.is_err());
    }
}
