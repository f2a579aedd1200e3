//! A container's environment: `env` and `envFrom`.

use k8s_openapi::api::core::v1::{
    EnvFromSource, EnvVar, EnvVarSource, FileKeySelector, ObjectFieldSelector, ResourceFieldSelector,
};

use super::pod_spec::Pod;
use super::{
    Error, ErrorList, Path, check_name, items, maybe_name, names, push_invalid, required, required_name, resources,
    text,
};

const ENV_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
const ENV_RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

/// The files of a downward volume carry the pod's own metadata only.
pub(crate) const VOLUME_FIELDS: [&str; 5] =
    ["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];

pub fn env(vars: &Option<Vec<EnvVar>>, pod: &Pod<'_>, path: &Path, errs: &mut ErrorList) {
    for (path, var) in items(vars, path) {
        required_name(&var.name, names::env_name, &path.child("name"), errs);
        if let Some(source) = &var.value_from {
            value_from(source, text(&var.value), &path.child("valueFrom"), errs);
            source.file_key_ref.iter().for_each(|file| file_ref(file, pod, &path.child("valueFrom.fileKeyRef"), errs));
        }
    }
}

fn value_from(source: &EnvVarSource, value: &str, path: &Path, errs: &mut ErrorList) {
    let mut sources = 0;
    if let Some(field) = &source.field_ref {
        sources += 1;
        field_ref(field, &ENV_FIELDS, &path.child("fieldRef"), errs);
    }
    if let Some(resource) = &source.resource_field_ref {
        sources += 1;
        resource_field_ref(resource, false, &path.child("resourceFieldRef"), errs);
    }
    if let Some(key) = &source.config_map_key_ref {
        sources += 1;
        key_ref(&key.name, &key.key, &path.child("configMapKeyRef"), errs);
    }
    if let Some(key) = &source.secret_key_ref {
        sources += 1;
        key_ref(&key.name, &key.key, &path.child("secretKeyRef"), errs);
    }
    sources += usize::from(source.file_key_ref.is_some());
    if sources == 0 {
        let detail =
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`";
        errs.push(Error::invalid(path, "", detail));
    } else if !value.is_empty() {
        errs.push(Error::invalid(path, "", "may not be specified when `value` is not empty"));
    } else if sources > 1 {
        errs.push(Error::invalid(path, "", "may not have more than one field specified at a time"));
    }
}

/// Splits a path such as `metadata.labels['x']` into its field and its key.
fn split_subscript(field_path: &str) -> Option<(&str, &str)> {
    let (field, rest) = field_path.split_once("['")?;
    Some((field, rest.strip_suffix("']")?))
}

pub(crate) fn field_ref(field: &ObjectFieldSelector, allowed: &[&str], path: &Path, errs: &mut ErrorList) {
    let at = path.child("fieldPath");
    if text(&field.api_version).is_empty() {
        errs.push(Error::required(&path.child("apiVersion"), ""));
        return;
    }
    if field.field_path.is_empty() {
        errs.push(Error::required(&at, ""));
        return;
    }
    if let Some(version) = field.api_version.as_deref().filter(|version| *version != "v1") {
        let detail = format!("error converting fieldPath: unsupported pod version: {version}");
        errs.push(Error::invalid(&at, field.field_path.as_str(), &detail));
    } else if let Some((map, key)) = split_subscript(&field.field_path) {
        match map {
            "metadata.annotations" => push_invalid(names::qualified_name(&key.to_lowercase()), key, path, errs),
            "metadata.labels" => check_name(key, names::qualified_name, path, errs),
            _ => {
                let given = field.field_path.as_str();
                let detail = format!("error converting fieldPath: field label does not support subscript: {given}");
                errs.push(Error::invalid(&at, given, &detail));
            }
        }
    } else if !KNOWN_FIELDS.contains(&field.field_path.as_str()) {
        let detail = format!("error converting fieldPath: field label not supported: {}", field.field_path);
        errs.push(Error::invalid(&at, field.field_path.as_str(), &detail));
    } else if !allowed.contains(&if field.field_path == "spec.host" { "spec.nodeName" } else { &field.field_path }) {
        errs.push(Error::not_supported(&at, field.field_path.as_str(), allowed));
    }
}

/// All pod fields that upstream knows as field labels, whether or not they may be selected here.
const KNOWN_FIELDS: [&str; 15] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.host",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.schedulerName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.phase",
    "status.podIP",
    "status.podIPs",
];

pub(crate) fn resource_field_ref(field: &ResourceFieldSelector, volume: bool, path: &Path, errs: &mut ErrorList) {
    if volume && text(&field.container_name).is_empty() {
        errs.push(Error::required(&path.child("containerName"), ""));
    } else if field.resource.is_empty() {
        errs.push(Error::required(&path.child("resource"), ""));
    } else if !ENV_RESOURCES.contains(&field.resource.as_str())
        && !field.resource.starts_with("limits.hugepages-")
        && !field.resource.starts_with("requests.hugepages-")
    {
        errs.push(Error::not_supported(&path.child("resource"), field.resource.as_str(), &ENV_RESOURCES));
    } else if let Some(divisor) = &field.divisor
        && !is_valid_divisor(&field.resource, &divisor.0)
    {
        const BYTE_DIVISORS: &str = "1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei";
        let (values, what) = match field.resource.split_once('.').map_or("", |(_, name)| name) {
            "cpu" => ("1m and 1", "cpu"),
            "memory" => (BYTE_DIVISORS, "memory"),
            "ephemeral-storage" => (BYTE_DIVISORS, "local ephemeral storage"),
            _ => (BYTE_DIVISORS, "hugepages"),
        };
        let detail = format!("only divisor's values {values} are supported with the {what} resource");
        errs.push(Error::invalid(&path.child("divisor"), field.resource.as_str(), &detail));
    }
}

fn is_valid_divisor(resource: &str, divisor: &str) -> bool {
    let Some(value) = resources::value(divisor) else { return false };
    if value.is_zero() {
        return true;
    }
    let allowed: &[&str] = match resource.ends_with(".cpu") {
        true => &["1m", "1"],
        false => &["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"],
    };
    allowed.contains(&value.to_string().as_str())
}

fn key_ref(name: &str, key: &str, path: &Path, errs: &mut ErrorList) {
    check_name(name, names::dns_subdomain, &path.child("name"), errs);
    required_name(key, names::config_map_key, &path.child("key"), errs);
}

pub fn env_from(sources: &Option<Vec<EnvFromSource>>, list: &Path, errs: &mut ErrorList) {
    for (path, source) in items(sources, list) {
        let prefix = text(&source.prefix);
        maybe_name(prefix, names::env_name, &path.child("prefix"), errs);
        if let Some(config_map) = &source.config_map_ref {
            required_name(&config_map.name, source_name_errors, &path.child("configMapRef").child("name"), errs);
        }
        if let Some(secret) = &source.secret_ref {
            required_name(&secret.name, source_name_errors, &path.child("secretRef").child("name"), errs);
        }
        match (&source.config_map_ref, &source.secret_ref) {
            (None, None) => {
                errs.push(Error::invalid(list, "", "must specify one of: `configMapRef` or `secretRef`"));
            }
            (Some(_), Some(_)) => {
                errs.push(Error::invalid(list, "", "may not have more than one field specified at a time"));
            }
            _ => {}
        }
    }
}

/// Validates the name of a ConfigMap or Secret as a name prefix, as upstream does.
fn source_name_errors(name: &str) -> Vec<String> {
    api::names::NameRule::Subdomain.check(name, true)
}

fn file_ref(file: &FileKeySelector, pod: &Pod<'_>, path: &Path, errs: &mut ErrorList) {
    let (volume, at) = (file.volume_name.as_str(), path.child("volumeName"));
    required_name(&file.key, names::env_name, &path.child("key"), errs);
    required_name(volume, names::dns_label, &at, errs);
    required(&file.path, &path.child("path"), errs);
    super::volume_mount::no_backsteps(&file.path, &path.child("path"), errs);
    if !pod.volumes.contains(volume) {
        errs.push(Error::not_found(&at, volume));
    } else if !pod.empty_dirs.contains(volume) {
        errs.push(Error::invalid(&at, volume, "referenced volume must be of type emptyDir"));
    }
}
