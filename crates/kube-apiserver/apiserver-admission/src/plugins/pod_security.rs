//! PodSecurity: pods must meet the standard that their namespace's labels select. A workload whose pods would not meet
//! it gets a warning.

use api::{ApiError, meta};
use apiserver_model::blocking::run_blocking;
use apiserver_storage::cache::Entry;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use registry::pod_security::{self, Level, PREFIX, Policy, Standard};
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

/// The workload resources, each with the pointer to its pod template.
pub(super) const TEMPLATES: [(&str, &str, &str); 8] = [
    ("", "replicationcontrollers", "/spec/template"),
    ("", "podtemplates", "/template"),
    ("apps", "replicasets", "/spec/template"),
    ("apps", "deployments", "/spec/template"),
    ("apps", "statefulsets", "/spec/template"),
    ("apps", "daemonsets", "/spec/template"),
    ("batch", "jobs", "/spec/template"),
    ("batch", "cronjobs", "/spec/jobTemplate/spec/template"),
];

pub async fn validate(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    if a.operation == Operation::Delete {
        return Ok(());
    }
    if a.kind.is("", "namespaces") && a.subresource.is_empty() {
        return check_namespace(a, object);
    }
    if a.kind.is("", "pods") {
        // Other updates are not evaluated, so the plugin's metrics do not count them.
        return if changes_pod(a, object) { check_pod(a, object) } else { Ok(()) };
    }
    let template = TEMPLATES.iter().find(|(group, plural, _)| a.kind.is(group, plural) && a.subresource.is_empty());
    if let Some(template) = template.and_then(|(_, _, at)| object.pointer(at))
        && let Some(policy) = policy(a, object, template)
    {
        audit_and_warn(a, policy, &mut LazyPod::new(template))?;
    }
    Ok(())
}

/// Returns the policy of the object's namespace, or `None` if the pod is exempt.
fn policy(a: &Attributes<'_>, object: &Value, pod: &Value) -> Option<Policy> {
    let (settings, name) = (&a.flags.settings.pod_security, meta::namespace(object));
    if let Some(why) = settings.exemption_reason(name, &a.writer.user.name, pod["spec"]["runtimeClassName"].as_str()) {
        annotate_audit(a, "exempt", || why.to_owned());
        a.pod_security_metrics.exempted(metric_labels(a));
        return None;
    }
    let namespace = a.listers.cached("namespaces").get(name);
    Some(settings.defaults.with_namespace_labels(|key| namespace.as_deref().and_then(|n: &Entry| n.label(key))).0)
}

/// Adjusts the namespace's standard to this server's version. Messages and metrics show the unadjusted one.
fn effective_standard(a: &Attributes<'_>, standard: Standard) -> Standard {
    standard.for_server_version(a.listers.builtin().features.version())
}

fn metric_labels(a: &Attributes<'_>) -> [&'static str; 3] {
    [
        if a.old.is_none() { "create" } else { "update" },
        if a.kind.is("", "pods") { "pod" } else { "controller" },
        if a.subresource == "ephemeralcontainers" { "ephemeralcontainers" } else { "" },
    ]
}

fn annotate_audit(a: &Attributes<'_>, key: &str, value: impl FnOnce() -> String) {
    if let Some(request) = a.writer.request {
        request.audit(|audit_context| audit_context.annotate(format!("{PREFIX}{key}"), value()));
    }
}

fn check_pod(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    let Some(policy) = policy(a, pod, pod) else { return Ok(()) };
    annotate_audit(a, "enforce-policy", || policy.enforce.to_string());
    let lazy = &mut LazyPod::new(pod);
    let found = lazy.violations(effective_standard(a, policy.enforce))?;
    a.pod_security_metrics.evaluated(metric_labels(a), "enforce", policy.enforce, found.is_empty());
    if found.is_empty() {
        return audit_and_warn(a, policy, lazy);
    }
    audit_and_warn(a, Policy { audit: policy.audit, ..Policy::default() }, lazy)?;
    Err(a.forbidden(meta::name(pod), &format!("violates PodSecurity \"{}\": {found}", policy.enforce)))
}

/// Reports violations of the audit and warn modes.
fn audit_and_warn(a: &Attributes<'_>, policy: Policy, pod: &mut LazyPod<'_>) -> Result<(), ApiError> {
    let mut words = |mode: &'static str, standard: Standard| {
        let found = pod.violations(effective_standard(a, standard))?;
        if found.is_empty() {
            return Ok(None);
        }
        a.pod_security_metrics.evaluated(metric_labels(a), mode, standard, false);
        Ok::<_, ApiError>(Some(format!("would violate PodSecurity \"{standard}\": {found}")))
    };
    words("audit", policy.audit)?.into_iter().for_each(|words| annotate_audit(a, "audit-violations", || words));
    words("warn", policy.warn)?.into_iter().for_each(|words| a.writer.warn(words));
    Ok(())
}

