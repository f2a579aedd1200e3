//! Computes the SELinux label of a volume from a pod's security contexts and the node's policy.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, SELinuxOptions};
use podsync::pod as spec;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("failed to construct SELinux label: invalid {0} {1:?}")]
    Invalid(&'static str, String),
    #[error("multiple SELinux labels found: {0}")]
    Multiple(String),
    #[error("conflicting SELinux labels of volume {0}: {1:?} and {2:?}")]
    Conflict(String, String, String),
}

/// Returns the last value of `key` in a file of `KEY = VALUE` lines, without quotes.
pub fn config_value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.rfind(|(name, _)| name.trim() == key).map(|(_, value)| value.trim().trim_matches('"'))
}

/// Returns the label that the containers which mount `volume` agree on. `default` is the policy's container file label.
///
/// The result is `None` if the pod opts out, or sets no level so that the runtime picks a random one.
pub fn volume_label(pod: &Pod, volume: &str, default: &str) -> Result<Option<String>, Error> {
    let policy = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.se_linux_change_policy.as_deref());
    if policy == Some("Recursive") { Ok(None) } else { common_container_label(pod, volume, default) }
}

/// Like [`volume_label`], whatever the pod's `seLinuxChangePolicy`.
pub fn common_container_label(pod: &Pod, volume: &str, default: &str) -> Result<Option<String>, Error> {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let mut labels = BTreeSet::new();
    for container in spec::init_and_regular_containers(pod) {
        let own = container.security_context.as_ref().and_then(|context| context.se_linux_options.as_ref());
        if container.volume_mounts.iter().flatten().any(|mount| mount.name == volume)
            && let Some(options) = own.or_else(|| context?.se_linux_options.as_ref())
        {
            labels.extend(file_label(options, default)?);
        }
    }
    if labels.len() > 1 { Err(Error::Multiple(Vec::from_iter(labels).join(","))) } else { Ok(labels.pop_first()) }
}

/// Only the user and the level apply to files. They are validated because they become part of a mount option.
fn file_label(options: &SELinuxOptions, default: &str) -> Result<Option<String>, Error> {
    let Some(level) = options.level.as_deref().filter(|level| !level.is_empty()) else { return Ok(None) };
    let [default_user, role, type_, ..] = Vec::from_iter(default.split(':'))[..] else {
        return Err(Error::Invalid("container file label in the node's policy", default.to_owned()));
    };
    let user = options.user.as_deref().filter(|user| !user.is_empty()).unwrap_or(default_user);
    for (name, value, punctuation) in [("user", user, "_-."), ("level", level, "_-.,:")] {
        if !value.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c)) {
            return Err(Error::Invalid(name, value.to_owned()));
        }
    }
    Ok(Some(format!("{user}:{role}:{type_}:{level}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The first container inherits the pod's options, and the last one does not mount the volume.
    fn label(pod_context: &Value, own: Value) -> Result<Option<String>, Error> {
        let containers = [("v", Value::Null), ("v", own), ("other", json!({"level": "s9"}))].map(
            |(name, options)| json!({"securityContext": {"seLinuxOptions": options}, "volumeMounts": [{"name": name}]}),
        );
        let pod = json!({"spec": {"securityContext": pod_context, "containers": containers}});
        volume_label(&serde_json::from_value(pod).expect("a pod"), "v", "u:r:file_t:s0")
    }

    #[test]
    fn containers_must_agree_on_a_valid_label() {
        let mut pod = json!({"seLinuxOptions": {"level": "s0:c1,c2", "type": "process_t"}});
        assert_eq!(label(&pod, Value::Null), Ok(Some("u:r:file_t:s0:c1,c2".into())));
        assert_eq!(label(&Value::Null, json!({"user": "me", "level": "s1"})), Ok(Some("me:r:file_t:s1".into())));
        assert_eq!(label(&Value::Null, json!({"user": "me"})), Ok(None));
        assert!(matches!(label(&pod, json!({"level": "s1"})), Err(Error::Multiple(_))));
        assert!(matches!(label(&pod, json!({"level": "s0\",ro"})), Err(Error::Invalid("level", _))));
        assert!(matches!(label(&pod, json!({"user": "a:b", "level": "s0"})), Err(Error::Invalid("user", _))));
        pod["seLinuxChangePolicy"] = "Recursive".into();
        assert_eq!(label(&pod, json!({"level": "s1"})), Ok(None));
    }

    #[test]
    fn settings_are_found_among_comments_and_similar_keys() {
        for (start, end) in [("", ""), ("", "\r\n#file=x\r\n"), ("file=old\n", "\nro_file = y\n=")] {
            for line in ["file=a:b", " file = \"a:b\" "] {
                assert_eq!(config_value(&format!("{start}{line}{end}"), "file"), Some("a:b"));
            }
        }
        assert_eq!(config_value("", "file"), None);
    }
}
