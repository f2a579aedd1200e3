//! Reads Velero's backup hooks from a pod's annotations.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The prefixes of the annotations of each hook, in order of precedence.
pub const PRE: &[&str] = &["pre.hook.backup.velero.io", "hook.backup.velero.io"];
pub const POST: &[&str] = &["post.hook.backup.velero.io"];

#[derive(Debug, PartialEq)]
pub struct Hook {
    pub container: String,
    pub command: Vec<String>,
    pub timeout: Duration,
    pub may_fail: bool,
}

/// Returns the hook with one of these prefixes.
///
/// One that mentions `fsfreeze` is ignored. It would freeze the host's file system, and the pause has the same effect.
pub fn hook(pod: &Pod, prefixes: &[&str]) -> Option<Hook> {
    let annotations = pod.metadata.annotations.as_ref()?;
    let field = |prefix: &str, name: &str| annotations.get(&format!("{prefix}/{name}")).filter(|it| !it.is_empty());
    let (prefix, text) = prefixes.iter().find_map(|prefix| Some((prefix, field(prefix, "command")?)))?;
    let first_container = || Some(&pod.spec.as_ref()?.containers.first()?.name);
    let timeout = field(prefix, "timeout").and_then(|text| gosyntax::duration::parse(text).ok());
    (!text.contains("fsfreeze")).then_some(Hook {
        container: field(prefix, "container").or_else(first_container)?.clone(),
        command: serde_json::from_str(text).unwrap_or_else(|_| vec![text.clone()]),
        timeout: timeout.filter(|time| !time.is_zero()).unwrap_or(DEFAULT_TIMEOUT).max(Duration::from_secs(1)),
        may_fail: field(prefix, "on-error").is_some_and(|mode| mode == "Continue"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pre(annotations: &Value) -> Option<Hook> {
        let pod = json!({"metadata": {"annotations": annotations}, "spec": {"containers": [{"name": "db"}]}});
        hook(&serde_json::from_value(pod).expect("a pod"), PRE)
    }

    #[test]
    fn a_hook_has_veleros_defaults() {
        let plain =
            Hook { container: "db".into(), command: vec!["/a b".into()], timeout: DEFAULT_TIMEOUT, may_fail: false };
        assert_eq!(pre(&json!({"hook.backup.velero.io/command": "/a b"})), Some(plain));
        let full = json!({"hook.backup.velero.io/command": "old", "pre.hook.backup.velero.io/command": r#"["a", "b"]"#,
            "pre.hook.backup.velero.io/container": "side", "pre.hook.backup.velero.io/timeout": "2m",
            "pre.hook.backup.velero.io/on-error": "Continue"});
        let (command, timeout) = (vec!["a".into(), "b".into()], Duration::from_secs(120));
        assert_eq!(pre(&full), Some(Hook { container: "side".into(), command, timeout, may_fail: true }));
        assert_eq!(pre(&json!({"post.hook.backup.velero.io/command": "a"})), None);
        assert_eq!(pre(&json!({"pre.hook.backup.velero.io/command": r#"["/sbin/fsfreeze", "-f", "/data"]"#})), None);
    }
}
