//! API aggregation. An APIService names the Service that serves a group version, and requests for that version are
//! proxied to it. This module also maintains the APIServices of the versions that are served locally.

pub mod authentication;
mod availability;
mod decoded;
mod discovery;
pub(crate) mod discovery_cache;
pub mod identity;
mod local;
mod peer_resources;
pub mod peers;
mod priorities;
mod proxy;
pub mod remote;
mod versions;
mod watch;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::ApiError;
use apiserver_rest::proxy::Backend;
use apiserver_rest::write::update::Rules;
use apiserver_rest::write::{WriteContext, loopback};
use daemon::CancellationToken;
use jiff::Timestamp;
use registry::kinds::api_service;
use serde_json::json;
use tokio::task::{AbortHandle, JoinSet};

use self::decoded::ApiServices;
use self::local::{DesiredServices, Step};
use self::remote::RemoteServer;
use crate::crd::{self, CrdSummaries};

pub use self::discovery::{DiscoveryFormat, merge, merge_openapi_index};
pub use self::proxy::forward;
pub use self::remote::RemoteState;
pub use self::versions::{Aggregator, RoutingTable};

/// The media type of aggregated discovery.
pub(crate) const AGGREGATED_V2: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

const GROUP: &str = "apiregistration.k8s.io";
const PLURAL: &str = "apiservices";
const PATH: &str = "apiregistration.k8s.io/apiservices";
const RETRY: Duration = Duration::from_millis(500);

/// Provides the dependencies of the APIService controllers.
pub trait AggregationContext: WriteContext {
    fn aggregated(&self) -> &Aggregator;

    /// Returns the client for extension API servers.
    fn backend(&self) -> &Backend;

    /// Counts a failed availability check of an APIService.
    fn record_unavailable(&self, name: &str, reason: &'static str);
}

/// Runs until stopped.
pub async fn run(api: Arc<dyn AggregationContext>, stop: CancellationToken) {
    let (mut services, mut definitions) = (api.cached(PATH).subscribe(), api.cached(crd::PATH).subscribe());
    let builtin = local::builtin_api_services(&api.builtin().table.group_versions());
    let mut controller = Controller {
        api,
        builtin,
        summaries: CrdSummaries::default(),
        custom: DesiredServices::new(),
        services: ApiServices::default(),
        services_revision: None,
        at_start: true,
        is_reconciled: false,
        monitors: HashMap::new(),
        tasks: JoinSet::new(),
    };
    loop {
        services.borrow_and_update();
        definitions.borrow_and_update();
        let result = controller.reconcile().await;
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to reconcile APIServices");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            seen = services.changed() => if seen.is_err() { return },
            seen = definitions.changed() => if seen.is_err() { return },
            () = tokio::time::sleep(RETRY), if result.is_err() => {}
        }
    }
}

/// Waits until the APIService of every built-in group version has been seen.
pub async fn wait_registered(api: &dyn AggregationContext) {
    let services = api.cached(PATH);
    let mut changes = services.subscribe();
    let mut pending = local::builtin_api_services(&api.builtin().table.group_versions());
    loop {
        pending.retain(|name, _| services.get(name).is_none());
        if pending.is_empty() || changes.changed().await.is_err() {
            return;
        }
    }
}

struct Controller {
    api: Arc<dyn AggregationContext>,
    builtin: DesiredServices,
    summaries: CrdSummaries,
    /// The APIServices that the CRDs need.
    custom: DesiredServices,
    services: ApiServices,
    /// The revision of their cache, read before `services`.
    services_revision: Option<u64>,
    /// True until the first successful reconciliation.
    at_start: bool,
    /// Whether `services` and `custom` have been reconciled since they last changed.
    is_reconciled: bool,
    monitors: HashMap<String, (Arc<RemoteServer>, AbortHandle)>,
    tasks: JoinSet<()>,
}

impl Controller {
    async fn reconcile(&mut self) -> Result<(), ApiError> {
        // Compare revisions, not objects, to notice an APIService that we created and a client has deleted since.
        let revision = self.api.cached(PATH).revision();
        if self.services_revision.replace(revision) != Some(revision) {
            self.services.update(&self.api.cached(PATH).all());
            self.api.aggregated().refresh_from(&self.services);
            self.sync_monitors();
            self.is_reconciled = false;
        }
        if !self.summaries.update(self.api.cached(crd::PATH).handles()).is_empty() {
            let served = local::served(self.summaries.iter().map(|(_, definition)| definition));
            self.is_reconciled &= !local::update_custom(&mut self.custom, &served);
        }
        if self.is_reconciled {
            return Ok(());
        }
        let there = &self.services.objects;
        let kind = self.api.kind(GROUP, "v1", PLURAL);
        // Readiness waits for the built-in APIServices, so a failure for a CRD must not block them.
        let mut outcome = Ok(());
        for batch in local::plan(&self.builtin, &self.custom, there, self.at_start).chunks(loopback::CONCURRENT_WRITES)
        {
            let writes = batch.iter().map(|step| match step {
                Step::Ensure(wanted) => loopback::ensure(&*self.api, kind, wanted.clone(), &local::updated_api_service),
                Step::Remove(name) => loopback::remove(&*self.api, kind, "", name),
            });
            outcome = outcome.and(futures::future::join_all(writes).await.into_iter().collect());
        }
        outcome?;
        for service in there.iter().filter(|service| local::lacks_local_condition(service)) {
            let name = service.metadata.name.as_deref().unwrap_or_default();
            let conditions = json!([api_service::local_available_condition(Timestamp::now())]);
            loopback::change(&*self.api, kind, "", name, Rules::Status, &|old| {
                let mut new = old.clone();
                new["status"]["conditions"] = conditions.clone();
                new
            })
            .await?;
        }
        (self.at_start, self.is_reconciled) = (false, true);
        Ok(())
    }

    /// Runs one task for each remote server, and restarts it when the APIService changes.
    fn sync_monitors(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        let versions = self.api.aggregated().routing_table();
        let same = |remote: &Arc<RemoteServer>| versions.remotes().any(|other| Arc::ptr_eq(remote, other));
        self.monitors.retain(|_, (remote, task)| {
            let kept = same(remote);
            if !kept {
                task.abort();
            }
            kept
        });
        for remote in versions.remotes() {
            self.monitors
                .entry(remote.name.clone())
                .or_insert_with(|| (remote.clone(), self.tasks.spawn(watch::run(self.api.clone(), remote.clone()))));
        }
    }
}
