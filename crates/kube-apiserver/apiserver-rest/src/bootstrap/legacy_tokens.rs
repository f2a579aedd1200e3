//! Records when token Secrets were last used, for the legacy token cleaner.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use apiserver_auth::authn::legacy_token::{LAST_USED, PendingTokenUses};
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::call::RestContext;
use crate::write::update::Rules;
use crate::write::{WriteContext, loopback};

const NAMESPACE: &str = "kube-system";
const TRACKING_CONFIG_MAP: &str = "kube-apiserver-legacy-service-account-token-tracking";
const RETRY: Duration = Duration::from_secs(5);

/// Runs until the server stops.
pub fn run(api: &dyn RestContext) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let both = futures::future::join(maintain_start_date(api), label_secrets(api, api.tokens().legacy_uses()));
        api.stop().run_until_cancelled(both).await;
    })
}

fn today() -> String {
    Timestamp::now().strftime("%F").to_string()
}

/// Keeps the ConfigMap with the date on which tracking began. Tracking restarts if the date is lost.
async fn maintain_start_date(api: &dyn WriteContext) {
    let (maps, key) = (api.cached("configmaps"), format!("{NAMESPACE}/{TRACKING_CONFIG_MAP}"));
    let is_valid =
        |map: &Value| map["data"]["since"].as_str().is_some_and(|it| it.parse::<jiff::civil::Date>().is_ok());
    let repair = |old: &Value, wanted: &Value| {
        let mut new = old.clone();
        if !is_valid(old) {
            new["data"]["since"] = wanted["data"]["since"].clone();
        }
        new
    };
    loop {
        if let Some(entry) = maps.get(&key).filter(|entry| is_valid(&entry.value())) {
            maps.until_changed(&key, Some(entry.revision)).await;
            continue;
        }
        let metadata = json!({"namespace": NAMESPACE, "name": TRACKING_CONFIG_MAP});
        let wanted = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"since": today()}});
        if let Err(error) = loopback::ensure(api, api.kind("", "v1", "configmaps"), wanted, &repair).await {
            tracing::warn!(%error, "failed to write ConfigMap {key}");
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn label_secrets(api: &dyn WriteContext, uses: &PendingTokenUses) {
    let secrets = api.kind("", "v1", "secrets");
    let label = |old: &Value| {
        let mut new = old.clone();
        new["metadata"]["labels"][LAST_USED] = today().into();
        new
    };
    // Each Secret is written at most once per `RETRY`, even if the label is missing again afterwards.
    let mut attempts = HashMap::<_, Instant>::new();
    loop {
        let used = uses.take().await;
        attempts.retain(|_, at| at.elapsed() < RETRY);
        for (namespace, name) in used {
            let key = (namespace.clone(), name.clone());
            if attempts.contains_key(&key) {
                continue;
            }
            attempts.insert(key, Instant::now());
            if let Err(error) = loopback::change(api, secrets, &namespace, &name, Rules::Main, &label).await {
                // Log only the reason, because a webhook's error message could quote the Secret.
                tracing::warn!(namespace, name, reason = error.reason(), "failed to set {LAST_USED} on a Secret");
            }
        }
    }
}
