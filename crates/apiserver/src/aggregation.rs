//! Versions of API groups that other servers serve, behind this one: an APIService names a service, and what is asked for
//! the version goes there. What this server serves itself has APIServices, too, which it keeps.

pub mod authentication;
mod availability;
mod discovery;
pub mod identity;
mod local;
mod priorities;
mod proxy;
mod remote;
mod versions;
mod watch;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::ApiError;
use daemon::CancellationToken;
use jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use registry::kinds::api_service;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::task::{AbortHandle, JoinSet};

use crate::extensions::{self, Synopses};
use crate::rest::own;
use crate::rest::update::Rules;
use crate::state::Api;
pub use discovery::{Form, merge, merge_index};
use local::{Step, Wanted};
pub use proxy::forward;
pub use remote::Known;
use remote::Remote;
pub use versions::{Aggregated, Versions};

const GROUP: &str = "apiregistration.k8s.io";
const PLURAL: &str = "apiservices";
const PATH: &str = "apiregistration.k8s.io/apiservices";
const RETRY: Duration = Duration::from_millis(500);

/// Runs until stopped.
pub async fn keep(api: Arc<Api>, stop: CancellationToken) {
    let (mut services, mut definitions) = (api.cached(PATH).subscribe(), api.cached(extensions::PATH).subscribe());
    let builtin = local::of_builtin(&api.builtin.table.group_versions());
    let mut keeper = Keeper {
        api,
        builtin,
        synopses: Synopses::default(),
        at_start: true,
        followed: HashMap::new(),
        tasks: JoinSet::new(),
    };
    loop {
        services.borrow_and_update();
        definitions.borrow_and_update();
        let settled = keeper.settle().await;
        if let Err(error) = &settled {
            tracing::warn!(%error, "failed to reconcile APIServices");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            seen = services.changed() => if seen.is_err() { return },
            seen = definitions.changed() => if seen.is_err() { return },
            () = tokio::time::sleep(RETRY), if settled.is_err() => {}
        }
    }
}

struct Keeper {
    api: Arc<Api>,
    builtin: Wanted,
    synopses: Synopses,
    /// Until everything was put right once.
    at_start: bool,
    followed: HashMap<String, (Arc<Remote>, AbortHandle)>,
    tasks: JoinSet<()>,
}

impl Keeper {
    async fn settle(&mut self) -> Result<(), ApiError> {
        self.api.aggregated.refresh(&self.api);
        self.follow();
        let there: Vec<APIService> = typed(&self.api, PATH);
        let (_, definitions) = self.synopses.of(self.api.cached(extensions::PATH).all());
        let custom = local::of_definitions(&definitions);
        let kind = self.api.kind(GROUP, "v1", PLURAL);
        for step in local::plan(&self.builtin, &custom, &there, self.at_start) {
            match step {
                Step::Ensure(wanted) => own::ensure(&self.api, kind, wanted, &local::corrected).await?,
                Step::Remove(name) => own::remove(&self.api, kind, "", &name).await?,
            }
        }
        for service in there.iter().filter(|service| local::is_mistold(service)) {
            let name = service.metadata.name.as_deref().unwrap_or_default();
            let conditions = json!([api_service::local(Timestamp::now())]);
            own::change(&self.api, kind, "", name, Rules::Status, &|old| {
                let mut new = old.clone();
                new["status"]["conditions"] = conditions.clone();
                new
            })
            .await?;
        }
        self.at_start = false;
        Ok(())
    }

    /// One task for each other server, as long as its APIService stays as it is.
    fn follow(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        let versions = self.api.aggregated.versions();
        let same = |remote: &Arc<Remote>| versions.remotes().any(|other| Arc::ptr_eq(remote, other));
        self.followed.retain(|_, (remote, task)| {
            let kept = same(remote);
            if !kept {
                task.abort();
            }
            kept
        });
        for remote in versions.remotes() {
            self.followed
                .entry(remote.name.clone())
                .or_insert_with(|| (remote.clone(), self.tasks.spawn(watch::run(self.api.clone(), remote.clone()))));
        }
    }
}

fn typed<T: DeserializeOwned>(api: &Api, path: &str) -> Vec<T> {
    api.cached(path).all().iter().filter_map(|entry| entry.typed().ok()).collect()
}
