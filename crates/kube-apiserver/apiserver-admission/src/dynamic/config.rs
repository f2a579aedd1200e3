//! All webhooks and policies, compiled once per change and shared by all requests.

use std::sync::Arc;

use api::ApiError;
use apiserver_model::blocking;
use apiserver_storage::cache::{Cache, Caches, Entry};
use arc_swap::ArcSwap;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhook, MutatingWebhookConfiguration, ValidatingWebhookConfiguration,
};
use registry::validation::admission::webhook::as_mutating;
use tokio::sync::Mutex;

use super::manifests::Manifests;
use super::matching::{MatchCriteria, RuleAttributes};
use super::policy::{self, BoundPolicy, CompiledPolicies, Mutation, Validation};
use super::registration::log_ineffective_rules;
use super::webhook::Webhook;
use crate::config::PluginName;
use crate::metrics::Step;

/// The storage paths of the configuration objects.
const CONFIG_STORAGE_PATHS: [&str; 6] = [
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
];

pub struct DynamicConfig {
    sources: [Arc<Cache>; CONFIG_STORAGE_PATHS.len()],
    manifests: Arc<Manifests>,
    prepared: ArcSwap<AdmissionSnapshot>,
    preparing: Mutex<()>,
}

#[derive(Clone, Copy, Default, PartialEq)]
struct Revisions {
    caches: [u64; CONFIG_STORAGE_PATHS.len()],
    manifests: u64,
}

/// A snapshot of all webhooks and policies, in the order in which they run.
#[derive(Default)]
pub struct AdmissionSnapshot {
    /// `None` before the first preparation.
    revisions: Option<Revisions>,
    pub mutating: Vec<Webhook>,
    pub validating: Vec<Webhook>,
    pub mutating_policies: Vec<BoundPolicy<Mutation>>,
    pub validating_policies: Vec<BoundPolicy<Validation>>,
    /// The compiled policies, for reuse by the next snapshot.
    compiled: (CompiledPolicies<Mutation>, CompiledPolicies<Validation>),
}

impl DynamicConfig {
    /// Includes the webhooks and policies of `manifests`. Returns `None` if a kind that it needs has no cache.
    pub fn new(caches: &Caches, manifests: Arc<Manifests>) -> Option<Self> {
        let found: Vec<Arc<Cache>> = CONFIG_STORAGE_PATHS.iter().filter_map(|path| caches.get(path).cloned()).collect();
        let sources = found.try_into().ok()?;
        Some(Self { sources, manifests, prepared: ArcSwap::default(), preparing: Mutex::new(()) })
    }

    /// Returns the snapshot of the current caches, which includes this server's own writes.
    pub async fn current(&self, caches: &Caches) -> Result<Arc<AdmissionSnapshot>, ApiError> {
        for source in &self.sources {
            caches.wait_for_own_writes(source).await?;
        }
        let prepared = self.prepared.load_full();
        if prepared.revisions == Some(self.revisions()) {
            return Ok(prepared);
        }
        let _one = self.preparing.lock().await;
        let revisions = self.revisions();
        if self.prepared.load().revisions != Some(revisions) {
            let prepared = blocking::run_blocking(|| self.build_snapshot(revisions, &self.prepared.load_full()));
            self.prepared.store(Arc::new(prepared));
        }
        Ok(self.prepared.load_full())
    }

    fn revisions(&self) -> Revisions {
        let caches = self.sources.each_ref().map(|source| source.revision());
        Revisions { caches, manifests: self.manifests.generation() }
    }

    fn build_snapshot(&self, revisions: Revisions, last: &AdmissionSnapshot) -> AdmissionSnapshot {
        let [mutating, validating, changing, changing_bindings, judging, judging_bindings] = &self.sources;
        let of_mutating = |entry: &Entry| {
            let configuration = entry.typed::<MutatingWebhookConfiguration>()?;
            Ok(configuration.webhooks.unwrap_or_default())
        };
        let of_validating = |entry: &Entry| {
            let configuration = entry.typed::<ValidatingWebhookConfiguration>()?;
            Ok(configuration.webhooks.into_iter().flatten().map(as_mutating).collect())
        };
        let (mutating_policies, known_mutating) = policy::compile_all(changing, changing_bindings, &last.compiled.0);
        let (validating_policies, known_validating) = policy::compile_all(judging, judging_bindings, &last.compiled.1);
        for (cache, seen) in [mutating, validating].into_iter().zip(last.revisions.unwrap_or_default().caches) {
            for entry in cache.all().iter().filter(|entry| entry.revision > seen) {
                log_ineffective_rules(&cache.kind, &entry.value());
            }
        }
        let loaded = |plugin| self.manifests.contents(plugin);
        let webhooks = |plugin, from_api: Vec<Webhook>| {
            let contents = loaded(plugin);
            contents.webhooks.iter().map(|(name, hook)| Webhook::from_manifest(name, hook)).chain(from_api).collect()
        };
        let static_mutating = loaded(PluginName::MutatingAdmissionPolicy).mutating_policies.clone();
        let static_validating = loaded(PluginName::ValidatingAdmissionPolicy).validating_policies.clone();
        AdmissionSnapshot {
            revisions: Some(revisions),
            mutating: webhooks(PluginName::MutatingAdmissionWebhook, compile_webhooks(mutating, of_mutating)),
            validating: webhooks(PluginName::ValidatingAdmissionWebhook, compile_webhooks(validating, of_validating)),
            mutating_policies: static_mutating.into_iter().chain(mutating_policies).collect(),
            validating_policies: static_validating.into_iter().chain(validating_policies).collect(),
            compiled: (known_mutating, known_validating),
        }
    }
}

impl AdmissionSnapshot {
    /// Returns whether a webhook or policy of this step has a matching rule. Selectors and conditions are not checked.
    pub(super) fn has_rule_for(&self, request: &RuleAttributes<'_>, step: Step) -> bool {
        let matches = |criteria: &MatchCriteria| criteria.matching_version(request).is_some();
        match step {
            Step::Admit => {
                self.mutating.iter().any(|hook| matches(&hook.criteria))
                    || self.mutating_policies.iter().any(|bound| matches(&bound.policy.criteria))
            }
            Step::Validate => {
                self.validating.iter().any(|hook| matches(&hook.criteria))
                    || self.validating_policies.iter().any(|bound| matches(&bound.policy.criteria))
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.mutating.is_empty()
            && self.validating.is_empty()
            && self.mutating_policies.is_empty()
            && self.validating_policies.is_empty()
    }
}

/// Prepares the webhooks, ordered by the name of their configuration and then as it lists them.
fn compile_webhooks(
    cache: &Cache,
    webhooks: impl Fn(&Entry) -> Result<Vec<MutatingWebhook>, serde_json::Error>,
) -> Vec<Webhook> {
    let of_entry = |entry: &Arc<Entry>| {
        let hooks = webhooks(entry).unwrap_or_else(|error| {
            tracing::error!(
                name = entry.name(),
                %error,
                "failed to decode admission webhook configuration; its webhooks are not called"
            );
            Vec::new()
        });
        hooks.iter().map(|hook| Webhook::new(entry.name(), hook)).collect::<Vec<_>>()
    };
    cache.all().iter().flat_map(of_entry).collect()
}
