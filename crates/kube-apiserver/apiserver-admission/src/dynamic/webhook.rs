//! A compiled admission webhook, and calls to it.

use std::time::{Duration, Instant};

use api::ApiError;
use apiserver_model::webhook::Endpoint;
use apiserver_model::{match_conditions, patch_operations};
use k8s_openapi::api::admissionregistration::v1::MutatingWebhook;
use schema::cel::{Expression, MATCH_CONDITIONS_COST_BUDGET, Scope};
use serde_json::Value;

use super::annotations;
use super::matching::MatchCriteria;
use super::registration::is_excluded_from_webhooks;
use super::review::{self, Verdict};
use super::subject::{Objects, Subject};
use crate::metrics::{Step, WebhookOutcome};

const DEFAULT_TIMEOUT_SECONDS: i32 = 10;

pub struct Webhook {
    /// Unique among all webhooks, unlike the name.
    pub id: String,
    pub name: String,
    /// Whether it has `reinvocationPolicy: IfNeeded`.
    pub reinvokes: bool,
    pub criteria: MatchCriteria,
    /// The `matchConditions`. A compile error counts as their evaluation error.
    conditions: Result<Vec<Expression>, String>,
    /// The endpoint, or why it cannot be called.
    endpoint: Result<Endpoint, String>,
    /// `None` if it supports no AdmissionReview version that this server does.
    version: Option<review::Version>,
    timeout: Duration,
    ignores_failure: bool,
    supports_dry_run: bool,
    /// Whether it is from a manifest.
    is_static: bool,
}

/// One call of a webhook.
#[derive(Clone, Copy)]
pub struct Invocation {
    pub round: usize,
    /// Its index among all mutating, or all validating, webhooks.
    pub index: usize,
    /// The index of the API version in which the object is sent.
    pub version: usize,
}

impl Invocation {
    fn annotate(self, subject: &Subject<'_>, what: &str, value: impl FnOnce() -> String) {
        let key = || format!("{what}.webhook.admission.k8s.io/round_{}_index_{}", self.round, self.index);
        subject.request.audit(|audit_context| {
            if what != "patch" || audit_context.records_request_body() {
                audit_context.annotate(key(), value());
            }
        });
    }
}

/// A call that produced no usable response.
enum Failure {
    Call(String),
    Refused(ApiError),
}

