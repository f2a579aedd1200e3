//! Reads kubeconfig files. Reading never runs a credential plugin; the first request does.

mod auth;
mod exec;
mod file;
mod oidc;
mod sources;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rustls::sign::CertifiedKey;
use serde::Deserialize;

use self::file::{AuthInfo, Cluster, File, NamedUser};
use self::sources::{Credentials, ReferencedFiles, certificates, parse_client_cert};
use crate::outbound::{Credential, Proxy, Settings, User, is_https};

pub use self::file::Error;

const SERVERS: &str = "coxswain.io/servers";

/// One context of a kubeconfig, with every field applied.
#[derive(Clone)]
pub struct Kubeconfig {
    pub server: http::Uri,
    /// Fallback API servers, from the extension `coxswain.io/servers`.
    pub others: Vec<SocketAddr>,
    pub namespace: String,
    /// The CAs, TLS options, proxy and user that connections use.
    pub settings: Settings,
    /// The user's static client certificate. Connections take it from `settings`.
    pub identity: Option<CertifiedKey>,
    /// The user's static bearer token. Connections take it from `settings`; see [`Kubeconfig::with_token`].
    pub token: Option<String>,
    /// The files to watch: the kubeconfig, then every file that it refers to.
    pub files: Vec<PathBuf>,
    /// The cluster and user as the file has them, to detect changes.
    entries: Box<(Cluster, AuthInfo)>,
}

impl Kubeconfig {
    /// Builds a configuration from PEM: the CAs of the server, and a client certificate with its key.
    pub fn from_pem(server: http::Uri, ca: Option<&[u8]>, client: Option<(&[u8], &[u8])>) -> anyhow::Result<Self> {
        Self {
            server,
            others: Vec::new(),
            namespace: "default".to_owned(),
            settings: Settings::trusting(certificates(ca)?),
            identity: client.map(|(cert, key)| parse_client_cert(cert, key)).transpose()?,
            token: None,
            files: Vec::new(),
            entries: Box::default(),
        }
        .without_plugins()
    }

    /// Keeps only the servers, the namespace, the CAs and the static credentials. No credential plugin can run then.
    pub fn without_plugins(self) -> anyhow::Result<Self> {
        let user = User::fixed(Credential::new(self.identity.clone(), self.token.as_deref())?);
        let settings = Settings { user, ..Settings::trusting(self.settings.ca) };
        Ok(Self { settings, files: Vec::new(), entries: Box::default(), ..self })
    }

    /// Like [`Kubeconfig::without_plugins`], with this bearer token.
    pub fn with_token(self, token: String) -> anyhow::Result<Self> {
        Self { token: Some(token), ..self }.without_plugins()
    }

    /// Resolves the current context of `merged`, which was read from `files`. Relative paths start at the working
    /// directory.
    pub fn from_merged(merged: &kube::config::Kubeconfig, files: &[PathBuf]) -> anyhow::Result<Self> {
        let file = serde_json::from_value(serde_json::to_value(merged)?)?;
        // No single file describes this context, so it cannot be reloaded from one.
        Ok(Self { files: Vec::new(), ..Self::resolve(&file, ReferencedFiles::new(PathBuf::new()), files)? })
    }

    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|config| config.identity.as_ref().map(|key| &key.cert));
        (&self.entries, &self.settings.ca, &self.token, ours)
            == (&other.entries, &other.settings.ca, &other.token, theirs)
    }

    fn resolve(file: &File, mut sources: ReferencedFiles, kubeconfigs: &[PathBuf]) -> anyhow::Result<Self> {
        let name = file.current_context.as_str();
        // Without a current context, client-go selects the unnamed cluster and user.
        let unnamed = (name.is_empty() && file.cluster("").is_some()).then(Default::default);
        let context = file.context(name).or(unnamed).with_context(|| format!("current-context {name:?} not found"))?;
        let name = context.cluster.as_str();
        let cluster = file.cluster(name).with_context(|| format!("cluster {name:?} not found"))?;
        let server = server_url(cluster.server.get().with_context(|| format!("cluster {name:?} has no server"))?)?;
        let pem = sources.read(&cluster.certificate_authority_data, &cluster.certificate_authority);
        let pem = pem.context("certificate-authority")?;
        let ca = certificates(pem.as_deref()).context("certificate-authority")?;
        let others = cluster.extension(SERVERS).map(|found| Vec::<SocketAddr>::deserialize(&found["addresses"]));
        let others = others.transpose().with_context(|| format!("invalid extension {SERVERS}"))?.unwrap_or_default();

        let name = context.user.as_str();
        let info = file.user(name).or(name.is_empty().then(AuthInfo::default));
        let info = info.with_context(|| format!("user {name:?} not found"))?;
        let for_plugin = Some(exec::cluster_info(&cluster, pem.as_deref()));
        let (Credentials { identity, token }, user) =
            auth::resolve_user(name, &info, &mut sources, kubeconfigs, for_plugin)?;

        let settings = Settings {
            insecure: cluster.insecure_skip_tls_verify == Some(true),
            server_name: cluster.tls_server_name.get().map(str::to_owned),
            proxy: cluster.proxy_url.get().map(Proxy::fixed).transpose().context("invalid proxy-url")?,
            disable_compression: cluster.disable_compression == Some(true),
            user,
            ..Settings::trusting(ca)
        };
        let namespace = context.namespace.get().unwrap_or("default").to_owned();
        let files = [kubeconfigs, sources.files.as_slice()].concat();
        Ok(Self { server, others, namespace, settings, identity, token, files, entries: Box::new((cluster, info)) })
    }
}

