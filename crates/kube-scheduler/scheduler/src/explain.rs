//! `kubeadm explain`: loads the cluster state as the scheduler does, and repeats the decision for one pod.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use api::workloads::PodGroup;
use daemon::CancellationToken;
use daemon::metrics::Metrics as Registry;
use features::{Features, Gate};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use scheduling::explain::{Explanation, Reason};
use scheduling::record::Record;
use scheduling::{PodInfo, Profile};

use crate::config::Config;
use crate::core::Core;
use crate::informers;
use crate::metrics::Metrics;
use crate::scheduler::Shared;
use crate::writer::error_message;

/// The timeout for listing the cluster state.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// A pod's current node, if any, and the results of the plugins for every node.
pub struct ExplainedPod {
    pub node: Option<String>,
    pub explanation: Explanation,
}

/// Explains the placement of a pod. `config` is the scheduler's configuration file, if it has one.
pub async fn explain(
    kubeconfig: &Path,
    config: Option<&Path>,
    namespace: &str,
    name: &str,
) -> anyhow::Result<ExplainedPod> {
    let client = client::connect(kubeconfig, "kubeadm")?;
    // The scheduler's flags are not known here, so use the default feature gates of the API server's version.
    let version = client.apiserver_version().await.ok().and_then(|info| info.git_version.parse().ok());
    let features = Features::of(version.unwrap_or_default());
    let (file, config) = (config, Config::load(config, features)?);
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let get_error = |error| anyhow!("failed to get pod {namespace}/{name}: {}", error_message(&error));
    let pod = PodInfo::new(&pods.get(name).await.map_err(get_error)?);
    let shared = Shared::new(Core::new(
        Config::load(file, features)?.profiles,
        config.backoff,
        0,
        Metrics::new(&Registry::default()),
    ));
    let token = CancellationToken::new();
    let _cancel_on_return = token.clone().drop_guard();
    let informers = informers::start(&client, &shared, features, &token);
    ensure!(
        tokio::time::timeout(LIST_TIMEOUT, informers.synced()).await.is_ok(),
        "timed out after {LIST_TIMEOUT:?} listing cluster state from the API server"
    );
    let mut snapshot = std::mem::take(&mut shared.core.lock().snapshot);
    snapshot.remove_pod(&pod.node_name, &pod.uid);
    let mut explanation = scheduling::explain::explain(find_profile(&config, &pod)?, &snapshot, &pod, None);
    let (group, other_members) = group_of(&pod, &Api::namespaced(client, namespace), &pods).await?;
    explanation.anywhere.extend(unevaluated_factors(&config, &pod, group.as_ref(), &other_members));
    Ok(ExplainedPod { node: Some(pod.node_name.to_string()).filter(|node| !node.is_empty()), explanation })
}

/// Returns the pod's PodGroup and its other unfinished members.
async fn group_of(
    pod: &PodInfo,
    groups: &Api<PodGroup>,
    pods: &Api<Pod>,
) -> anyhow::Result<(Option<PodGroup>, Vec<PodInfo>)> {
    let Some(name) = &pod.group else { return Ok((None, Vec::new())) };
    let group = groups.get_opt(name).await.context("failed to get the pod's PodGroup")?;
    let unfinished = ListParams::default().fields("status.phase!=Succeeded,status.phase!=Failed");
    let all = pods.list(&unfinished).await.context("failed to list the pods of the PodGroup")?;
    let other_members =
        all.items.iter().map(PodInfo::new).filter(|other| other.group == pod.group && other.uid != pod.uid);
    Ok((group, other_members.collect()))
}

