//! FlowSchema: assigns requests to flows and to a priority level.

use k8s_openapi::api::flowcontrol::v1::{
    FlowSchema, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule, ServiceAccountSubject, Subject,
};

use crate::defaults::fill_number;
use crate::strategy::{Context, Strategy};
use crate::validation::admission::rules::require_wildcard_alone;
use crate::validation::{
    Error, ErrorList, Path, condition, items, maybe_name, names, required, shown, spec, status, supported, text,
};

const MAX_PRECEDENCE: i32 = 10_000;
const DISTINGUISHER_METHODS: &[&str] = &["ByNamespace", "ByUser"];
const SUBJECTS: &[&str] = &["Group", "ServiceAccount", "User"];
const VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub struct Rules;

impl Strategy for Rules {
    type Object = FlowSchema;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut FlowSchema) {
        fill_number(&mut object.spec.matching_precedence, 1000);
    }

    fn prepare_create(&self, object: &mut FlowSchema, _ctx: &Context) {
        object.status = None;
    }

    fn prepare_update(&self, new: &mut FlowSchema, old: &FlowSchema, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
    }

    fn validate_create(&self, object: &FlowSchema, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let of = &object.spec;
        let precedence = of.matching_precedence.unwrap_or_default();
        let at = spec().child("matchingPrecedence");
        if precedence <= 0 {
            errs.push(Error::invalid(&at, precedence, "must be a positive value"));
        }
        if precedence > MAX_PRECEDENCE {
            let why = format!("must not be greater than {MAX_PRECEDENCE}");
            errs.push(Error::invalid(&at, precedence, &why));
        }
        if precedence == 1 && text(&object.metadata.name) != "exempt" {
            let why = "only the schema named 'exempt' may have matchingPrecedence 1";
            errs.push(Error::invalid(&at, precedence, why));
        }
        let method = of.distinguisher_method.as_ref();
        if let Some(method) = method.filter(|method| !DISTINGUISHER_METHODS.contains(&method.type_.as_str())) {
            errs.push(shown::not_supported(&spec().child("distinguisherMethod.type"), method, DISTINGUISHER_METHODS));
        }
        let level = &of.priority_level_configuration.name;
        let at = spec().child("priorityLevelConfiguration.name");
        if level.is_empty() {
            errs.push(Error::required(&at, "must reference a priority level"));
        }
        maybe_name(level, names::dns_subdomain, &at, &mut errs);
        items(&of.rules, &spec().child("rules")).for_each(|(path, rules)| validate_rules(rules, &path, &mut errs));
        errs
    }

    fn validate_update(&self, new: &FlowSchema, _old: &FlowSchema, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        let conditions = new.status.iter().flat_map(|of| of.conditions.iter().flatten());
        let types: Vec<_> = conditions.map(|of| of.type_.as_str()).collect();
        condition::validate_condition_types(&types, &status().child("conditions"), &mut errs);
        errs
    }
}

fn validate_rules(rules: &PolicyRulesWithSubjects, path: &Path, errs: &mut ErrorList) {
    if rules.subjects.is_empty() {
        errs.push(Error::required(&path.child("subjects"), "subjects must contain at least one value"));
    }
    for (at, subject) in rules.subjects.iter().enumerate() {
        validate_subject(subject, &path.child("subjects").index(at), errs);
    }
    let (resources, paths) = (rules.resource_rules.iter().flatten(), rules.non_resource_rules.iter().flatten());
    if resources.count() + paths.count() == 0 {
        errs.push(Error::required(path, "at least one of resourceRules and nonResourceRules has to be non-empty"));
    }
    items(&rules.resource_rules, &path.child("resourceRules"))
        .for_each(|(path, rule)| validate_resource_rule(rule, &path, errs));
    items(&rules.non_resource_rules, &path.child("nonResourceRules"))
        .for_each(|(path, rule)| validate_non_resource_rule(rule, &path, errs));
}

