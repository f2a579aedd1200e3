//! The webhook authorizer, which sends SubjectAccessReviews. Its cached responses are dropped when its configuration
//! changes.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api::selector::{FieldSelector, Operator, Requirement, Selector, Term};
use apiserver_model::authz::{Attributes, Decision};
use apiserver_model::egress::Dialer;
use apiserver_model::match_conditions;
use apiserver_model::user::User;
use apiserver_model::webhook::{RemoteClient, ResponseCache};
use schema::cel::{Expression, ResultType, Variables};
use serde::Deserialize;
use serde_json::{Value, json};

use super::metrics::ChainMetrics;

/// The reason of a decision for which the webhook gave no answer.
pub(super) const FAILED: &str = "an authorization webhook has failed";
/// The longest webhook timeout that upstream accepts.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);
const AUTHORIZED_TTL: Duration = Duration::from_secs(300);
const UNAUTHORIZED_TTL: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WebhookConfig {
    #[serde(default, rename = "authorizedTTL", deserialize_with = "gosyntax::duration::deserialize")]
    authorized_ttl: Option<Duration>,
    #[serde(default, rename = "unauthorizedTTL", deserialize_with = "gosyntax::duration::deserialize")]
    unauthorized_ttl: Option<Duration>,
    cache_authorized_requests: Option<bool>,
    cache_unauthorized_requests: Option<bool>,
    #[serde(deserialize_with = "gosyntax::duration::deserialize")]
    timeout: Option<Duration>,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: Option<String>,
    failure_policy: FailurePolicy,
    connection_info: Connection,
    #[serde(default)]
    match_conditions: Vec<Condition>,
}

#[derive(PartialEq, Deserialize)]
enum FailurePolicy {
    NoOpinion,
    Deny,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Connection {
    r#type: String,
    kube_config_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    expression: String,
}

pub struct Webhook {
    remote: RemoteClient,
    timeout: Duration,
    version: String,
    /// The cache TTLs of responses that allow, and of all others.
    ttls: [Duration; 2],
    on_failure: FailurePolicy,
    conditions: Vec<Expression>,
    responses: ResponseCache,
}

impl Webhook {
    pub fn of_flags(kubeconfig: &Path, version: &str, ttls: [Duration; 2], dialer: &Dialer) -> anyhow::Result<Self> {
        Ok(Self::without_conditions(RemoteClient::webhook(kubeconfig, MAX_TIMEOUT, dialer)?, version, ttls))
    }

    fn without_conditions(remote: RemoteClient, version: &str, ttls: [Duration; 2]) -> Self {
        let remote = remote.with_backoff(RemoteClient::AUTH_BACKOFF);
        let (version, responses) = (version.to_owned(), ResponseCache::default());
        let timeout = MAX_TIMEOUT;
        Self { remote, timeout, version, ttls, on_failure: FailurePolicy::NoOpinion, conditions: Vec::new(), responses }
    }