/// A pod or pod template, decoded at most once for the enforce, audit and warn modes.
struct LazyPod<'a> {
    tree: &'a Value,
    typed: Option<(Option<ObjectMeta>, PodSpec)>,
}

impl<'a> LazyPod<'a> {
    fn new(tree: &'a Value) -> Self {
        Self { tree, typed: None }
    }

    /// Describes the violations of a standard. The text is empty if there are none.
    fn violations(&mut self, standard: Standard) -> Result<String, ApiError> {
        if standard.level == Level::Privileged || !self.tree["spec"].is_object() {
            return Ok(String::new());
        }
        let (metadata, spec) = match &mut self.typed {
            Some(typed) => typed,
            empty => empty.insert((
                registry::metadata_without_managed_fields(&self.tree["metadata"]).map_err(ApiError::internal)?,
                codec::from_value(&self.tree["spec"]).map_err(ApiError::internal)?,
            )),
        };
        Ok(pod_security::details(&pod_security::check(standard, metadata.get_or_insert_default(), spec)))
    }
}

/// Returns whether the write affects the checks. An update can do so only by changing images or adding ephemeral
/// containers.
fn changes_pod(a: &Attributes<'_>, pod: &Value) -> bool {
    let images = |pod: &Value| {
        let lists = ["initContainers", "containers", "ephemeralContainers"];
        let all = lists.iter().flat_map(|list| pod["spec"][list].as_array().into_iter().flatten());
        all.map(|c| (c["name"].clone(), c["image"].clone())).collect::<Vec<_>>()
    };
    match a.subresource {
        "" | "ephemeralcontainers" | "resize" => a.old.is_none_or(|old| images(old) != images(pod)),
        _ => false,
    }
}

/// Validates a namespace's labels. Existing pods are not evicted, but the client is warned if they violate a stricter
/// level.
fn check_namespace(a: &Attributes<'_>, namespace: &Value) -> Result<(), ApiError> {
    let settings = &a.flags.settings.pod_security;
    let read = |namespace: &Value| settings.defaults.with_namespace_labels(|key| meta::label(namespace, key));
    let ((policy, errors), before, name) = (read(namespace), a.old.map(read), meta::name(namespace));
    if !errors.is_empty() && before.as_ref().is_none_or(|(_, before)| *before != errors) {
        return Err(ApiError::invalid("", "Namespace", name, &errors));
    }
    let enforce = policy.enforce;
    let is_stricter = before.is_some_and(|(Policy { enforce: before, .. }, _)| {
        enforce.level != Level::Privileged && (enforce.level > before.level || enforce.version != before.version)
    });
    let is_exempt = settings.exemption_reason(name, "", None).is_some();
    if is_exempt && (is_stricter || a.old.is_none()) && policy != settings.defaults {
        warn_of_exemption(a, namespace, policy);
    } else if !is_exempt && is_stricter {
        warn_of_pods(a, name, enforce);
    }
    Ok(())
}

fn warn_of_exemption(a: &Attributes<'_>, namespace: &Value, policy: Policy) {
    let has = |label: &str| meta::label(namespace, &format!("{PREFIX}{label}")).is_some();
    let asked: Vec<String> = [("enforce", policy.enforce), ("audit", policy.audit), ("warn", policy.warn)]
        .into_iter()
        .filter(|(mode, standard)| {
            standard.level != Level::Privileged && (has(mode) || has(&format!("{mode}-version")))
        })
        .map(|(mode, standard)| format!("{mode}={standard}"))
        .collect();
    if !asked.is_empty() {
        let (name, asked) = (meta::name(namespace), asked.join(", "));
        a.writer
            .warn(format!("namespace {name:?} is exempt from Pod Security, and the policy ({asked}) will be ignored"));
    }
}

/// Warns about the existing pods that violate `enforce`, decoding one at a time.
fn warn_of_pods(a: &Attributes<'_>, namespace: &str, enforce: Standard) {
    let settings = &a.flags.settings.pod_security;
    let counts = |pod: &Pod| {
        let class = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.as_deref());
        settings.exemption_reason(namespace, "", class).is_none()
    };
    let entries = a.listers.cached("pods").in_namespace(namespace);
    let unchecked =
        |error| a.writer.warn(format!("an existing pod in namespace {namespace:?} was not checked: {error}"));
    let pods = entries.iter().filter_map(|entry| entry.typed::<Pod>().map_err(unchecked).ok()).filter(counts);
    let server = a.listers.builtin().features.version();
    let warnings = run_blocking(|| pod_security::warnings(server, namespace, enforce, pods));
    warnings.into_iter().for_each(|warning| a.writer.warn(warning));
}
