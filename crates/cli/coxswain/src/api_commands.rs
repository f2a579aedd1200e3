//! `why`, `history` and `dashboard`, which work with any cluster through a kubeconfig.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, anyhow, ensure};
use inspect::{ConnectArgs, Diagnosis, Overrides, history};

use crate::catalog::Selector;
use crate::host;

#[derive(Debug, clap::Args)]
pub struct Why {
    /// Object as kubectl names it, for example deploy/web. Without one, the whole namespace is scanned
    #[arg(value_name = "KIND[/NAME]")]
    object: Option<String>,
    /// Name of the object, if the first argument is only the kind
    #[arg(value_name = "NAME")]
    object_name: Option<String>,
    /// Scan all namespaces, and nodes and other cluster-scoped objects
    #[arg(long, short = 'A', conflicts_with = "object")]
    all_namespaces: bool,
    /// Check a connection from the pod to service/[NAMESPACE/]NAME:PORT, pod/[NAMESPACE/]NAME:PORT or IP:PORT. Append
    /// /udp or /sctp for those protocols
    #[arg(long, value_name = "DESTINATION", requires = "object")]
    to: Option<String>,
    /// Also print the causes that the annotation coxswain.io/why-silence hides
    #[arg(long)]
    show_silenced: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    overrides: Overrides,
}

impl Why {
    pub fn run(self, selector: &Selector) -> anyhow::Result<Diagnosis> {
        let connect = select_cluster(self.connect, selector)?;
        let flags = [connect.cluster_flags(), self.overrides.flags()].concat();
        block_on(&connect, &self.overrides, async {
            let words = Vec::from_iter(self.object.into_iter().chain(self.object_name));
            let target = (!words.is_empty()).then(|| words.join("/").parse::<inspect::Target>()).transpose()?;
            let client = connect.connect(&self.overrides).await?;
            let (namespace, client) = (&client.default_namespace().to_owned(), self.overrides.transport(client));
            let mut diagnosis = match target {
                Some(target) => inspect::explain(&client, namespace, &target, self.to.as_deref(), &flags).await,
                None => inspect::scan(&client, (!self.all_namespaces).then_some(namespace.as_str()), &flags).await,
            }?;
            diagnosis.shows_silenced = self.show_silenced;
            Ok(diagnosis)
        })
    }
}

#[derive(Debug, clap::Args)]
pub struct History {
    #[command(flatten)]
    args: history::Args,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    overrides: Overrides,
}

impl History {
    pub fn run(self, selector: &Selector, format: history::Format) -> anyhow::Result<history::Output> {
        let connect = select_cluster(self.connect, selector)?;
        block_on(&connect, &self.overrides, async {
            let client = connect.connect(&self.overrides).await?;
            history::run(&self.overrides.transport(client.clone()), client.default_namespace(), &self.args, format)
                .await
        })
    }
}

#[derive(Debug, clap::Args)]
pub struct Dashboard {
    /// Loopback port to listen on; 0 picks a free one
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// Open the link in the default browser. Other local users can see it in the process list until it is used
    #[arg(long)]
    open: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Dashboard {
    /// Replaces this process with kube-dashboard, so it returns only on failure.
    pub fn exec(self, selector: &Selector, json: bool) -> anyhow::Result<()> {
        let connect = select_cluster(self.connect, selector)?;
        let program = host::bin_dir()?.join("kube-dashboard");
        let error = Command::new(&program)
            .args(["--local", &format!("--port={}", self.port)])
            .args(connect.cluster_flags())
            .args(connect.namespace.map(|namespace| format!("--namespace={namespace}")))
            .args(self.open.then_some("--open"))
            .args(json.then_some("--json"))
            .exec();
        Err(error).with_context(|| format!("failed to run {}", program.display()))
    }
}

/// `--name` and `--dir` select the administrator's kubeconfig of a local cluster.
fn select_cluster(mut connect: ConnectArgs, selector: &Selector) -> anyhow::Result<ConnectArgs> {
    if selector.name.is_some() || selector.dir.is_some() {
        ensure!(
            connect.kubeconfig.is_none() && connect.context.is_none(),
            "--name and --dir select a local cluster, and cannot be combined with --kubeconfig or --context"
        );
        connect.kubeconfig = Some(selector.load()?.kubeconfig());
    }
    Ok(connect)
}

/// Runs API requests, and escapes their error, which may quote the server.
fn block_on<T>(
    connect: &ConnectArgs,
    overrides: &Overrides,
    requests: impl Future<Output = Result<T, inspect::Error>>,
) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.context("failed to start the async runtime")?.block_on(requests);
    result.map_err(|error| {
        let mut message = error.to_string();
        if error.code() == 401 && overrides.selects_user() {
            message = format!("the API server rejected the credentials: {message}");
        } else if error.code() == 401 {
            let context = connect.context.clone().or_else(|| connect.read().ok()?.current_context).unwrap_or_default();
            message = format!("the API server rejected the credentials of context {context:?}: {message}");
        }
        anyhow!(inspect::escape(&message))
    })
}