/// Validates a subject. Exactly the field that its kind names must be set.
fn validate_subject(subject: &Subject, path: &Path, errs: &mut ErrorList) {
    if !SUBJECTS.contains(&subject.kind.as_str()) {
        return supported(&subject.kind, SUBJECTS, &path.child("kind"), errs);
    }
    let user = subject.user.as_ref().map(|user| user.name.as_str());
    let group = subject.group.as_ref().map(|group| group.name.as_str());
    let account = subject.service_account.as_ref().map(|account| account.name.as_str());
    for (kind, field, name) in
        [("User", "user", user), ("Group", "group", group), ("ServiceAccount", "serviceAccount", account)]
    {
        let at = path.child(field);
        match name {
            None if subject.kind == kind => {
                errs.push(Error::required(&at, &format!("{field} is required when subject kind is '{kind}'")));
            }
            Some(name) if subject.kind == kind => required(name, &at.child("name"), errs),
            Some(_) => {
                let why = format!("{field} is forbidden when subject kind is not '{kind}'");
                errs.push(Error::forbidden(&at, &why));
            }
            None => {}
        }
    }
    if let Some(account) = subject.service_account.as_ref().filter(|_| subject.kind == "ServiceAccount") {
        validate_service_account(account, &path.child("serviceAccount"), errs);
    }
}

fn validate_service_account(account: &ServiceAccountSubject, path: &Path, errs: &mut ErrorList) {
    if account.name != "*" {
        maybe_name(&account.name, names::dns_subdomain, &path.child("name"), errs);
    }
    if account.namespace.is_empty() {
        errs.push(Error::required(&path.child("namespace"), "must specify namespace for service account"));
    }
    maybe_name(&account.namespace, names::dns_label, &path.child("namespace"), errs);
}

fn validate_verbs(verbs: &[String], path: &Path, errs: &mut ErrorList) {
    let at = path.child("verbs");
    if verbs.is_empty() {
        return errs.push(Error::required(&at, "verbs must contain at least one value"));
    }
    require_wildcard_alone(verbs, "verbs", &at, errs);
    if verbs.iter().any(|verb| verb != "*" && !VERBS.contains(&verb.as_str())) {
        errs.push(Error::not_supported(&at, verbs.to_vec(), VERBS));
    }
}

fn validate_resource_rule(rule: &ResourcePolicyRule, path: &Path, errs: &mut ErrorList) {
    validate_verbs(&rule.verbs, path, errs);
    let lists = [
        (&rule.api_groups, "apiGroups", "api groups", "resource rules must supply at least one api group"),
        (&rule.resources, "resources", "resources", "resource rules must supply at least one resource"),
    ];
    for (list, field, what, none) in lists {
        if list.is_empty() {
            errs.push(Error::required(&path.child(field), none));
        }
        require_wildcard_alone(list, what, &path.child(field), errs);
    }
    let namespaces = rule.namespaces.as_deref().unwrap_or_default();
    if namespaces.is_empty() && rule.cluster_scope != Some(true) {
        let why = "resource rules that are not cluster scoped must supply at least one namespace";
        errs.push(Error::required(&path.child("namespaces"), why));
    }
    require_wildcard_alone(namespaces, "namespaces", &path.child("namespaces"), errs);
    for (path, name) in items(&rule.namespaces, &path.child("namespaces")).filter(|(_, name)| *name != "*") {
        for why in names::dns_label(name) {
            let why = format!("each member of this list must be '*' or a DNS-1123 label; {why}");
            errs.push(Error::invalid(&path, name.as_str(), &why));
        }
    }
}

fn validate_non_resource_rule(rule: &NonResourcePolicyRule, path: &Path, errs: &mut ErrorList) {
    validate_verbs(&rule.verbs, path, errs);
    let at = path.child("nonResourceURLs");
    if rule.non_resource_urls.is_empty() {
        errs.push(Error::required(&at, "nonResourceURLs must contain at least one value"));
    }
    require_wildcard_alone(&rule.non_resource_urls, "non-resource URLs", &at, errs);
    for (n, url) in rule.non_resource_urls.iter().enumerate().filter(|(_, url)| *url != "*") {
        let why = match url.as_str() {
            "" => "must not be empty",
            url if !url.starts_with('/') => "must start with slash",
            url if url.contains(' ') => "must not contain white-space",
            url if url.contains("//") => "must not contain double slash",
            url if url.strip_suffix("/*").unwrap_or(url).contains('*') => "wildcard can only do suffix matching",
            _ => continue,
        };
        errs.push(Error::invalid(&at.index(n), url.as_str(), why));
    }
}
