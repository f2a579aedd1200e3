//! Keeps flow control in step with its objects: the built-in ones exist, schemas say whether their level does, and changes
//! take effect.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::{ApiError, meta};
use daemon::CancellationToken;
use jiff::Timestamp;
use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::defaults;
use crate::authn::User;
use crate::rest::update::{self, Owns, Rules, Target};
use crate::rest::write::{self, Writer};
use crate::rest::{create, decode};
use crate::state::Api;

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const SCHEMAS: &str = "flowschemas";
const LEVELS: &str = "prioritylevelconfigurations";

/// Makes what is missing of the built-in objects, and puts right those that are not as they must be.
pub async fn bootstrap(api: &Api) -> Result<(), ApiError> {
    for object in defaults::levels() {
        ensure(api, LEVELS, object).await?;
    }
    for object in defaults::schemas() {
        ensure(api, SCHEMAS, object).await?;
    }
    Ok(())
}

async fn ensure(api: &Api, plural: &str, wanted: Value) -> Result<(), ApiError> {
    let kind = api.kind(GROUP, "v1", plural);
    let name = meta::name(&wanted).to_owned();
    let user = User::loopback();
    let writer = Writer { user: &user, now: Timestamp::now(), dry_run: false, request: None };
    let Some(current) = write::current(api, kind, "", &name).await? else {
        return match create::new_object(api, kind, &writer, wanted).await {
            Err(error) if error.reason() != "AlreadyExists" => Err(error),
            _ => Ok(()),
        };
    };
    let kept = meta::annotation(&current.value, defaults::AUTOUPDATE) == Some("false");
    if kept && !defaults::MANDATORY.contains(&name.as_str()) {
        return Ok(());
    }
    change(api, plural, &name, "", Rules::Main, &|old| {
        let mut new = old.clone();
        new["spec"] = wanted["spec"].clone();
        new
    })
    .await
}

async fn change(
    api: &Api,
    plural: &str,
    name: &str,
    subresource: &str,
    rules: Rules,
    mutate: &(dyn Fn(&Value) -> Value + Send + Sync),
) -> Result<(), ApiError> {
    let kind = api.kind(GROUP, "v1", plural);
    let user = User::loopback();
    let writer = Writer { user: &user, now: Timestamp::now(), dry_run: false, request: None };
    let target = Target { kind, namespace: "", name, subresource, rules, conditional: false, owns: Owns::Changes };
    let changed = update::update(api, &writer, &target, &|old| {
        let mut new = mutate(old);
        kind.strategy.default(&mut new).map_err(|e| decode::misfit(&kind.row, &e))?;
        Ok(new)
    })
    .await;
    match changed {
        Err(error) if error.code() != 404 => Err(error),
        _ => Ok(()),
    }
}

/// Runs until stopped.
pub async fn keep(api: Arc<Api>, stop: CancellationToken) {
    let (mut schemas, mut levels) = (api.cached(SCHEMAS).subscribe(), api.cached(LEVELS).subscribe());
    loop {
        schemas.borrow_and_update();
        levels.borrow_and_update();
        configure(&api);
        if let Err(error) = settle(&api).await {
            tracing::warn!(%error, "keeping the objects of flow control");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            seen = schemas.changed() => if seen.is_err() { return },
            seen = levels.changed() => if seen.is_err() { return },
        }
    }
}

fn typed<T: DeserializeOwned>(api: &Api, path: &str) -> Vec<T> {
    api.cached(path).all().iter().filter_map(|entry| entry.typed().ok()).collect()
}

pub(super) fn configure(api: &Api) {
    api.flow.configure(typed(api, SCHEMAS), typed(api, LEVELS));
}

/// Mandatory objects come back when somebody takes them away, and schemas without their level are said to dangle.
async fn settle(api: &Api) -> Result<(), ApiError> {
    let levels: Vec<PriorityLevelConfiguration> = typed(api, LEVELS);
    let known: BTreeSet<String> = levels.into_iter().filter_map(|level| level.metadata.name).collect();
    let schemas: Vec<FlowSchema> = typed(api, SCHEMAS);
    let there = |name: &str| schemas.iter().any(|schema| schema.metadata.name.as_deref() == Some(name));
    if !defaults::MANDATORY.iter().all(|name| there(name) && known.contains(*name)) {
        bootstrap(api).await?;
    }
    for schema in &schemas {
        let name = schema.metadata.name.as_deref().unwrap_or_default();
        let level =
            schema.spec.as_ref().map(|spec| spec.priority_level_configuration.name.as_str()).unwrap_or_default();
        let condition = dangling(level, known.contains(level));
        let told = schema.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let status = condition["status"].as_str();
        let is_told = |c: &_| matches!(c, k8s_openapi::api::flowcontrol::v1::FlowSchemaCondition { type_: Some(kind), status: told, .. } if kind == "Dangling" && told.as_deref() == status);
        if told.into_iter().any(is_told) {
            continue;
        }
        change(api, SCHEMAS, name, "status", Rules::Status, &|old| {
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

fn dangling(level: &str, found: bool) -> Value {
    let about = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?}");
    let (status, reason, message) = match found {
        true => ("False", "Found", format!("{about} and it exists")),
        false => ("True", "NotFound", format!("{about} but there is no such object")),
    };
    let now = meta::format_time(Timestamp::now());
    json!({"type": "Dangling", "status": status, "reason": reason, "message": message, "lastTransitionTime": now})
}
