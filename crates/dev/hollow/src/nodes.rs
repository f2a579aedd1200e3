//! Registers nodes and renews their Leases, evenly over the period.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::api::{Api, Patch, PatchParams, PostParams, Request};
use kube::{Client, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::flags::Flags;

const CONCURRENT_REQUESTS: usize = 64;
const RENEW_TIMEOUT: Duration = Duration::from_secs(30);
const LEASES: &str = "kube-node-lease";
pub const ZONES: usize = 3;
pub const CONDITIONS: [[&str; 3]; 4] = [
    ["MemoryPressure", "False", "KubeletHasSufficientMemory"],
    ["DiskPressure", "False", "KubeletHasNoDiskPressure"],
    ["PIDPressure", "False", "KubeletHasSufficientPID"],
    ["Ready", "True", "KubeletReady"],
];

pub struct Nodes {
    client: Client,
    pub flags: Flags,
    /// The Unix time of each node's last heartbeat, once it is registered. It is locked during a renewal, so that a slow
    /// API server gets one request per node at a time, as it does from kubelets.
    last_heartbeat: Vec<Mutex<Option<i64>>>,
}

impl Nodes {
    pub fn new(client: Client, flags: Flags) -> Self {
        Self { client, last_heartbeat: (0..flags.nodes).map(|_| Mutex::default()).collect(), flags }
    }

    pub fn name(&self, index: usize) -> String {
        format!("{}-{}", self.flags.prefix, self.flags.first_index as usize + index)
    }

    pub async fn register(&self) -> anyhow::Result<()> {
        let each = stream::iter(0..self.flags.nodes).map(async |index| {
            self.register_one(index).await?;
            *self.last_heartbeat[index].lock().await = Some(Timestamp::now().as_second());
            Ok(())
        });
        each.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
    }

    async fn register_one(&self, index: usize) -> anyhow::Result<()> {
        let name = self.name(index);
        let zone = format!("zone-{}", (self.flags.first_index as usize + index) % ZONES);
        let labels =
            json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone, "kubernetes.io/os": "linux"});
        let nodes = Api::<Node>::all(self.client.clone());
        create_if_absent(&nodes, json!({"metadata": {"name": name, "labels": labels}})).await?;
        let leases = Api::<Lease>::namespaced(self.client.clone(), LEASES);
        create_if_absent(&leases, json!({"metadata": {"name": name}, "spec": self.lease(&name)})).await?;
        let now = Time(Timestamp::now());
        let room = json!({"cpu": self.flags.cpu, "memory": self.flags.memory, "pods": self.flags.pods.to_string()});
        let conditions = CONDITIONS.map(|[kind, status, reason]| {
            json!({"type": kind, "status": status, "reason": reason, "message": "hollow",
                "lastHeartbeatTime": now, "lastTransitionTime": now})
        });
        let status = json!({"status": {"capacity": room, "allocatable": room, "conditions": conditions}});
        let patched = nodes.patch_status(&name, &PatchParams::default(), &Patch::Strategic(status)).await;
        patched.with_context(|| format!("failed to update the status of node {name}"))?;
        Ok(())
    }

    fn lease(&self, name: &str) -> Value {
        let seconds = self.flags.renew_seconds * 4;
        json!({"holderIdentity": name, "leaseDurationSeconds": seconds, "renewTime": MicroTime(Timestamp::now())})
    }

    /// Renews the Leases of all nodes, forever.
    pub async fn renew_forever(self: Arc<Self>) {
        let between =
            Duration::from_secs(self.flags.renew_seconds) / u32::try_from(self.flags.nodes.max(1)).unwrap_or(u32::MAX);
        let mut turns = tokio::time::interval(between);
        for index in (0..self.flags.nodes).cycle() {
            turns.tick().await;
            let this = self.clone();
            tokio::spawn(async move {
                let renewed = tokio::time::timeout(RENEW_TIMEOUT, this.renew(index)).await;
                if let Err(error) = renewed.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                    tracing::warn!(%error, index, "failed to renew node lease");
                }
            });
        }
    }

    /// Renews one Lease. A node whose last heartbeat is old may have been marked NotReady, so it also reports
    /// that it is ready.
    async fn renew(&self, index: usize) -> anyhow::Result<()> {
        let Ok(mut last_heartbeat) = self.last_heartbeat[index].try_lock() else { return Ok(()) };
        let Some(last_heartbeat) = last_heartbeat.as_mut() else { return Ok(()) };
        let (leases, name) = (Api::<Lease>::namespaced(self.client.clone(), LEASES), self.name(index));
        let patch = Patch::Merge(json!({"spec": self.lease(&name)}));
        let request = Request::new(leases.resource_url()).patch(&name, &PatchParams::default(), &patch)?;
        let is_gone = match self.client.request_text(request).await {
            Err(kube::Error::Api(status)) if status.code == 404 => true,
            other => other.map(|_| false)?,
        };
        let now = Timestamp::now().as_second();
        if is_gone || now.abs_diff(*last_heartbeat) > 3 * self.flags.renew_seconds {
            Box::pin(self.register_one(index)).await?;
        }
        *last_heartbeat = now;
        Ok(())
    }
}

/// Creates an object, unless it is there from an earlier run.
async fn create_if_absent<K>(api: &Api<K>, object: Value) -> anyhow::Result<()>
where
    K: Resource<DynamicType = ()> + DeserializeOwned + serde::Serialize + Clone + std::fmt::Debug,
{
    let object: K = serde_json::from_value(object)?;
    match api.create(&PostParams::default(), &object).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        Err(error) => Err(error).with_context(|| format!("failed to create {}", K::kind(&()))),
    }
}
