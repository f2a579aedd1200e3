//! Reads kubeconfig files. Reading never runs a credential plugin; the first request does.

mod auth;
mod exec;
mod file;
mod oidc;
mod sources;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use serde::Deserialize;

use self::file::{AuthInfo, Cluster, File, NamedUser};
use self::sources::{Credentials, Sources, certificates, identity};
use crate::outbound::{Credential, Proxy, Settings, User, is_https};

pub use self::file::Error;

const SERVERS: &str = "coxswain.io/servers";

/// The server, CAs and static credentials of a context. [`Context`] has the remaining fields.
#[derive(Clone, Debug)]
pub struct Kubeconfig {
    pub server: http::Uri,
    /// Fallback API servers, from the extension `coxswain.io/servers`.
    pub others: Vec<SocketAddr>,
    pub namespace: String,
    pub ca: Vec<CertificateDer<'static>>,
    pub identity: Option<CertifiedKey>,
    pub token: Option<String>,
    /// This file and every file it refers to.
    pub files: Vec<PathBuf>,
}

impl Kubeconfig {
    /// Builds a configuration from PEM: the CAs of the server, and a client certificate with its key.
    pub fn of(server: http::Uri, ca: Option<&[u8]>, own: Option<(&[u8], &[u8])>) -> anyhow::Result<Self> {
        let ca = certificates(ca)?;
        let identity = own.map(|(cert, key)| identity(cert, key)).transpose()?;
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

    fn has_credentials_of(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|config| config.identity.as_ref().map(|key| &key.cert));
        self.token == other.token && ours == theirs
    }
}

/// One context of a kubeconfig, with every field applied.
#[derive(Clone)]
pub struct Context {
    /// The servers, the namespace and the files to watch.
    pub config: Kubeconfig,
    /// The TLS options, proxy and user that connections use.
    pub settings: Settings,
    entries: Box<(Cluster, AuthInfo)>,
}

impl Context {
    /// Reads the current context of an API client. Relative paths start at the file's directory.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let context = Self::read_webhook(path)?;
        if !is_https(&context.config.server) && context.config.ca.is_empty() && !context.settings.user.is_anonymous() {
            return Err(Error::Invalid(path.to_owned(), "a user with credentials needs an https server".into()));
        }
        Ok(context)
    }

    /// Like [`Context::read`], but allows credentials over plain HTTP.
    pub fn read_webhook(path: &Path) -> Result<Self, Error> {
        let context = Self::resolve(&File::read(path)?, sources_of(path), &[path.to_owned()]);
        context.map_err(|error| Error::Invalid(path.to_owned(), format!("{error:#}")))
    }

    /// Resolves the current context of `merged`, which was read from `files`. Relative paths start at the working
    /// directory.
    pub fn from_merged(merged: &kube::config::Kubeconfig, files: &[PathBuf]) -> anyhow::Result<Self> {
        let file = serde_json::from_value(serde_json::to_value(merged)?)?;
        let mut context = Self::resolve(&file, Sources::new(PathBuf::new()), files)?;
        // No single file describes this context, so it cannot be reloaded from one.
        context.config.files.clear();
        Ok(context)
    }

    /// Completes `config` from the first of its `files`. Without files, no credential plugin can run. Credentials
    /// that differ from the file's replace its whole user.
    pub fn complete(config: Kubeconfig) -> anyhow::Result<Self> {
        let file = config.files.first().filter(|path| path.is_file());
        let read = file.map(|path| Self::read_webhook(path)).transpose()?;
        let keeps_user = read.as_ref().is_some_and(|read| read.config.has_credentials_of(&config));
        let (mut settings, entries) = read.map(|read| (read.settings, read.entries)).unwrap_or_default();
        settings.ca.clone_from(&config.ca);
        if !keeps_user {
            settings.user = User::fixed(Credential::new(config.identity.clone(), config.token.as_deref())?);
        }
        Ok(Self { config, settings, entries })
    }

    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.entries == other.entries
            && self.config.ca == other.config.ca
            && self.config.has_credentials_of(&other.config)
    }

    fn resolve(file: &File, mut sources: Sources, kubeconfigs: &[PathBuf]) -> anyhow::Result<Self> {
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
            auth::resolve(name, &info, &mut sources, kubeconfigs, for_plugin)?;

        let settings = Settings {
            insecure: cluster.insecure_skip_tls_verify == Some(true),
            server_name: cluster.tls_server_name.get().map(str::to_owned),
            proxy: cluster.proxy_url.get().map(Proxy::fixed).transpose().context("invalid proxy-url")?,
            disable_compression: cluster.disable_compression == Some(true),
            user,
            ..Settings::trusting(ca.clone())
        };
        let namespace = context.namespace.get().unwrap_or("default").to_owned();
        let files = [kubeconfigs, sources.files.as_slice()].concat();
        let config = Kubeconfig { server, others, namespace, ca, identity, token, files };
        Ok(Self { config, settings, entries: Box::new((cluster, info)) })
    }
}

fn server_url(server: &str) -> anyhow::Result<http::Uri> {
    let url = if server.contains("://") { server.to_owned() } else { format!("https://{server}") };
    url.parse().with_context(|| format!("invalid server URL {server:?}"))
}

fn sources_of(kubeconfig: &Path) -> Sources {
    Sources::new(kubeconfig.parent().unwrap_or(Path::new(".")).to_owned())
}

/// Returns the [`Context::config`] of [`Context::read`].
pub fn read(path: &Path) -> Result<Kubeconfig, Error> {
    Context::read(path).map(|context| context.config)
}

/// Returns every user in a file, by name.
pub fn read_webhook_users(path: &Path) -> Result<Vec<(String, User)>, Error> {
    let read = |NamedUser { name, user }: &NamedUser| {
        let (name, info) = (name.as_str(), user.clone().unwrap_or_default());
        match auth::resolve(name, &info, &mut sources_of(path), &[path.to_owned()], None) {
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
        let of_webhook = Context::read_webhook(&path).map(|context| context.config);
        std::fs::write(&path, text.replacen('{', "{users: [{user: {token: t}}], ", 1)).expect("writable");
        let of_api = read(&path);
        std::fs::remove_file(&path).expect("written above");
        assert!(of_webhook.is_ok_and(|config| config.server == "http://a/b"));
        assert!(of_api.is_err_and(|error| error.to_string().contains("https")));
    }
}
