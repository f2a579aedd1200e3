//! Programs whose API requests are forbidden, and bindings that grant nothing.

use serde_json::Value;

use crate::cluster::log::Failure;
use crate::cluster::object::Object as _;
use crate::cluster::source::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, Kind, ROLE, ROLE_BINDING, SERVICE_ACCOUNT};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::evidence::missing;
use crate::evidence::program::Program;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::{text, typos};

fn role(binding: &Value) -> (Kind<'static>, &str, &str) {
    let name = binding.text("/roleRef/name");
    if binding.text("/roleRef/kind") == "Role" { (ROLE, binding.namespace(), name) } else { (CLUSTER_ROLE, "", name) }
}

/// The namespaces and names of the ServiceAccounts among a binding's subjects.
fn service_accounts(binding: &Value) -> impl Iterator<Item = (&str, &str)> {
    let subjects = binding.items("/subjects").filter(|subject| subject["kind"] == "ServiceAccount");
    subjects.map(|subject| (subject["namespace"].as_str().unwrap_or(binding.namespace()), subject.text("/name")))
}

pub fn check_binding(cx: &mut Investigation<'_>, binding: &Value) {
    // The default bindings name the ServiceAccounts of controllers that may never run.
    if binding.name().starts_with("system:") {
        return;
    }
    cx.cap_certainty(if cx.is_scan() { Certainty::Latent } else { Certainty::Certain }, |cx| {
        let (kind, namespace, name) = role(binding);
        missing::require(cx, Cause::MissingReference, kind, namespace, name);
    });
    cx.cap_certainty(Certainty::Latent, |cx| {
        for (namespace, name) in service_accounts(binding) {
            missing::require(cx, Cause::MissingReference, SERVICE_ACCOUNT, namespace, name);
        }
    });
}

pub fn check_program(cx: &mut Investigation<'_>, program: &Program<'_>) {
    let (namespace, account) = (program.pod.namespace(), program.pod.text("/spec/serviceAccountName"));
    let is_own = !matches!(account, "" | "default") && !program.pod.is_finished();
    if is_own && matches!(cx.get(SERVICE_ACCOUNT, namespace, account), Lookup::Missing) {
        missing::report(cx, Cause::MissingReference, SERVICE_ACCOUNT, namespace, account)
            .fact("The pod's token is no longer valid, and new pods are rejected".to_owned());
        return;
    }
    let user = format!("system:serviceaccount:{namespace}:{account}");
    let Some(error) = program.first_error(&[Failure::Forbidden]) else {
        if is_own && !cx.is_scan() {
            let is_bound = |binding: &Value| service_accounts(binding).any(|it| it == (namespace, account));
            let bindings = cx.select(ROLE_BINDING.within(namespace), &is_bound).unwrap_or_default();
            cx.cap_certainty(program.certainty(Certainty::Advice), |cx| cx.follow_all(&bindings));
        }
        return;
    };
    let uses_api = program.settings.iter().any(|setting| setting.value.to_lowercase().contains("kubernetes"));
    let (certainty, action) = match error.split_once(&user).and_then(|(_, rest)| rest.split_once(" cannot ")) {
        Some((_, rest)) => (Certainty::Certain, rest.split(" in API").next().unwrap_or(rest).replace(['\\', '"'], "")),
        None if uses_api => (Certainty::Latent, "make a request".to_owned()),
        None => return,
    };
    let (evidence, mut blamed, fix) = describe_bindings(cx, namespace, account, &action);
    blamed.push(Reference::named(ROLE_BINDING, namespace, ""));
    cx.suspect(certainty, Cause::Forbidden, &format!("RBAC does not allow ServiceAccount {account} to {action}"))
        .fact(format!("Logged: {error}"))
        .facts(evidence)
        .blame(blamed)
        .fix(fix.as_deref().unwrap_or(
            "Bind a Role with this permission to the ServiceAccount, or correct the pod's serviceAccountName.",
        ))
        .next(text::kubectl("auth can-i --list --as", &user, namespace));
}

/// Describes the bindings of a ServiceAccount, and those that were probably meant for it. Also returns a fix,
/// if one of those would allow `action`.
fn describe_bindings(
    cx: &mut Investigation<'_>,
    namespace: &str,
    account: &str,
    action: &str,
) -> (Vec<String>, Vec<Reference>, Option<String>) {
    let is_related = |binding: &Value| {
        service_accounts(binding).any(|(scope, name)| {
            name == account || (scope == namespace && (account == "default" || typos::is_near(account, name)))
        })
    };
    let lists = [ROLE_BINDING.within(namespace), CLUSTER_ROLE_BINDING.within("")].map(|it| cx.select(it, &is_related));
    let (mut evidence, mut objects, mut fix) = (Vec::new(), Vec::new(), None);
    for binding in lists.iter().flatten().flatten() {
        let (kind, scope, name) = role(binding);
        let effect = match cx.get(kind, scope, name) {
            role if !service_accounts(binding).any(|it| it == (namespace, account)) => {
                // Suggest editing the subject only if its ServiceAccount is missing. An existing one may need the role.
                if let Some((other, _)) = service_accounts(binding).find(|(_, name)| *name == account)
                    && role.found().is_some_and(|role| allows(&role, action))
                    && matches!(cx.get(SERVICE_ACCOUNT, other, account), Lookup::Missing)
                {
                    let subject = format!(
                        "In {} {}, change the namespace of subject {account}",
                        binding.text("/kind"),
                        binding.name()
                    );
                    fix = Some(format!("{subject} from {other} to {namespace}."));
                }
                format!(
                    " only to {}",
                    text::list(service_accounts(binding).map(|(scope, name)| format!("{name} in namespace {scope}")))
                )
            }
            Lookup::Found(role) => {
                let rules = role
                    .items("/rules")
                    .map(|it| format!("{} on {} in apiGroups {}", it["verbs"], it["resources"], it["apiGroups"]));
                format!(", which allows {}", text::list(rules))
            }
            Lookup::Missing => {
                format!(", which does not exist. {}", missing::hint(cx, kind, scope, name).unwrap_or_default())
            }
            Lookup::Unchecked => String::new(),
        };
        evidence.push(format!("{} {} grants {} {name}{effect}", binding.text("/kind"), binding.name(), kind.kind));
        objects.extend([Reference::to(binding), Reference::named(kind, scope, name)]);
    }
    if evidence.is_empty() && lists[0].is_some() {
        evidence.push(format!("No RoleBinding in namespace {namespace} names the ServiceAccount"));
    }
    (evidence, objects, fix)
}

/// `action` has the form `VERB resource PLURAL`.
fn allows(role: &Value, action: &str) -> bool {
    let (verb, resource) = action.split_once(" resource ").unwrap_or_default();
    let has = |rule: &Value, list: &str, wanted: &str| rule.items(list).any(|it| it == wanted || it == "*");
    role.items("/rules").any(|rule| has(rule, "/verbs", verb) && has(rule, "/resources", resource))
}
