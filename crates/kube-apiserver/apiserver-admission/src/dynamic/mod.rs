//! Admission that is configured while the server runs: webhooks and policies.
//!
//! A write must pass every webhook and policy that matches it. The server's own writes skip them all.
//!
//! So that a mistake can be fixed, webhooks from the API do not see admission configuration, and policies from the API
//! do not see policies and bindings. Those from manifests see both, and come first within each plugin.

mod annotations;
mod config;
mod manifests;
mod matching;
mod params;
mod policies;
mod policy;
pub mod registration;
mod reinvocation;
mod review;
mod subject;
pub mod type_checking;
mod webhook;

use std::sync::Arc;

use api::table::Sub;
use api::{ApiError, meta};
use apiserver_auth::authz::Authorizer;
use apiserver_model::catalog::Kind;
use apiserver_model::webhook::WebhookTransport;
use apiserver_model::{scale, validation};
use apiserver_request::request::{Request, Writer};
use apiserver_storage::conversion;
use apiserver_storage::listers::Listers;
use futures::future;
use schema::apply::ManagedFields;
use serde_json::Value;

use self::config::AdmissionSnapshot;
use self::reinvocation::Reinvocation;
use self::subject::{Objects, Subject};
use self::webhook::Invocation;
use crate::config::PluginName;
use crate::metrics::Step;
use crate::operation::Operation;
use crate::plugin::{Attributes, PluginRuntime, Runner};

pub use self::config::DynamicConfig;
pub use self::manifests::Manifests;

const GROUP: &str = "admissionregistration.k8s.io";

/// Provides the dependencies of admission webhooks and policies.
pub trait DynamicContext: PluginRuntime + Listers + WebhookTransport {
    fn dynamic_config(&self) -> &DynamicConfig;

    /// Returns the authorizer, which CEL expressions can query.
    fn authorizer(&self) -> &Authorizer;
}

/// A request whose object is admitted but not stored, such as an Eviction, a review or the options of `exec`.
pub struct TransientRequest<'a> {
    pub api: &'a dyn DynamicContext,
    /// The kind that the request's path names.
    pub kind: &'a Arc<Kind>,
    pub request: &'a Request,
}

/// The webhooks and policies of one write, and their reinvocation state.
pub(crate) struct DynamicAdmission<'a> {
    prepared: Arc<AdmissionSnapshot>,
    subject: Subject<'a>,
    attributes: Attributes<'a>,
    rounds: Reinvocation,
}

impl<'a> DynamicAdmission<'a> {
    /// Returns `None` if there are no webhooks or policies, or if they do not apply to this write.
    pub async fn of(
        api: &'a dyn DynamicContext,
        attributes: Attributes<'a>,
        object: &Value,
    ) -> Result<Option<Self>, ApiError> {
        let Some(request) = attributes.writer.request.filter(|_| !attributes.is_abridged) else { return Ok(None) };
        let Some(prepared) = configured_admission(api).await? else { return Ok(None) };
        let info = &request.info;
        // A side effect of a request, such as deleting the pod of an eviction, was already admitted as that request.
        let named = info.subresource == attributes.subresource && info.subresource != Sub::Binding.name();
        let kind = api.catalog().find(&info.group, &info.version, &info.resource).cloned();
        let same = |kind: &Arc<Kind>| kind.storage_path == attributes.kind.storage_path;
        let Some(kind) = kind.filter(|kind| named && same(kind)) else { return Ok(None) };
        let mut subject = Subject::new(api, request, attributes.operation, kind, object, attributes.writer.dry_run);
        if let Some(options) = attributes.options {
            subject.options = options.to_admission_options();
        }
        Ok(Some(Self { prepared, subject, attributes, rounds: Reinvocation::default() }))
    }

    /// Converts a stored object to the version of the request.
    async fn in_request_version(&self, stored: Option<&Value>) -> Result<Option<Value>, ApiError> {
        let Some(stored) = stored else { return Ok(None) };
        match self.subject.subresource_kind {
            Some(_) => Ok(Some(scale::to_scale_with_managers(self.attributes.kind, stored))),
            None => conversion::served(self.subject.api, &self.subject.kinds[0], stored.clone()).await.map(Some),
        }
    }

