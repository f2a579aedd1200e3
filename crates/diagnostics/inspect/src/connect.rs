//! kubectl's connection flags. Unlike daemons, commands merge the files in `$KUBECONFIG` and can select a context.

use std::path::{Path, PathBuf};

use kube::config::{Kubeconfig, KubeconfigError};

use crate::overrides::Overrides;
use crate::transport::Error;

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
    /// Loads the selected context. Fails if it is missing or invalid.
    pub fn load(&self) -> Result<client::kubeconfig::Kubeconfig, Error> {
        self.load_with(&Overrides::default())
    }

    fn load_with(&self, overrides: &Overrides) -> Result<client::kubeconfig::Kubeconfig, Error> {
        let needs_context = !overrides.selects_cluster();
        let files = if needs_context { self.files()? } else { self.files().unwrap_or_default() };
        let mut merged = if needs_context { merge(&files)? } else { merge_without_context(&files)? };
        let name = self.context.clone().or(merged.current_context).unwrap_or_default();
        if name.is_empty() && needs_context {
            return Err(invalid_kubeconfig(KubeconfigError::CurrentContextNotSet));
        } else if !name.is_empty() && !merged.contexts.iter().any(|context| context.name == name) {
            return Err(invalid_kubeconfig(KubeconfigError::LoadContext(name)));
        }
        merged.current_context = Some(name);
        let merged = overrides.apply(merged)?;
        let mut context = client::kubeconfig::Kubeconfig::from_merged(&merged, &files)
            .map_err(|error| Error::Invalid(format!("invalid kubeconfig: {error:#}")))?;
        if let Some(namespace) = self.namespace.clone().filter(|namespace| !namespace.is_empty()) {
            context.namespace = namespace;
        }
        Ok(context)
    }

    /// Creates a client for the selected context, and runs the exec credential plugin if there is one.
    pub async fn connect(&self, overrides: &Overrides) -> Result<kube::Client, Error> {
        let connecting = client::connect::connect_interactive(self.load_with(overrides)?, "coxswain");
        connecting.await.map_err(|error| Error::Invalid(format!("{error:#}")))
    }

    /// Reads and merges the kubeconfig files. As in kubectl, files in `$KUBECONFIG` that do not exist are skipped.
    pub fn read(&self) -> Result<Kubeconfig, Error> {
        merge(&self.files()?)
    }

    /// The flags with which another command reaches the same cluster.
    pub fn cluster_flags(&self) -> Vec<String> {
        let kubeconfig = self.kubeconfig.iter().map(|file| format!("--kubeconfig={}", file.display()));
        kubeconfig.chain(self.context.iter().map(|context| format!("--context={context}"))).collect()
    }

    /// Like [`Self::cluster_flags`], for a shell with another directory and environment. No flag can name several files.
    pub fn absolute_path_flags(&self) -> Vec<String> {
        let only = self.files().ok().filter(|files| files.len() == 1).and_then(|mut files| files.pop());
        Self { kubeconfig: only.map(|file| std::path::absolute(&file).unwrap_or(file)), ..self.clone() }.cluster_flags()
    }

    fn files(&self) -> Result<Vec<PathBuf>, Error> {
        let mut files = match (&self.kubeconfig, std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty())) {
            (Some(file), _) => return Ok(vec![file.clone()]),
            (None, Some(list)) => Vec::from_iter(std::env::split_paths(&list)),
            (None, None) => Vec::from_iter(std::env::home_dir().map(|home| home.join(".kube/config"))),
        };
        files.retain(|file| file.try_exists().unwrap_or(true));
        if files.is_empty() {
            let message =
                "no kubeconfig found; pass --kubeconfig, set KUBECONFIG, or run `coxswain kubeconfig --merge`";
            return Err(Error::Invalid(message.to_owned()));
        }
        Ok(files)
    }
}

fn merge(files: &[PathBuf]) -> Result<Kubeconfig, Error> {
    let all = merge_without_context(files)?;
    if all.contexts.is_empty() {
        let files = Vec::from_iter(files.iter().map(|file| file.to_string_lossy())).join(":");
        return Err(Error::Invalid(format!("kubeconfig {files} has no contexts")));
    }
    Ok(all)
}

/// Like [`merge`], but needs no context.
fn merge_without_context(files: &[PathBuf]) -> Result<Kubeconfig, Error> {
    let mut all = Kubeconfig::default();
    for file in files {
        all = Kubeconfig::read_from(file).and_then(|next| all.merge(without_empty_paths(next, file))).map_err(
            |error| {
                let file = file.display();
                Error::Invalid(match error {
                    KubeconfigError::ReadConfig(error, _) => format!("cannot read kubeconfig {file}: {error}"),
                    // Leave out the quoted lines around the error, because they may contain a token.
                    KubeconfigError::Parse(error) => format!("invalid kubeconfig {file}: {}", error.without_snippet()),
                    other => format!("invalid kubeconfig {file}: {other}"),
                })
            },
        )?;
    }
    Ok(all)
}

/// kubectl treats an empty path as absent, but kube-rs resolves it to the directory of the kubeconfig.
fn without_empty_paths(mut config: Kubeconfig, file: &Path) -> Kubeconfig {
    let clusters = config.clusters.iter_mut().filter_map(|entry| entry.cluster.as_mut());
    let users = config.auth_infos.iter_mut().filter_map(|entry| entry.auth_info.as_mut());
    let of_users = users.flat_map(|user| [&mut user.client_certificate, &mut user.client_key, &mut user.token_file]);
    for path in clusters.map(|cluster| &mut cluster.certificate_authority).chain(of_users) {
        path.take_if(|path| Some(Path::new(path.as_str())) == file.parent());
    }
    config
}

fn invalid_kubeconfig(error: KubeconfigError) -> Error {
    Error::Invalid(match error {
        KubeconfigError::LoadContext(name) => format!("the kubeconfig has no context {name:?}"),
        KubeconfigError::CurrentContextNotSet => "the kubeconfig has no current context; pass --context".to_owned(),
        other => format!("invalid kubeconfig: {other}"),
    })
}
