//! kubectl's connection flags. Unlike the daemons' loader, this one merges files and runs exec credential plugins.

use std::net::IpAddr;
use std::path::PathBuf;

use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};

use crate::transport::{Error, credentials_error};

// The flags that select a cluster, a user and a namespace. A doc comment would replace the command's help.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ConnectArgs {
    /// Kubeconfig file [default: $KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig context [default: the current context]
    #[arg(long)]
    pub context: Option<String>,
    /// Namespace [default: the namespace of the context]
    #[arg(short, long)]
    pub namespace: Option<String>,
}

impl ConnectArgs {
    /// Loads the selected context. Fails if it is missing, is invalid or needs a proxy.
    pub async fn config(&self) -> Result<kube::Config, Error> {
        let file = self.read()?;
        let name = self.context.as_ref().or(file.current_context.as_ref());
        let context = file.contexts.iter().find(|it| Some(&it.name) == name).and_then(|it| it.context.as_ref());
        let cluster = file.clusters.iter().find(|it| context.is_some_and(|context| context.cluster == it.name));
        let names_proxy =
            cluster.and_then(|it| it.cluster.as_ref()?.proxy_url.as_ref()).is_some_and(|url| !url.is_empty());

        let options = KubeConfigOptions { context: self.context.clone(), ..KubeConfigOptions::default() };
        let mut config = kube::Config::from_custom_kubeconfig(file, &options).await.map_err(invalid)?;
        let no_proxy = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy")).unwrap_or_default();
        let host = config.cluster_url.host().unwrap_or_default();
        if config.proxy_url.take().is_some() && (names_proxy || !bypasses_proxy(host, &no_proxy)) {
            let fix = if names_proxy {
                "remove proxy-url from the kubeconfig".into()
            } else {
                format!("add {host} to NO_PROXY")
            };
            return Err(Error::Invalid(format!("connecting through a proxy is not supported; {fix}")));
        }
        if let Some(namespace) = self.namespace.as_ref().filter(|namespace| !namespace.is_empty()) {
            config.default_namespace.clone_from(namespace);
        }
        if config.default_namespace.is_empty() {
            config.default_namespace = "default".to_owned();
        }
        // An unavailable aggregated API is a result to report, not something to wait for.
        config.default_retry = false;
        Ok(config)
    }

    /// Creates a client for [`Self::config`], and runs the exec credential plugin if there is one.
    pub async fn connect(&self) -> Result<kube::Client, Error> {
        kube::Client::try_from(self.config().await?).map_err(|error| match error {
            kube::Error::Auth(error) => Error::Invalid(credentials_error(&error)),
            other => Error::Invalid(format!("failed to create an API client: {other}")),
        })
    }

    /// Reads and merges the kubeconfig files. As in kubectl, files in `$KUBECONFIG` that do not exist are skipped.
    pub fn read(&self) -> Result<Kubeconfig, Error> {
        let mut files = match (&self.kubeconfig, std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty())) {
            (Some(file), _) => return merge(std::slice::from_ref(file)),
            (None, Some(list)) => Vec::from_iter(std::env::split_paths(&list)),
            (None, None) => Vec::from_iter(std::env::home_dir().map(|home| home.join(".kube/config"))),
        };
        files.retain(|file| file.try_exists().unwrap_or(true));
        if files.is_empty() {
            let message =
                "no kubeconfig found; pass --kubeconfig, set KUBECONFIG, or run `coxswain kubeconfig --merge`";
            return Err(Error::Invalid(message.to_owned()));
        }
        merge(&files)
    }
}

fn merge(files: &[PathBuf]) -> Result<Kubeconfig, Error> {
    let mut all = Kubeconfig::default();
    for file in files {
        all = Kubeconfig::read_from(file).and_then(|next| all.merge(next)).map_err(|error| {
            let file = file.display();
            Error::Invalid(match error {
                KubeconfigError::ReadConfig(error, _) => format!("cannot read kubeconfig {file}: {error}"),
                // The lines around the error may contain a token.
                KubeconfigError::Parse(error) => format!("invalid kubeconfig {file}: {}", error.without_snippet()),
                other => format!("invalid kubeconfig {file}: {other}"),
            })
        })?;
    }
    if all.contexts.is_empty() {
        let files = Vec::from_iter(files.iter().map(|file| file.to_string_lossy())).join(":");
        return Err(Error::Invalid(format!("kubeconfig {files} has no contexts")));
    }
    Ok(all)
}

fn invalid(error: KubeconfigError) -> Error {
    Error::Invalid(match error {
        KubeconfigError::LoadContext(name) => format!("the kubeconfig has no context {name:?}"),
        KubeconfigError::CurrentContextNotSet => "the kubeconfig has no current context; pass --context".to_owned(),
        other => format!("invalid kubeconfig: {other}"),
    })
}

/// Whether a host is loopback or listed in `NO_PROXY`.
pub fn bypasses_proxy(host: &str, no_proxy: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    let address = host.parse::<IpAddr>().ok();
    let mut entries = no_proxy.split(',').map(str::trim).chain(["localhost", "127.0.0.0/8", "::1"]);
    entries.any(|entry| match (entry.parse::<ipnet::IpNet>(), address) {
        _ if entry == "*" || entry == host => true,
        (network, Some(address)) => network.is_ok_and(|network| network.contains(&address)),
        (_, None) => !entry.is_empty() && host.ends_with(&format!(".{}", entry.trim_start_matches(['*', '.']))),
    })
}