    /// Returns whether a webhook or policy of `steps` has a rule that matches the request.
    pub(crate) fn has_rules(&self, steps: &[Step]) -> bool {
        steps.iter().any(|step| self.prepared.has_rule_for(&self.subject.rule_attributes(), *step))
    }

    /// Copies the objects for the webhooks and policies of `steps`, unless none has a rule that matches the request.
    async fn request_objects(&self, stored: Option<&Value>, steps: &[Step]) -> Result<Objects, ApiError> {
        if !self.has_rules(steps) {
            return Ok(Objects { object: None, old: None });
        }
        Ok(Objects {
            object: self.in_request_version(stored).await?,
            old: self.in_request_version(self.attributes.old).await?,
        })
    }

    /// Lets policies and webhooks change the object. Returns whether a second round is needed.
    pub async fn mutate(&mut self, stored: &mut Value) -> Result<bool, ApiError> {
        let mut objects = self.request_objects(Some(stored), &[Step::Admit]).await?;
        if !mutate(&self.prepared, &self.subject, &mut objects, &mut self.rounds).await? {
            return Ok(false);
        }
        let object = objects.object.expect("a webhook changes an object and never takes it away");
        let kind = self.attributes.kind;
        let mut new = match self.subject.subresource_kind {
            Some(_) => scale::apply(&kind.row, stored, &object)?,
            None => conversion::between_versions(self.subject.api, &self.subject.kinds[0], kind, object).await?,
        };
        kind.strategy.default(&mut new).map_err(|e| validation::decode_error(&kind.row, &e))?;
        // A mutation may not move the object to another namespace.
        validation::ensure_namespace(kind, &mut new, meta::namespace(stored))?;
        restore_invalid_managed_fields(self.attributes.writer, stored, &mut new);
        *stored = new;
        Ok(true)
    }

    /// Runs the second round, for webhooks and policies with `reinvocationPolicy: IfNeeded`.
    pub(crate) async fn reinvoke(&mut self, stored: &mut Value, changed_here: bool) -> Result<(), ApiError> {
        if changed_here {
            self.rounds.record_change();
        }
        self.rounds.begin_second_round();
        self.mutate(stored).await.map(drop)
    }

    pub async fn validate(&self, stored: Option<&Value>) -> Result<(), ApiError> {
        validate(&self.prepared, &self.subject, &self.request_objects(stored, &[Step::Validate]).await?).await
    }

    /// Runs mutating and validating webhooks and policies for a deletion. None of them can change it.
    pub async fn delete(&mut self) -> Result<(), ApiError> {
        let mut objects = self.request_objects(None, &[Step::Admit, Step::Validate]).await?;
        mutate(&self.prepared, &self.subject, &mut objects, &mut self.rounds).await?;
        validate(&self.prepared, &self.subject, &objects).await
    }
}

/// Returns the webhooks and policies, or `None` if there are none. That common case is very cheap.
async fn configured_admission(api: &dyn DynamicContext) -> Result<Option<Arc<AdmissionSnapshot>>, ApiError> {
    let prepared = api.dynamic_config().current(api.caches()).await?;
    if prepared.is_empty() {
        return Ok(None);
    }
    // Namespace selectors must see the latest labels.
    api.caches().wait_for_own_writes(api.cached("namespaces")).await?;
    Ok(Some(prepared))
}

/// Returns whether any webhook or policy has a rule that matches the creation of a transient object.
///
/// # Errors
/// Fails if the admission configuration cannot be read.
pub async fn has_transient_rules(call: &TransientRequest<'_>, object: &Value) -> Result<bool, ApiError> {
    let Some(prepared) = configured_admission(call.api).await? else { return Ok(false) };
    let subject = subject_of(call, Operation::Create, object, false);
    Ok([Step::Admit, Step::Validate].into_iter().any(|step| prepared.has_rule_for(&subject.rule_attributes(), step)))
}

/// Admits an object that is not stored, such as a binding, an eviction or the options of a stream. Returns it as
/// mutated.
pub async fn admit_transient(
    call: &TransientRequest<'_>,
    operation: Operation,
    object: Value,
    dry_run: bool,
) -> Result<Value, ApiError> {
    let object = mutate_transient(call, operation, object, dry_run).await?;
    validate_transient(call, operation, &object, dry_run).await?;
    Ok(object)
}

