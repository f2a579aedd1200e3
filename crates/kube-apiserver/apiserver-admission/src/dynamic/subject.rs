//! The write that webhooks and policies see: the client's request, in the client's API version.

use std::collections::HashMap;
use std::sync::Arc;

use api::status::GroupResource;
use api::table::Resource;
use api::{ApiError, meta};
use apiserver_auth::authz;
use apiserver_model::authz::Attributes;
use apiserver_model::catalog::Kind;
use apiserver_model::http::info::equal_fields;
use apiserver_model::object_schema::ObjectSchema;
use apiserver_model::user::{AUTHENTICATED, User};
use apiserver_model::validation;
use apiserver_request::request::Request;
use apiserver_storage::cache::Entry;
use apiserver_storage::conversion;
use parking_lot::Mutex;
use schema::cel::{Check, Decision, Variables};
use schema::{FieldValidation, Node, Schemas};
use serde_json::{Map, Value, json};

use super::DynamicContext;
use super::matching::{Gvr, MatchCriteria, RuleAttributes};
use crate::operation::Operation;

const NAMESPACES: GroupResource<'static> = GroupResource { group: "", resource: "namespaces" };

/// The results of CEL authorizer checks in one request, by their arguments.
type Decisions = Arc<Mutex<HashMap<String, Decision>>>;
const MAX_DECISIONS: usize = 256;

pub struct Subject<'a> {
    pub api: &'a dyn DynamicContext,
    pub request: &'a Request,
    pub operation: Operation,
    /// The version of the request, then the others.
    pub kinds: Vec<Arc<Kind>>,
    resources: Vec<Gvr>,
    /// The kind of the objects, where a subresource has its own.
    pub subresource_kind: Option<Resource>,
    pub namespace: String,
    pub name: String,
    pub dry_run: bool,
    pub options: Value,
    decisions: Decisions,
}

/// The new and the old object, in the version of the request.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    pub object: Option<Value>,
    pub old: Option<Value>,
}

impl<'a> Subject<'a> {
    pub fn new(
        api: &'a dyn DynamicContext,
        request: &'a Request,
        operation: Operation,
        kind: Arc<Kind>,
        named: &Value,
        dry_run: bool,
    ) -> Self {
        let others = api.catalog().versions(&kind).iter().filter(|other| !Arc::ptr_eq(other, &kind)).cloned().collect();
        let kinds: Vec<Arc<Kind>> = [vec![kind], others].concat();
        let gvr = |kind: &Arc<Kind>| Gvr {
            group: kind.row.group.to_string(),
            version: kind.row.version.to_string(),
            resource: kind.row.plural.to_string(),
        };
        let row = &kinds[0].row;
        let subresource_kind = row.subresource(&request.info.subresource).map(|sub| sub.kind(row));
        let subresource_kind = subresource_kind.filter(|(group, _, kind)| (group, kind) != (&row.group, &row.kind));
        let subresource_kind =
            subresource_kind.map(|(group, version, kind)| Resource { group, version, kind, ..(**row).clone() });
        let name = if request.info.name.is_empty() { meta::name(named) } else { &request.info.name };
        // A Namespace counts as its own namespace.
        let itself = kinds[0].is("", "namespaces");
        let namespace = if itself { name } else { &request.info.namespace };
        // Policies recognize a collection delete by its empty name. Each object's name is in `oldObject`.
        let name = if request.info.verb == "deletecollection" { "" } else { name };
        Self {
            api,
            request,
            operation,
            resources: kinds.iter().map(gvr).collect(),
            subresource_kind,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            dry_run,
            options: write_options(request, operation, dry_run),
            decisions: Decisions::default(),
            kinds,
        }
    }