    pub fn new(given: WebhookConfig, dialer: &Dialer) -> anyhow::Result<Self> {
        let timeout = given.timeout.filter(|timeout| !timeout.is_zero() && *timeout <= MAX_TIMEOUT);
        let file = given.connection_info.kube_config_file.filter(|_| given.connection_info.r#type == "KubeConfigFile");
        let file = file.context("connectionInfo requires type: KubeConfigFile and a kubeConfigFile")?;
        let timeout = timeout.context("timeout must be greater than 0s and at most 30s")?;
        let remote = RemoteClient::webhook(&file, timeout, dialer)?;
        let version = given.subject_access_review_version;
        ensure!(matches!(&*version, "v1" | "v1beta1"), "subjectAccessReviewVersion must be v1 or v1beta1");
        let is_v1 = given.match_condition_subject_access_review_version.is_some_and(|version| version == "v1");
        ensure!(is_v1 || given.match_conditions.is_empty(), "matchConditionSubjectAccessReviewVersion must be v1");
        let model = Some("io.k8s.api.authorization.v1.SubjectAccessReviewSpec");
        let compile = |given: &Condition| {
            match_conditions::compile_with_variable("request", model, &given.expression, ResultType::Bool)
        };
        let conditions = given.match_conditions.iter().map(compile);
        let ttl = |is_kept, given: Option<Duration>, default| match is_kept {
            Some(false) => Duration::ZERO,
            _ => given.filter(|ttl| !ttl.is_zero()).unwrap_or(default),
        };
        let ttls = [
            ttl(given.cache_authorized_requests, given.authorized_ttl, AUTHORIZED_TTL),
            ttl(given.cache_unauthorized_requests, given.unauthorized_ttl, UNAUTHORIZED_TTL),
        ];
        let conditions = conditions.collect::<Result<_, _>>().context("matchConditions")?;
        Ok(Self {
            timeout,
            on_failure: given.failure_policy,
            conditions,
            ..Self::without_conditions(remote, &version, ttls)
        })
    }

    pub async fn decide(&self, user: &User, attrs: &Attributes, name: &str, metrics: &ChainMetrics) -> Decision {
        match self.review_status(spec(user, attrs), name, metrics).await {
            Ok(status) => {
                let (denied, reason) =
                    (status["denied"] == true, status["reason"].as_str().unwrap_or_default().to_owned());
                Decision { allowed: status["allowed"] == true && !denied, denied, reason }
            }
            Err(error) => {
                tracing::warn!(error, "authorization webhook failed");
                let reason = FAILED.to_owned();
                Decision { allowed: false, denied: self.on_failure == FailurePolicy::Deny, reason }
            }
        }
    }

    /// Returns the status of the review, or null if the match conditions exclude the request.
    async fn review_status(&self, mut spec: Value, name: &str, metrics: &ChainMetrics) -> Result<Value, String> {
        if !self.matches(&spec).inspect_err(|_| metrics.record_condition_mismatch(name, true))? {
            metrics.record_condition_mismatch(name, false);
            return Ok(Value::Null);
        }
        if self.version == "v1beta1" {
            spec["group"] = spec.as_object_mut().and_then(|spec| spec.remove("groups")).unwrap_or_default();
        }
        let version = format!("authorization.k8s.io/{}", self.version);
        let review = json!({"apiVersion": version, "kind": "SubjectAccessReview", "spec": spec});
        let start = Instant::now();
        // This closure runs only after a real call, so cached responses are not counted in the metrics.
        let ttl = |status: &Value| {
            metrics.record_webhook_call(name, "success", start.elapsed(), false);
            self.ttls[usize::from(status["allowed"] != true)]
        };
        self.responses.get_or_fetch(&self.remote, &review, ttl).await.inspect_err(|_| {
            let result = if start.elapsed() >= self.timeout { "timeout" } else { "error" };
            metrics.record_webhook_call(name, result, start.elapsed(), self.on_failure == FailurePolicy::NoOpinion);
        })
    }

    fn matches(&self, spec: &Value) -> Result<bool, String> {
        let mut variables = Variables::default();
        variables.bind_object("request", spec);
        match_conditions::all_true(&self.conditions, &variables)
    }
}

fn spec(user: &User, attrs: &Attributes) -> Value {
    let mut spec = json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
    if !attrs.is_resource {
        spec["nonResourceAttributes"] = json!({"path": attrs.path, "verb": attrs.verb});
        return spec;
    }
    spec["resourceAttributes"] = json!({
        "namespace": attrs.namespace, "verb": attrs.verb, "group": attrs.group, "version": attrs.version,
        "resource": attrs.resource, "subresource": attrs.subresource, "name": attrs.name,
    });
    let [fields, labels] = &attrs.selectors;
    for (name, all) in [
        ("fieldSelector", requirements(fields, field_requirements)),
        ("labelSelector", requirements(labels, label_requirements)),
    ] {
        if !all.is_empty() {
            spec["resourceAttributes"][name] = json!({"requirements": all});
        }
    }
    spec
}

/// Returns a selector as parsed requirements, since webhooks are not sent raw selectors. Unknown requirements are
/// omitted, so the review covers more than will be served (KEP-4601).
fn requirements(selector: &Value, parse: fn(&str) -> Vec<Value>) -> Vec<Value> {
    match selector["rawSelector"].as_str().filter(|raw| !raw.is_empty()) {
        Some(raw) => parse(raw),
        None => {
            let is_known =
                |one: &&Value| ["In", "NotIn", "Exists", "DoesNotExist"].iter().any(|op| one["operator"] == *op);
            selector["requirements"].as_array().into_iter().flatten().filter(is_known).cloned().collect()
        }
    }
}

fn field_requirements(raw: &str) -> Vec<Value> {
    let one = |term: &Term| json!({"key": term.field, "operator": if term.negated { "NotIn" } else { "In" }, "values": [term.value]});
    let selector = FieldSelector::parse(raw).unwrap_or_default();
    let mut terms = Vec::from_iter(selector.terms());
    terms.sort_by_key(|term| (&term.field, !term.negated, &term.value));
    terms.into_iter().map(one).collect()
}

fn label_requirements(raw: &str) -> Vec<Value> {
    let one = |Requirement { key, operator, values }: &Requirement| match operator {
        Operator::Equals | Operator::DoubleEquals | Operator::In => {
            Some(json!({"key": key, "operator": "In", "values": values}))
        }
        Operator::NotEquals | Operator::NotIn => Some(json!({"key": key, "operator": "NotIn", "values": values})),
        Operator::Exists => Some(json!({"key": key, "operator": "Exists"})),
        Operator::DoesNotExist => Some(json!({"key": key, "operator": "DoesNotExist"})),
        Operator::GreaterThan | Operator::LessThan => None,
    };
    Selector::parse(raw).iter().flat_map(Selector::requirements).filter_map(one).collect()
}

#[cfg(test)]
mod tests {
    use apiserver_model::http::info::RequestInfo;
    use apiserver_model::http::query::Query;

    use super::*;

    #[test]
    fn a_webhook_gets_both_selectors() {
        let query = Query::parse("fieldSelector=a!%3Db&labelSelector=c%3Dd,!e,f%3E1");
        let review = spec(&User::default(), &(&RequestInfo::parse(&http::Method::GET, "/api/v1/pods", &query)).into());
        let of = |selector: &str| &review["resourceAttributes"][selector]["requirements"];
        assert_eq!(*of("fieldSelector"), json!([{"key": "a", "operator": "NotIn", "values": ["b"]}]));
        let labels = json!([{"key": "c", "operator": "In", "values": ["d"]}, {"key": "e", "operator": "DoesNotExist"}]);
        assert_eq!(*of("labelSelector"), labels);
    }
}