/// The mutating phase of [`admit_transient`].
pub async fn mutate_transient(
    call: &TransientRequest<'_>,
    operation: Operation,
    mut object: Value,
    dry_run: bool,
) -> Result<Value, ApiError> {
    if operation == Operation::Create {
        validation::ensure_namespace(call.kind, &mut object, &call.request.info.namespace)?;
    }
    let Some(prepared) = configured_admission(call.api).await? else { return Ok(object) };
    let subject = subject_of(call, operation, &object, dry_run);
    let (mut objects, mut rounds) = (Objects { object: Some(object), old: None }, Reinvocation::default());
    if mutate(&prepared, &subject, &mut objects, &mut rounds).await? {
        rounds.begin_second_round();
        mutate(&prepared, &subject, &mut objects, &mut rounds).await?;
    }
    Ok(objects.object.expect("a webhook changes an object and never takes it away"))
}

/// The validating phase of [`admit_transient`].
pub async fn validate_transient(
    call: &TransientRequest<'_>,
    operation: Operation,
    object: &Value,
    dry_run: bool,
) -> Result<(), ApiError> {
    let Some(prepared) = configured_admission(call.api).await? else { return Ok(()) };
    let objects = Objects { object: Some(object.clone()), old: None };
    validate(&prepared, &subject_of(call, operation, object, dry_run), &objects).await
}

fn subject_of<'a>(call: &TransientRequest<'a>, operation: Operation, object: &Value, dry_run: bool) -> Subject<'a> {
    Subject::new(call.api, call.request, operation, call.kind.clone(), object, dry_run)
}

/// Runs mutating policies, then mutating webhooks, one at a time. Each sees the result of the previous one.
async fn mutate(
    prepared: &AdmissionSnapshot,
    subject: &Subject<'_>,
    objects: &mut Objects,
    rounds: &mut Reinvocation,
) -> Result<bool, ApiError> {
    let plugins = Runner { api: subject.api, step: Step::Admit, operation: subject.operation };
    let policies = policies::mutate(&prepared.mutating_policies, subject, objects, rounds);
    let by_policies = plugins.run(PluginName::MutatingAdmissionPolicy, policies).await?;
    let hooks = Box::pin(async {
        let mut any = false;
        for (index, hook) in prepared.mutating.iter().enumerate() {
            let Some(version) =
                hook.matched_version(subject, objects).await?.filter(|_| rounds.should_invoke(&hook.id))
            else {
                continue;
            };
            let turn = Invocation { round: rounds.round_number(), index, version };
            let changed = subject.request.wait_for_webhooks(hook.mutate(subject, objects, turn)).await?;
            rounds.record(&hook.id, hook.reinvokes, changed);
            any |= changed;
        }
        Ok(any)
    });
    Ok(plugins.run(PluginName::MutatingAdmissionWebhook, hooks).await? || by_policies)
}

/// Runs validating policies, then all validating webhooks concurrently. The first denial is returned.
async fn validate(prepared: &AdmissionSnapshot, subject: &Subject<'_>, objects: &Objects) -> Result<(), ApiError> {
    let plugins = Runner { api: subject.api, step: Step::Validate, operation: subject.operation };
    let policies = policies::validate(&prepared.validating_policies, subject, objects);
    plugins.run(PluginName::ValidatingAdmissionPolicy, policies).await?;
    let hooks = Box::pin(async {
        let mut asked = Vec::new();
        for (index, hook) in prepared.validating.iter().enumerate() {
            if let Some(version) = hook.matched_version(subject, objects).await? {
                asked.push(hook.validate(subject, objects, Invocation { round: 0, index, version }));
            }
        }
        subject.request.wait_for_webhooks(future::join_all(asked)).await.into_iter().collect()
    });
    plugins.run(PluginName::ValidatingAdmissionWebhook, hooks).await
}

/// Restores `managedFields`, with a warning, if a webhook has made them invalid.
fn restore_invalid_managed_fields(writer: &Writer<'_>, before: &Value, mutated: &mut Value) {
    let owners = &before["metadata"]["managedFields"];
    if *owners == mutated["metadata"]["managedFields"] {
        return;
    }
    if let Err(error) = ManagedFields::of(mutated) {
        let why = "this could be caused by an outdated mutating admission controller; please fix your requests";
        writer.warn(format!(".metadata.managedFields was in an invalid state after admission; {why}: {error}"));
        ManagedFields::of(before).unwrap_or_default().write(mutated);
    }
}
