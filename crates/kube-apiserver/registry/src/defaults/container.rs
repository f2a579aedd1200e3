//! The defaults of containers and their ports, probes, hooks and environment variables.

use k8s_openapi::api::core::v1::{
    Container, ContainerPort, EnvVar, EphemeralContainer, HTTPGetAction, Lifecycle, Probe, ResourceRequirements,
};

use super::{fill, fill_number, fill_text};

pub fn default_container(c: &mut Container) {
    default_pull_policy(c.image.as_deref().unwrap_or_default(), &mut c.image_pull_policy);
    fill_text(&mut c.termination_message_path, "/dev/termination-log");
    fill_text(&mut c.termination_message_policy, "File");
    default_resources(c.resources.get_or_insert_default());
    c.ports.iter_mut().flatten().for_each(default_port);
    c.env.iter_mut().flatten().for_each(default_env);
    for p in [&mut c.liveness_probe, &mut c.readiness_probe, &mut c.startup_probe].into_iter().flatten() {
        default_probe(p);
    }
    if let Some(hooks) = &mut c.lifecycle {
        default_lifecycle(hooks);
    }
}

/// Ephemeral containers get the same defaults as containers. Their type only lacks the forbidden fields.
pub fn default_ephemeral_container(c: &mut EphemeralContainer) {
    default_pull_policy(c.image.as_deref().unwrap_or_default(), &mut c.image_pull_policy);
    fill_text(&mut c.termination_message_path, "/dev/termination-log");
    fill_text(&mut c.termination_message_policy, "File");
    fill(&mut c.resources, ResourceRequirements::default());
    c.env.iter_mut().flatten().for_each(default_env);
}

pub(super) fn default_resources(of: &mut ResourceRequirements) {
    super::round_up_to_milli([&mut of.limits, &mut of.requests]);
}

fn default_pull_policy(image: &str, policy: &mut Option<String>) {
    fill_text(policy, pull_policy_of(image));
}

/// Returns `Always` for an image with the tag `latest`, or without tag and digest, and otherwise `IfNotPresent`.
pub(crate) fn pull_policy_of(image: &str) -> &'static str {
    let (named, digest) = image.split_once('@').unwrap_or((image, ""));
    let (name, tag) = match named.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, tag),
        _ => (named, if digest.is_empty() { "latest" } else { "" }),
    };
    let is_id = image.len() == 64 && image.bytes().all(|b| b.is_ascii_hexdigit());
    let is_name = !is_id && is_repository(name);
    let is_digest = digest.is_empty() || digest.split_once(':').is_some_and(|(_, hex)| hex.len() >= 64);
    if is_name && is_digest && tag == "latest" { "Always" } else { "IfNotPresent" }
}

/// Checks a name against the grammar of the OCI distribution specification, after an optional host.
fn is_repository(name: &str) -> bool {
    let is_host = |first: &str| {
        let (host, port) = first.rsplit_once(':').filter(|_| !first.ends_with(']')).unwrap_or((first, "0"));
        port.parse::<u32>().is_ok() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b".-[:]".contains(&b))
    };
    let is_letter = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |separator: &str| matches!(separator, "." | "_" | "__") || separator.bytes().all(|b| b == b'-');
    let is_part = |part: &str| {
        part.starts_with(is_letter) && part.ends_with(is_letter) && part.split(is_letter).all(is_separator)
    };
    let path = name.split_once('/').filter(|(first, _)| is_host(first)).map_or(name, |(_, path)| path);
    // A path has at most 255 bytes, including the default namespace if it has none.
    path.len() + if name.contains('/') { 0 } else { "library/".len() } <= 255 && path.split('/').all(is_part)
}

fn default_port(p: &mut ContainerPort) {
    fill_text(&mut p.protocol, "TCP");
}

fn default_env(e: &mut EnvVar) {
    let Some(source) = &mut e.value_from else { return };
    if let Some(field) = &mut source.field_ref {
        fill_text(&mut field.api_version, "v1");
    }
    if let Some(resource) = &mut source.resource_field_ref {
        fill(&mut resource.divisor, super::zero());
    }
    if let Some(file) = &mut source.file_key_ref {
        fill(&mut file.optional, false);
    }
}

pub(crate) fn default_probe(p: &mut Probe) {
    fill_number(&mut p.timeout_seconds, 1);
    fill_number(&mut p.period_seconds, 10);
    fill_number(&mut p.success_threshold, 1);
    fill_number(&mut p.failure_threshold, 3);
    if let Some(get) = &mut p.http_get {
        default_http_get(get);
    }
    if let Some(grpc) = &mut p.grpc {
        fill(&mut grpc.service, String::new());
    }
}

fn default_http_get(get: &mut HTTPGetAction) {
    fill_text(&mut get.path, "/");
    fill_text(&mut get.scheme, "HTTP");
}

fn default_lifecycle(hooks: &mut Lifecycle) {
    for hook in [&mut hooks.post_start, &mut hooks.pre_stop].into_iter().flatten() {
        if let Some(get) = &mut hook.http_get {
            default_http_get(get);
        }
    }
}

/// A container's requests default to its limits, resource by resource. Applies to pods, not to templates.
pub(crate) fn requests_from_limits(resources: &mut Option<ResourceRequirements>) {
    if let Some(resources) = resources {
        super::fill_list(&mut resources.requests, resources.limits.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_policy_follows_the_tag() {
        let check = |image: &str, expected: &str| assert_eq!(pull_policy_of(image), expected, "{image}");
        check("nginx", "Always");
        check("nginx:latest", "Always");
        check("nginx:1.27", "IfNotPresent");
        check("localhost:5000/nginx", "Always");
        check("localhost:5000/nginx:v1", "IfNotPresent");
        check("nginx@sha256:0000", "IfNotPresent");
        check("nginx:latest@sha256:0000", "IfNotPresent");
        check(&format!("nginx:latest@sha256:{:064}", 0), "Always");
    }
}