    pub fn rule_attributes(&self) -> RuleAttributes<'_> {
        RuleAttributes {
            operation: self.operation.name(),
            resources: &self.resources,
            subresource: &self.request.info.subresource,
            namespace: &self.namespace,
            name: &self.name,
        }
    }

    /// Returns the index of the version in which the criteria match this write, if they do.
    pub fn matched_version(&self, criteria: &MatchCriteria, objects: &Objects) -> Result<Option<usize>, ApiError> {
        let Some(version) = criteria.matching_version(&self.rule_attributes()) else { return Ok(None) };
        let labelled = |object: &Value| criteria.objects.matches_by(|key| meta::label(object, key));
        // The options of a stream cannot have labels, so no object selector matches them.
        let selected =
            self.operation != Operation::Connect && [&objects.object, &objects.old].into_iter().flatten().any(labelled);
        if !criteria.objects.is_everything() && !selected {
            return Ok(None);
        }
        Ok(self.in_selected_namespace(criteria, objects)?.then_some(version))
    }

    fn in_selected_namespace(&self, criteria: &MatchCriteria, objects: &Objects) -> Result<bool, ApiError> {
        if criteria.namespaces.is_everything() || self.namespace.is_empty() {
            return Ok(true);
        }
        let itself = self.kinds[0].is("", "namespaces") && self.request.info.subresource.is_empty();
        if let Some(object) = objects.object.as_ref().filter(|_| itself) {
            return Ok(criteria.namespaces.matches_by(|key| meta::label(object, key)));
        }
        let namespace = self.namespace_entry().ok_or_else(|| ApiError::not_found(NAMESPACES, &self.namespace))?;
        Ok(criteria.namespaces.matches_by(|key| namespace.label(key)))
    }

    fn namespace_entry(&self) -> Option<Arc<Entry>> {
        self.api.cached("namespaces").get(&self.namespace)
    }

    /// Converts an object from the request's version to the version with this index.
    pub async fn in_version(&self, object: &Value, version: usize) -> Result<Value, ApiError> {
        if version == 0 || self.subresource_kind.is_some() {
            return Ok(object.clone());
        }
        conversion::between_versions(self.api, &self.kinds[0], &self.kinds[version], object.clone()).await
    }

    /// Like [`Self::in_version`], and returns null for a missing object.
    pub async fn in_version_or_null(&self, object: Option<&Value>, version: usize) -> Result<Value, ApiError> {
        match object {
            Some(object) => self.in_version(object, version).await,
            None => Ok(Value::Null),
        }
    }

    /// Decodes and defaults a mutated object, and converts it back to the request's version.
    ///
    /// As upstream, a null that a custom resource's schema forbids stays in it, so that validation rejects it.
    pub async fn decode_mutated(&self, object: &Value, version: usize) -> Result<Value, ApiError> {
        if let Some(row) = &self.subresource_kind {
            return Ok(ObjectSchema::builtin(row).decode_value(object, FieldValidation::Ignore)?.0);
        }
        let kind = &self.kinds[version];
        let mut object = kind.object_schema().decode_applied(object)?;
        kind.strategy.default(&mut object).map_err(|e| validation::decode_error(&kind.row, &e))?;
        kind.row.set_type(&mut object);
        if version == 0 {
            Ok(object)
        } else {
            conversion::between_versions(self.api, kind, &self.kinds[0], object).await
        }
    }

    /// Rejects fields that a policy has patched into a built-in kind but its schema lacks. Custom resources are pruned
    /// instead.
    pub fn check_patched(&self, object: &Value, version: usize) -> Result<(), ApiError> {
        let form = match &self.subresource_kind {
            Some(row) => ObjectSchema::builtin(row),
            None if self.kinds[version].custom.is_some() => return Ok(()),
            None => self.kinds[version].object_schema(),
        };
        form.decode_value(object, FieldValidation::Strict).map(drop).map_err(|error| ApiError::internal(error.cause()))
    }

    /// Returns the schema with which an apply configuration is merged into the object.
    pub fn merge_schema(&self, version: usize) -> Option<&Node> {
        match &self.subresource_kind {
            Some(row) => Schemas::builtin().kind(&row.group, &row.version, &row.kind),
            None => self.kinds[version].object_schema().ownership_schema(),
        }
    }

    pub fn forbidden(&self, why: &str) -> ApiError {
        ApiError::forbidden(self.kinds[0].row.group_resource(), &self.name, why)
    }

    /// The `request` of a review and of an expression, without its objects.
    pub fn review_request_fields(&self, version: usize, uid: &str) -> Map<String, Value> {
        let resource =
            |kind: &Kind| json!({"group": kind.row.group, "version": kind.row.version, "resource": kind.row.plural});
        let gvk = |kind: &Kind| {
            let row = self.subresource_kind.as_ref().unwrap_or(&kind.row);
            json!({"group": row.group, "version": row.version, "kind": row.kind})
        };
        let (shown, own) = (&self.kinds[version], &self.kinds[0]);
        let sub = self.request.info.subresource.as_str();
        let members = [
            ("uid", uid.into()),
            ("kind", gvk(shown)),
            ("resource", resource(shown)),
            ("subResource", sub.into()),
            ("requestKind", gvk(own)),
            ("requestResource", resource(own)),
            ("requestSubResource", sub.into()),
            ("name", self.name.as_str().into()),
            ("namespace", self.namespace.as_str().into()),
            ("operation", self.operation.name().into()),
            ("userInfo", user_info(&self.request.user)),
            ("dryRun", self.dry_run.into()),
            ("options", self.options.clone()),
        ];
        members.into_iter().filter(|(_, value)| value != "").map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns the variables of `matchConditions`. As upstream, `namespaceObject` is null there, and
    /// `request.resource` is not converted to the matched version.
    pub async fn variables(&self, objects: &Objects, version: usize) -> Result<Variables, ApiError> {
        let object = self.in_version_or_null(objects.object.as_ref(), version).await?;
        let old = self.in_version_or_null(objects.old.as_ref(), version).await?;
        let mut variables = Variables::default();
        variables.bind("object", &object);
        variables.bind("oldObject", &old);
        let mut request = Value::Object(self.review_request_fields(version, ""));
        request["resource"] = request["requestResource"].clone();
        variables.bind("request", &request);
        variables.bind("namespaceObject", &Value::Null);
        self.bind_authorizer(&mut variables);
        Ok(variables)
    }

    /// Turns the variables of `matchConditions` into those of a policy's other expressions.
    pub fn bind_matched_version(&self, variables: &mut Variables, version: usize) {
        if version != 0 {
            variables.bind("request", &Value::Object(self.review_request_fields(version, "")));
        }
        if let Some(namespace) = self.namespace_entry().filter(|_| !self.kinds[0].is("", "namespaces")) {
            variables.bind("namespaceObject", &namespace.value());
        }
    }

    fn bind_authorizer(&self, variables: &mut Variables) {
        let (decide, user) = (self.api.authorizer().decision_fn(), self.request.user.clone());
        let decisions = self.decisions.clone();
        let answer = move |check: &Check| {
            let key = format!("{check:?}");
            if let Some(known) = decisions.lock().get(&key) {
                return known.clone();
            }
            let account = check.service_account.as_ref().map(|(namespace, name)| {
                let mut account = User::service_account(namespace, name);
                // This user is synthesized, and has not authenticated.
                account.groups.retain(|group| group != AUTHENTICATED);
                account
            });
            let decision = decide(account.as_ref().unwrap_or(&user), &attributes(check));
            let error = authz::webhook_failure(&decision).map(str::to_owned);
            let answer = Decision { allowed: decision.allowed, reason: decision.reason, error };
            let mut decisions = decisions.lock();
            if decisions.len() < MAX_DECISIONS {
                decisions.insert(key, answer.clone());
            }
            answer
        };
        let row = &self.kinds[0].row;
        let written = Check {
            group: row.group.to_string(),
            resource: row.plural.to_string(),
            subresource: self.request.info.subresource.clone(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            ..Check::default()
        };
        variables.bind_authorizer(Arc::new(answer), written);
    }
}

/// Returns the options of a create or an update, as the query has them. Other operations get null.
fn write_options(request: &Request, operation: Operation, dry_run: bool) -> Value {
    let kind = match operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        Operation::Delete | Operation::Connect => return Value::Null,
    };
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if dry_run {
        options["dryRun"] = json!(["All"]);
    }
    for field in ["fieldManager", "fieldValidation"] {
        if let Some(value) = request.query.non_empty(field) {
            options[field] = value.into();
        }
    }
    options
}

fn attributes(check: &Check) -> Attributes {
    let label_selector = check.label_selector.as_str();
    if !check.path.is_empty() {
        return Attributes { verb: check.verb.clone(), path: check.path.clone(), ..Attributes::default() };
    }
    let Check { verb, group, resource, namespace, name, .. } = check;
    Attributes {
        fields: equal_fields(&check.field_selector),
        selectors: [check.field_selector.as_str(), label_selector]
            .map(|raw| if raw.is_empty() { Value::Null } else { json!({"rawSelector": raw}) }),
        subresource: check.subresource.clone(),
        ..Attributes::resource(verb, group, resource, namespace, name)
    }
}

fn user_info(user: &User) -> Value {
    let mut info = Map::new();
    for (field, value) in [("username", &user.name), ("uid", &user.uid)] {
        if !value.is_empty() {
            info.insert(field.to_owned(), value.as_str().into());
        }
    }
    if !user.groups.is_empty() {
        info.insert("groups".to_owned(), user.groups.clone().into());
    }
    if !user.extra.is_empty() {
        info.insert("extra".to_owned(), json!(user.extra));
    }
    Value::Object(info)
}
