//! Why a pod is where it is, or nowhere: the cluster is looked at as the scheduler looks at it, and asked again.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use daemon::CancellationToken;
use daemon::metrics::Metrics as Registry;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use scheduling::explain::Explanation;
use scheduling::record::Record;
use scheduling::{PodInfo, Profile};

use crate::config::Config;
use crate::core::Core;
use crate::informers;
use crate::metrics::Metrics;
use crate::scheduler::Shared;

/// How long the cluster may take to tell what there is.
const PATIENCE: Duration = Duration::from_secs(30);

/// The node a pod has, if it has one, and what speaks for and against each.
pub struct Explained {
    pub node: Option<String>,
    pub explanation: Explanation,
}

/// `config` is the scheduler's own configuration, if it has any.
pub async fn explain(
    kubeconfig: &Path,
    config: Option<&Path>,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Explained> {
    let client = client::connect(kubeconfig, "kubeadm")?;
    let (file, config) = (config, Config::load(config)?);
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let pod = PodInfo::new(&pods.get(name).await.with_context(|| format!("cannot read the pod {namespace}/{name}"))?);
    let shared =
        Shared::new(Core::new(Config::load(file)?.profiles, config.backoff, 0, Metrics::new(&Registry::default())));
    let token = CancellationToken::new();
    let _stops = token.clone().drop_guard();
    let informers = informers::start(&client, &shared, &token);
    ensure!(
        tokio::time::timeout(PATIENCE, informers.synced()).await.is_ok(),
        "the API server has not told everything in {PATIENCE:?}"
    );
    let mut snapshot = std::mem::take(&mut shared.core.lock().snapshot);
    snapshot.remove_pod(&pod.node_name, &pod.uid);
    let explanation = scheduling::explain::explain(profile(&config, &pod)?, &snapshot, &pod);
    Ok(Explained { node: Some(pod.node_name.to_string()).filter(|node| !node.is_empty()), explanation })
}

/// Makes a recorded decision again: what it has come to, and why. Another outcome than the recorded one is an error.
pub fn replay(file: &Path, config: Option<&Path>) -> anyhow::Result<(String, Explanation)> {
    let json = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let record = Record::read(&json).with_context(|| format!("{} is no decision of this release", file.display()))?;
    let config = Config::load(config)?;
    let profile = profile(&config, &record.pod)?;
    let (pod, then, now) = (record.pod.key(), &record.outcome, record.replay(profile));
    ensure!(now == *then, "recorded: {pod} {then}\nreplayed: {pod} {now}\ngive the --config that the scheduler had");
    Ok((format!("{pod} {now}"), scheduling::explain::explain(profile, &record.snapshot, &record.pod)))
}

fn profile<'a>(config: &'a Config, pod: &PodInfo) -> anyhow::Result<&'a Profile> {
    let profile = config.profiles.iter().find(|profile| profile.scheduler_name == pod.scheduler_name);
    profile.ok_or_else(|| anyhow!("the pod is for another scheduler, {:?}", &*pod.scheduler_name))
}