/// Returns the influences that were not evaluated: the PodGroup and extenders. If there are any, adds the scheduler's
/// last message, which accounts for them.
fn unevaluated_factors(
    config: &Config,
    pod: &PodInfo,
    group: Option<&PodGroup>,
    other_members: &[PodInfo],
) -> Vec<Reason> {
    let of_group = pod.group.as_ref().and_then(|name| {
        let Some(group) = group else { return Some(format!("PodGroup {name:?} not found")) };
        let count = usize::try_from(group.spec.scheduling_policy.gang.as_ref()?.min_count).ok()?;
        if other_members.len() + 1 < count {
            return Some(format!("requires {count} pods of PodGroup {name:?} to exist and be schedulable"));
        }
        let placed = other_members.iter().filter(|other| !other.node_name.is_empty()).count();
        (placed + 1 < count).then(|| format!("requires enough other pods of PodGroup {name:?} to be schedulable"))
    });
    let extenders = config.extenders.iter().filter(|extender| extender.is_interested(pod));
    let extenders = extenders
        .map(|extender| ("Extender", format!("{} also affects scheduling but was not queried", extender.url())));
    let mut all = Vec::from_iter(of_group.map(|why| ("GangScheduling", why)).into_iter().chain(extenders));
    if let Some(waiting) = pod.waiting.as_ref().filter(|_| !all.is_empty()) {
        all.push(("PodScheduled", waiting.message.to_string()));
    }
    all
}

/// Replays a recorded decision, and returns its outcome and explanation. Fails if the outcome differs from the recorded
/// one.
pub fn replay(file: &Path, config: Option<&Path>) -> anyhow::Result<(String, Explanation)> {
    let json = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let record = Record::read(&json)
        .with_context(|| format!("{} is not a scheduling decision recorded by this release", file.display()))?;
    let features = Features::DEFAULT.with(Gate::StorageCapacityScoring, record.snapshot.csi.scores_capacity);
    let config = Config::load(config, features)?;
    let profile = find_profile(&config, &record.pod)?;
    let (pod, recorded, now) = (record.pod.key(), &record.outcome, record.replay(profile));
    ensure!(
        now == *recorded,
        "recorded: {pod} {recorded}\nreplayed: {pod} {now}\npass the --config file that the scheduler used"
    );
    let explanation = scheduling::explain::explain(profile, &record.snapshot, &record.pod, Some(record.seed));
    Ok((format!("{pod} {now}"), explanation))
}

fn find_profile<'a>(config: &'a Config, pod: &PodInfo) -> anyhow::Result<&'a Profile> {
    let profile = config.profiles.iter().find(|profile| profile.scheduler_name == pod.scheduler_name);
    profile.ok_or_else(|| {
        anyhow!("the pod uses scheduler {:?}, which matches no configured profile", &*pod.scheduler_name)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn groups_and_extenders_are_mentioned() {
        let mut config = Config::load(None, Features::DEFAULT).expect("the defaults");
        let said = json!({"type": "PodScheduled", "status": "False", "message": "no"});
        let mut pod = PodInfo::new(&from_value(json!({"status": {"conditions": [said]}})).expect("a pod"));
        assert_eq!(unevaluated_factors(&config, &pod, None, &[]), []);
        pod.group = Some("g".into());
        assert_eq!(unevaluated_factors(&config, &pod, None, &[])[0].1, r#"PodGroup "g" not found"#);
        config.extenders.push(from_value(json!({"urlPrefix": "http://x"})).expect("an extender"));
        let group = from_value(json!({"spec": {"schedulingPolicy": {"gang": {"minCount": 2}}}})).expect("a group");
        let who = Vec::from_iter(unevaluated_factors(&config, &pod, Some(&group), &[]).into_iter().map(|(who, _)| who));
        assert_eq!(who, ["GangScheduling", "Extender", "PodScheduled"]);
        let beside = |node: &str| {
            let fellow =
                PodInfo::new(&from_value(json!({"spec": {"containers": [], "nodeName": node}})).expect("a pod"));
            unevaluated_factors(&config, &pod, Some(&group), &[fellow]).remove(0)
        };
        assert_eq!(beside("").1, r#"requires enough other pods of PodGroup "g" to be schedulable"#);
        assert_eq!(beside("n").0, "Extender");
    }
}
