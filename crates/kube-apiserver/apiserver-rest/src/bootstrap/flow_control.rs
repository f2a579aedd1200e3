//! Reconciles API Priority and Fairness: creates the built-in objects, sets the Dangling condition of FlowSchemas, and
//! applies changes.

use std::collections::BTreeSet;
use std::time::Duration;

use api::{ApiError, meta};
use apiserver_request::flow_control::mandatory::{GROUP, LEVELS, fixed_spec};
use apiserver_request::flow_control::{FlowController, defaults};
use apiserver_storage::listers::Listers;
use daemon::CancellationToken;
use futures::FutureExt as _;
use jiff::Timestamp;
use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::write::update::Rules;
use crate::write::{WriteContext, loopback};

const SCHEMAS: &str = "flowschemas";
/// Suggested objects are reset only after this long without a change, because servers of two versions may disagree
/// about them.
const REPAIR_DELAY: Duration = Duration::from_secs(5);

/// Creates the missing built-in objects, and resets those that differ.
pub async fn bootstrap(api: &dyn WriteContext) -> Result<(), ApiError> {
    for (plural, objects) in [(LEVELS, defaults::levels()), (SCHEMAS, defaults::schemas())] {
        loopback::in_batches(objects.into_iter().map(|object| ensure(api, plural, object).boxed()).collect()).await?;
    }
    Ok(())
}

async fn ensure(api: &dyn WriteContext, plural: &str, wanted: Value) -> Result<(), ApiError> {
    loopback::ensure(api, api.kind(GROUP, "v1", plural), wanted, &|old, wanted| {
        let follows =
            meta::annotation(old, defaults::AUTOUPDATE).map_or(meta::generation(old) == 1, |value| value != "false");
        let mut new = old.clone();
        let follows = follows || defaults::MANDATORY.contains(&meta::name(old));
        if follows {
            new["spec"] = fixed_spec(wanted, old);
        }
        new["metadata"]["annotations"][defaults::AUTOUPDATE] = follows.to_string().into();
        new
    })
    .await
}

/// Runs until stopped.
pub async fn run(api: &dyn WriteContext, flow: &FlowController, stop: CancellationToken) {
    let (mut schemas, mut levels) = (api.cached(SCHEMAS).subscribe(), api.cached(LEVELS).subscribe());
    loop {
        schemas.borrow_and_update();
        levels.borrow_and_update();
        flow.configure(list_cached(api, SCHEMAS), list_cached(api, LEVELS));
        if let Err(error) = reconcile(api).await {
            tracing::warn!(%error, "failed to reconcile FlowSchemas and their status");
        }
        let repair = async {
            tokio::time::sleep(REPAIR_DELAY).await;
            if let Err(error) = bootstrap(api).await {
                return tracing::warn!(
                    %error,
                    "failed to restore the default FlowSchemas and PriorityLevelConfigurations"
                );
            }
            std::future::pending().await
        };
        tokio::select! {
            () = repair => {}
            () = stop.cancelled() => return,
            seen = schemas.changed() => if seen.is_err() { return },
            seen = levels.changed() => if seen.is_err() { return },
        }
    }
}

fn list_cached<T: DeserializeOwned>(api: &dyn Listers, path: &str) -> Vec<T> {
    api.cached(path).all().iter().filter_map(|entry| entry.typed().ok()).collect()
}

/// Recreates deleted mandatory objects, and marks FlowSchemas whose priority level is missing as dangling.
async fn reconcile(api: &dyn WriteContext) -> Result<(), ApiError> {
    let levels: Vec<PriorityLevelConfiguration> = list_cached(api, LEVELS);
    let known: BTreeSet<String> = levels.into_iter().filter_map(|level| level.metadata.name).collect();
    let schemas: Vec<FlowSchema> = list_cached(api, SCHEMAS);
    let there = |name: &str| schemas.iter().any(|schema| schema.metadata.name.as_deref() == Some(name));
    if !defaults::MANDATORY.iter().all(|name| there(name) && known.contains(*name)) {
        bootstrap(api).await?;
    }
    for schema in &schemas {
        let name = schema.metadata.name.as_deref().unwrap_or_default();
        let level = schema.spec.priority_level_configuration.name.as_str();
        let condition = dangling_condition(level, known.contains(level));
        let existing = schema.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let mut existing = existing.filter(|existing| existing.type_ == "Dangling");
        if existing.any(|existing| {
            [existing.status.as_deref(), existing.message.as_deref()]
                == ["status", "message"].map(|of| condition[of].as_str())
        }) {
            continue;
        }
        loopback::change(api, api.kind(GROUP, "v1", SCHEMAS), "", name, Rules::Status, &|old| {
            let mut new = old.clone();
            let others =
                old["status"]["conditions"].as_array().into_iter().flatten().filter(|c| c["type"] != "Dangling");
            new["status"] = json!({"conditions": others.chain([&condition]).collect::<Vec<_>>()});
            new
        })
        .await?;
    }
    Ok(())
}

fn dangling_condition(level: &str, found: bool) -> Value {
    let about = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?}");
    let (status, reason, message) = match found {
        true => ("False", "Found", format!("{about} and it exists")),
        false => ("True", "NotFound", format!("{about} but there is no such object")),
    };
    let now = meta::format_time(Timestamp::now());
    json!({"type": "Dangling", "status": status, "reason": reason, "message": message, "lastTransitionTime": now})
}