impl Webhook {
    pub fn new(configuration: &str, hook: &MutatingWebhook) -> Self {
        let client_config = serde_json::to_value(&hook.client_config).unwrap_or_default();
        let seconds = hook.timeout_seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS);
        Self {
            id: format!("{configuration}/{}", hook.name),
            name: hook.name.clone(),
            reinvokes: hook.reinvocation_policy.as_deref() == Some("IfNeeded"),
            criteria: MatchCriteria::of_webhook(hook),
            conditions: match_conditions::compile(&hook.match_conditions, Scope::default()),
            endpoint: Endpoint::new(&client_config).map_err(|error| format!("invalid webhook clientConfig: {error}")),
            version: review::Version::of(&hook.admission_review_versions),
            timeout: Duration::from_secs(u64::try_from(seconds).unwrap_or_default()),
            ignores_failure: hook.failure_policy.as_deref() == Some("Ignore"),
            supports_dry_run: matches!(hook.side_effects.as_str(), "None" | "NoneOnDryRun"),
            is_static: false,
        }
    }

    /// Like [`Self::new`], for a manifest. A configuration in the API may have the same name.
    pub(super) fn from_manifest(configuration: &str, hook: &MutatingWebhook) -> Self {
        let webhook = Self::new(configuration, hook);
        Self { id: format!("{}/manifest", webhook.id), is_static: true, ..webhook }
    }

    /// Returns the index of the version in which the webhook matches the write, if it does.
    pub async fn matched_version(&self, subject: &Subject<'_>, objects: &Objects) -> Result<Option<usize>, ApiError> {
        let kind = &subject.kinds[0];
        if (kind.row.group == super::GROUP && !self.is_static) || is_excluded_from_webhooks(kind) {
            return Ok(None);
        }
        let Some(version) = subject.matched_version(&self.criteria, objects)? else { return Ok(None) };
        let answer = match &self.conditions {
            Ok(conditions) if conditions.is_empty() => return Ok(Some(version)),
            Ok(conditions) => match subject.variables(objects, version).await {
                Ok(variables) => {
                    match_conditions::all_true(conditions, variables.with_cost_budget(MATCH_CONDITIONS_COST_BUDGET))
                }
                Err(error) => Err(error.to_string()),
            },
            Err(why) => Err(why.clone()),
        };
        match answer {
            Ok(hold) => Ok(hold.then_some(version)),
            Err(_) if self.ignores_failure => Ok(None),
            Err(why) => Err(subject.forbidden(&why)),
        }
    }

    pub async fn validate(&self, subject: &Subject<'_>, objects: &Objects, call: Invocation) -> Result<(), ApiError> {
        self.try_call(subject, objects, call, false).await.map(drop)
    }

    /// Calls a mutating webhook, and returns whether it changed the object.
    pub async fn mutate(
        &self,
        subject: &Subject<'_>,
        objects: &mut Objects,
        call: Invocation,
    ) -> Result<bool, ApiError> {
        let changed = self.patch(subject, objects, call).await;
        let mutated = matches!(changed, Ok(true));
        call.annotate(subject, "mutation", || annotations::mutation(self.configuration(), &self.name, mutated));
        changed
    }

    fn configuration(&self) -> &str {
        self.id.split('/').next().unwrap_or_default()
    }

    async fn patch(&self, subject: &Subject<'_>, objects: &mut Objects, call: Invocation) -> Result<bool, ApiError> {
        let (answer, version) = (self.try_call(subject, objects, call, true).await?, call.version);
        let Some(answer) = answer.filter(|answer| !answer.patch.is_empty()) else { return Ok(false) };
        call.annotate(subject, "patch", || annotations::patch(self.configuration(), &self.name, &answer.patch));
        let Some(object) = &mut objects.object else {
            let why = "attempted to modify the object, which is not supported for this operation";
            return Err(ApiError::internal(format!("admission webhook {:?} {why}", self.name)));
        };
        let mut patched = subject.in_version(object, version).await?;
        let patch = patch_operations::decode_patch(answer.patch.into()).map_err(ApiError::internal)?;
        patch_operations::apply_patch(&mut patched, &patch).map_err(ApiError::internal)?;
        let new = subject.decode_mutated(&patched, version).await.map_err(ApiError::internal)?;
        let changed = new != *object;
        *object = new;
        Ok(changed)
    }

    /// Calls the webhook. Returns `None` if the call failed and its failure policy is `Ignore`.
    async fn try_call(
        &self,
        subject: &Subject<'_>,
        objects: &Objects,
        call: Invocation,
        mutating: bool,
    ) -> Result<Option<Verdict>, ApiError> {
        let start = Instant::now();
        let answer = self.call(subject, objects, call.version, mutating).await;
        let answered = match &answer {
            Ok(_) => WebhookOutcome::Allowed,
            Err(Failure::Refused(error)) => WebhookOutcome::Refused(error.code()),
            Err(Failure::Call(_)) => WebhookOutcome::Failed { is_ignored: self.ignores_failure },
        };
        let step = if mutating { Step::Admit } else { Step::Validate };
        subject.api.admission_metrics().webhook(&self.name, step, subject.operation, answered, start);
        let answer = answer.map(Some).or_else(|failure| self.apply_failure_policy(failure).map(|()| None));
        if matches!(answer, Ok(None)) {
            call.annotate(subject, if mutating { "failed-open.mutation" } else { "failed-open.validating" }, || {
                self.name.clone()
            });
        }
        answer
    }

    fn apply_failure_policy(&self, failure: Failure) -> Result<(), ApiError> {
        match failure {
            Failure::Refused(error) => Err(error),
            Failure::Call(why) if self.ignores_failure => {
                tracing::warn!(
                    webhook = self.name,
                    why,
                    "failed calling admission webhook; ignored because failurePolicy is Ignore"
                );
                Ok(())
            }
            Failure::Call(why) => Err(ApiError::internal(format!("failed calling webhook {:?}: {why}", self.name))),
        }
    }

    async fn call(
        &self,
        subject: &Subject<'_>,
        objects: &Objects,
        version: usize,
        mutating: bool,
    ) -> Result<Verdict, Failure> {
        if subject.dry_run && !self.supports_dry_run {
            let why = format!("admission webhook {:?} does not support dry run", self.name);
            return Err(Failure::Refused(ApiError::bad_request(why)));
        }
        let none = || Failure::Call("admissionReviewVersions lists no supported version".to_owned());
        let review_version = self.version.ok_or_else(none)?;
        let endpoint = self.endpoint.as_ref().map_err(|why| Failure::Call(why.clone()))?;
        let uid = uuid::Uuid::new_v4().to_string();
        let mut request = subject.review_request_fields(version, &uid);
        for (field, object) in [("object", &objects.object), ("oldObject", &objects.old)] {
            let shown = subject.in_version_or_null(object.as_ref(), version).await.map_err(Failure::Refused)?;
            request.insert(field.to_owned(), shown);
        }
        let body = review::encode(review_version, &Value::Object(request));
        let settings = &subject.api.admission_flags().settings;
        let users = if mutating { &settings.for_mutating } else { &settings.for_validating };
        let left = subject.request.deadline.map(|end| end.saturating_duration_since(Instant::now()));
        let span = traces::Span::child(if mutating { "Call mutating webhook" } else { "Call validating webhook" });
        let span = span.with("webhook", &self.name).with("UID", &uid);
        let answer = span.run(endpoint.post(subject.api, users, body, self.timeout, left)).await;
        let answer = answer.map_err(|e| Failure::Call(format!("failed to call webhook: {e}")))?;
        let answer = review::decode(&answer, review_version, &uid, mutating)
            .map_err(|e| Failure::Call(format!("received invalid webhook response: {e}")))?;
        answer.warnings.iter().for_each(|warning| subject.request.warn(warning));
        for (key, value) in &answer.audit_annotations {
            let value = value.as_str().unwrap_or_default();
            subject
                .request
                .audit(|audit_context| audit_context.annotate(format!("{}/{key}", self.name), value.to_owned()));
        }
        if answer.allowed { Ok(answer) } else { Err(Failure::Refused(review::denied(&self.name, answer.status))) }
    }
}