fn server_url(server: &str) -> anyhow::Result<http::Uri> {
    let url = if server.contains("://") { server.to_owned() } else { format!("https://{server}") };
    url.parse().with_context(|| format!("invalid server URL {server:?}"))
}

fn file_reader_for(kubeconfig: &Path) -> ReferencedFiles {
    ReferencedFiles::new(kubeconfig.parent().unwrap_or(Path::new(".")).to_owned())
}

/// Reads the current context of an API client. Relative paths start at the file's directory.
pub fn read(path: &Path) -> Result<Kubeconfig, Error> {
    let config = read_webhook(path)?;
    if !is_https(&config.server) && config.settings.ca.is_empty() && !config.settings.user.is_anonymous() {
        return Err(Error::Invalid(path.to_owned(), "a user with credentials needs an https server".into()));
    }
    Ok(config)
}

/// Like [`read`], but allows credentials over plain HTTP.
pub fn read_webhook(path: &Path) -> Result<Kubeconfig, Error> {
    let config = Kubeconfig::resolve(&File::read(path)?, file_reader_for(path), &[path.to_owned()]);
    config.map_err(|error| Error::Invalid(path.to_owned(), format!("{error:#}")))
}

/// Returns every user in a file, by name.
pub fn read_webhook_users(path: &Path) -> Result<Vec<(String, User)>, Error> {
    let read = |NamedUser { name, user }: &NamedUser| {
        let (name, info) = (name.as_str(), user.clone().unwrap_or_default());
        match auth::resolve_user(name, &info, &mut file_reader_for(path), &[path.to_owned()], None) {
            Ok((_, user)) => Ok((name.to_owned(), user)),
            Err(error) => Err(Error::Invalid(path.to_owned(), format!("user {name:?}: {error:#}"))),
        }
    };
    File::read(path)?.users.iter().flatten().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_syntax_error_names_its_line_without_quoting_it() {
        let path = std::env::temp_dir().join(format!("coxswain-slip-{}", std::process::id()));
        std::fs::write(&path, "users:\n- user:\n    token: sesame\n   name: [\n").expect("writable");
        let said = read(&path).err().map(|error| error.to_string()).unwrap_or_default();
        std::fs::remove_file(&path).expect("written above");
        assert!(said.contains("line 4") && !said.contains("sesame"), "{said}");
    }

    #[test]
    fn a_webhook_needs_neither_a_user_nor_a_ca() {
        let path = std::env::temp_dir().join(format!("coxswain-webhook-{}", std::process::id()));
        let text = "{clusters: [{name: c, cluster: {server: 'http://a/b'}}], contexts: [{name: x, context: {cluster: c}}], current-context: x}";
        std::fs::write(&path, text).expect("writable");
        let of_webhook = read_webhook(&path);
        std::fs::write(&path, text.replacen('{', "{users: [{user: {token: t}}], ", 1)).expect("writable");
        let of_api = read(&path);
        std::fs::remove_file(&path).expect("written above");
        assert!(of_webhook.is_ok_and(|config| config.server == "http://a/b"));
        assert!(of_api.is_err_and(|error| error.to_string().contains("https")));
    }
}
