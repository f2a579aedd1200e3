//! `preemptVerb`: sends the victims on each candidate node to the extenders, which return those that they accept.

use anyhow::Context;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::victims::{PreemptRequest, Victims};
use super::{ExtenderConfig, Extenders, lowercase_keys, post};

#[derive(Deserialize)]
struct PreemptionResult {
    #[serde(rename = "nodenametometavictims")]
    nodes: Option<Map<String, Value>>,
}

#[derive(Deserialize)]
struct NodeVictims {
    pods: Option<Vec<Value>>,
    #[serde(default, rename = "numpdbviolations")]
    violations: usize,
}

impl Extenders {
    /// Sends the candidates to each extender that has a `preemptVerb`, and returns the victims that remain.
    pub async fn process_preemption(&self, request: &PreemptRequest) -> anyhow::Result<Victims> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), &request.pod.namespace);
        let pod = pods.get(&request.pod.name).await.context("failed to get the pod for the extender request")?;
        let mut victims = Victims::new();
        for candidate in &request.candidates {
            let uids = candidate.victims.iter().map(|victim| victim.uid.to_string()).collect();
            victims.insert(candidate.node.to_string(), (uids, candidate.violations()));
        }
        for (config, client) in self.all.iter().filter(|(config, _)| config.handles_preemption(&request.pod)) {
            let body = self.request_body(config, &pod, &victims).await?;
            match post(config, client, &config.preempt_verb, &body).await.and_then(parse_victims) {
                Ok(remaining) => victims = remaining,
                Err(error) if config.ignorable => {
                    tracing::warn!(
                        extender = config.url_prefix, %error,
                        "scheduler extender failed to process preemption; skipping it because it is ignorable"
                    );
                }
                Err(error) => return Err(error),
            }
            if victims.is_empty() {
                break;
            }
        }
        Ok(victims)
    }

    /// Builds the request body. The scheduler keeps no whole pods, so it lists them unless the extender is
    /// `nodeCacheCapable`.
    async fn request_body(&self, config: &ExtenderConfig, pod: &Pod, victims: &Victims) -> anyhow::Result<Value> {
        let mut nodes = Map::new();
        for (node, (uids, violations)) in victims {
            let pods = if config.node_cache_capable {
                uids.iter().map(|uid| json!({"UID": uid})).collect()
            } else {
                let there = ListParams::default().match_any().fields(&format!("spec.nodeName={node}"));
                let mut there = Api::<Pod>::all(self.client.clone())
                    .list(&there)
                    .await
                    .context("failed to list preemption victims")?;
                there.items.retain(|pod| pod.metadata.uid.as_ref().is_some_and(|uid| uids.contains(uid)));
                json!(there.items)
            };
            nodes.insert(node.clone(), json!({"Pods": pods, "NumPDBViolations": violations}));
        }
        let mut body = json!({"Pod": pod, "NodeNameToVictims": null, "NodeNameToMetaVictims": null});
        body[if config.node_cache_capable { "NodeNameToMetaVictims" } else { "NodeNameToVictims" }] = nodes.into();
        Ok(body)
    }
}

fn parse_victims(response: Value) -> anyhow::Result<Victims> {
    let uid = |victim| {
        lowercase_keys(victim)["uid"].as_str().map(str::to_owned).context("extender returned a victim without a UID")
    };
    let read = |(node, on)| {
        let NodeVictims { pods, violations } = serde_json::from_value(lowercase_keys(on))?;
        Ok((node, (pods.into_iter().flatten().map(uid).collect::<anyhow::Result<_>>()?, violations)))
    };
    serde_json::from_value::<PreemptionResult>(lowercase_keys(response))?
        .nodes
        .into_iter()
        .flatten()
        .map(read)
        .collect()
}
