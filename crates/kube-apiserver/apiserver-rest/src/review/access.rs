//! Access reviews, which return the authorizer's decisions as objects.

use api::field::{Error, Path};
use api::{ApiError, ErrorList};
use apiserver_model::authz::Attributes;
use apiserver_model::http::info;
use apiserver_model::http::reply::Reply;
use apiserver_model::object::strings;
use apiserver_model::user::{self, User};
use k8s_openapi::api::rbac::v1::PolicyRule;
use serde_json::{Value, json};

use super::{created_reply, decode_and_admit};
use crate::call::Call;

/// The user whose access is reviewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReviewSubject {
    /// The user in the spec, in any namespace.
    Given,
    /// The user in the spec, in the request's namespace.
    Local,
    /// The user who makes the request.
    Own,
}

pub async fn subject_access_review(call: &Call<'_>, whose: ReviewSubject) -> Result<Reply, ApiError> {
    let mut review = decode_and_admit(call).await?;
    let mut errors = validate(&review, whose, &call.request.info.namespace);
    registry::validation::review::access_review(&review, &mut errors);
    if !errors.is_empty() {
        // Upstream's error for an invalid review has an empty kind and name.
        return Err(ApiError::invalid(&call.kind.row.group, "", "", &errors));
    }
    let spec = &review["spec"];
    let user = match whose {
        ReviewSubject::Own => call.request.user.clone(),
        ReviewSubject::Given | ReviewSubject::Local => given_user(spec),
    };
    let decision = call.api.authorizer().decide_async(&user, &attributes(spec)).await;
    let mut status = json!({"allowed": decision.allowed});
    if decision.denied {
        status["denied"] = true.into();
    }
    if !decision.reason.is_empty() {
        status["reason"] = decision.reason.into();
    }
    if let Some(why) = registry::validation::review::ignored_selectors(&review) {
        status["evaluationError"] = why.into();
    }
    review["status"] = status;
    created_reply(call, review)
}

fn validate(review: &Value, whose: ReviewSubject, namespace: &str) -> ErrorList {
    let (spec, path) = (&review["spec"], Path::new("spec"));
    let mut errors = ErrorList::new();
    let resource = path.child("resourceAttributes");
    match (spec["resourceAttributes"].is_null(), spec["nonResourceAttributes"].is_null()) {
        (false, false) => errors.push(Error::invalid(
            &path.child("nonResourceAttributes"),
            spec["nonResourceAttributes"].clone(),
            "cannot be specified in combination with resourceAttributes",
        )),
        (true, true) => errors.push(Error::invalid(
            &resource,
            Value::Null,
            "exactly one of nonResourceAttributes or resourceAttributes must be specified",
        )),
        _ => {}
    }
    if whose != ReviewSubject::Own
        && spec["user"].as_str().unwrap_or_default().is_empty()
        && strings(&spec["groups"]).is_empty()
    {
        let why = "at least one of user or group must be specified";
        errors.push(Error::invalid(&path.child("user"), spec["user"].as_str().unwrap_or_default(), why));
    }
    let within = spec["resourceAttributes"]["namespace"].as_str().unwrap_or_default();
    if whose == ReviewSubject::Local && !spec["resourceAttributes"].is_null() && within != namespace {
        let why = "must match metadata.namespace";
        errors.push(Error::invalid(&resource.child("namespace"), within, why));
    }
    if let Some(other) = spec.get("nonResourceAttributes").filter(|_| whose == ReviewSubject::Local) {
        let why = "disallowed on this kind of request";
        errors.push(Error::invalid(&path.child("nonResourceAttributes"), other.clone(), why));
    }
    errors
}

fn given_user(spec: &Value) -> User {
    let text = |field: &str| spec[field].as_str().unwrap_or_default().to_owned();
    let extra = serde_json::from_value(spec["extra"].clone()).unwrap_or_default();
    User { name: text("user"), uid: text("uid"), groups: strings(&spec["groups"]), extra }
}

fn attributes(spec: &Value) -> Attributes {
    let text = |of: &Value, field: &str| of[field].as_str().unwrap_or_default().to_owned();
    let resource = &spec["resourceAttributes"];
    if resource.is_null() {
        let other = &spec["nonResourceAttributes"];
        return Attributes { verb: text(other, "verb"), path: text(other, "path"), ..Attributes::default() };
    }
    Attributes {
        is_resource: true,
        verb: text(resource, "verb"),
        group: text(resource, "group"),
        version: resource["version"].as_str().filter(|version| !version.is_empty()).unwrap_or("*").to_owned(),
        resource: text(resource, "resource"),
        subresource: text(resource, "subresource"),
        namespace: text(resource, "namespace"),
        name: text(resource, "name"),
        path: String::new(),
        fields: equal_fields(&resource["fieldSelector"]),
        selectors: ["fieldSelector", "labelSelector"].map(|of| resource[of].clone()),
    }
}

fn equal_fields(selector: &Value) -> Vec<(String, String)> {
    if let Some(raw) = selector["rawSelector"].as_str().filter(|raw| !raw.is_empty()) {
        return info::equal_fields(raw);
    }
    let one = |requirement: &Value| match strings(&requirement["values"]).as_slice() {
        [value] if requirement["operator"] == "In" => Some((requirement["key"].as_str()?.to_owned(), value.clone())),
        _ => None,
    };
    selector["requirements"].as_array().into_iter().flatten().filter_map(one).collect()
}

/// Handles a SelfSubjectRulesReview.
pub async fn rules_review(call: &Call<'_>) -> Result<Reply, ApiError> {
    let mut review = decode_and_admit(call).await?;
    let namespace = review["spec"]["namespace"].as_str().unwrap_or_default().to_owned();
    if namespace.is_empty() {
        return Err(ApiError::bad_request("no namespace on request"));
    }
    let user = &call.request.user;
    let mut rules = call.api.authorizer().effective_rules(user, &namespace);
    if user.in_group(user::MASTERS) {
        rules.extend(apiserver_auth::authz::rules::allow_all_rules());
    }
    let resource: Vec<Value> = rules.iter().filter(|r| r.resources.is_some()).map(resource_rule).collect();
    let other: Vec<Value> = rules
        .iter()
        .filter_map(|r| r.non_resource_urls.as_ref().map(|urls| json!({"verbs": r.verbs, "nonResourceURLs": urls})))
        .collect();
    let is_node = user.node_name().is_some();
    review["status"] = json!({"resourceRules": resource, "nonResourceRules": other, "incomplete": is_node});
    if is_node {
        // A node's permissions depend on its pods, so they cannot be listed as rules.
        review["status"]["evaluationError"] = "node authorizer does not support user rule resolution".into();
    } else if call.api.authorizer().has_webhook() {
        review["status"]["incomplete"] = true.into();
        review["status"]["evaluationError"] = "webhook authorizer does not support user rule resolution".into();
    } else if let Some(missing) = call.api.authorizer().missing_roles(user, &namespace) {
        review["status"]["evaluationError"] = missing.into();
    }
    created_reply(call, review)
}

fn resource_rule(rule: &PolicyRule) -> Value {
    let mut out = json!({"verbs": rule.verbs, "apiGroups": rule.api_groups, "resources": rule.resources});
    if let Some(names) = rule.resource_names.as_ref().filter(|n| !n.is_empty()) {
        out["resourceNames"] = json!(names);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raw_selector_counts() {
        let asked = attributes(&json!({"resourceAttributes": {"fieldSelector": {"rawSelector": "a=b,c!=d"}}}));
        assert_eq!(asked.fields, [("a".to_owned(), "b".to_owned())]);
    }
}
