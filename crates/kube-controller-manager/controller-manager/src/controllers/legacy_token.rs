//! Queues token Secrets when they, their ServiceAccount or the tracking ConfigMap change.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use client::kube::{Api, Client};
use client::{Change, Key};
use controllers::legacy_token::{self, INVALID_SINCE, RECHECK_INTERVAL, TRACKING_MAP};
use controllers::meta::Meta;
use controllers::{Failure, Plan, service_account_token};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::informers::Caches;
use crate::work::{Controller, is_unused};

struct LegacyTokenController {
    caches: Caches,
    period: Duration,
    /// Secrets whose next check is postponed, because a pod uses them or an administrator has re-enabled them.
    postponed: Arc<Mutex<HashSet<Key>>>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("legacy_serviceaccount_token_cleaner");
    let period = setup.flags.legacy_service_account_token_clean_up_period;
    let controller = LegacyTokenController { caches: setup.caches.clone(), period, postponed: Arc::default() };
    let (queue, postponed) = (work.clone(), controller.postponed.clone());
    setup.informers.token_secrets.on_change(move |change| {
        let key = Key::of(change.object().as_ref());
        if let Change::Updated { old, new } = change
            && old.label(INVALID_SINCE).is_some()
            && new.label(INVALID_SINCE).is_none()
        {
            postponed.lock().insert(key.clone());
        }
        queue.add(key);
    });
    let queue = work.clone();
    setup.informers.service_accounts.on_change(move |change| {
        let account = change.object();
        let names = account.secrets.iter().flatten().filter_map(|listed| listed.name.as_deref());
        names.for_each(|name| queue.add(Key::new(account.namespace(), name)));
    });
    let (queue, secrets) = (work.clone(), setup.caches.token_secrets.clone());
    setup.informers.token_tracking.on_change(move |_| queue.add_each(&secrets.list()));
    Built { reads_secrets: true, ..built(work, 1, controller) }
}

impl Controller for LegacyTokenController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        if self.postponed.lock().remove(key) {
            return Plan { requeue_after: Some(RECHECK_INTERVAL), ..Plan::default() };
        }
        let plan = self.caches.token_secrets.get(key).and_then(|secret| {
            let account = Key::new(&key.namespace, service_account_token::account_name(&secret));
            let account = self.caches.service_accounts.get(&account)?;
            let tracking = self.caches.token_tracking.get(&Key::new("kube-system", TRACKING_MAP))?;
            Some(legacy_token::plan(&secret, &account, &tracking, self.period, now))
        });
        plan.unwrap_or_default()
    }

    /// Lists pods from the API server, because cached pods lack their Secret references.
    fn confirm_plan(&self, key: &Key, plan: &Plan, client: &Client) -> Option<BoxFuture<'static, bool>> {
        plan.ops.first()?;
        let pods = Api::namespaced(client.clone(), &key.namespace);
        let (key, postponed) = (key.clone(), self.postponed.clone());
        Some(Box::pin(is_unused(pods, move |pod: &Pod| {
            let is_used = legacy_token::uses_secret(pod, &key.name);
            postponed.lock().extend(is_used.then(|| key.clone()));
            is_used
        })))
    }

    fn confirms_as_manager(&self) -> bool {
        true
    }
}
