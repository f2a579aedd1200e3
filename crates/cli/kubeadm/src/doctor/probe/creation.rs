//! Distinguishes a policy that rejects the probe pods from an API server that cannot create pods. No IO.

use host_setup::rest::each;
use serde_json::Value;

use super::pod::NAME_PREFIX;
use crate::doctor::finding::{Finding, abbreviate_names};

/// Why the API server did not create a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Authorization or admission has decided against it.
    Refused(String),
    NoNamespace,
    /// It did not answer in time, which is usually because of a webhook.
    TimedOut,
    Failed(String),
}

impl Rejection {
    /// Classifies an error of `Api::post`. The result does not name the pod, so that it is the same for all nodes.
    pub fn of(error: &str) -> Self {
        let Some((_, message)) = error.strip_prefix("POST ").and_then(|rest| rest.split_once(": ")) else {
            return if error.ends_with(" not found") { Self::NoNamespace } else { Self::Failed(error.to_owned()) };
        };
        let mut parts = message.split(NAME_PREFIX);
        let first = parts.next().unwrap_or_default().to_owned();
        let rest = parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_alphanumeric()));
        let message = rest.fold(first, |text, part| format!("{text}{NAME_PREFIX}{part}"));
        let message = Vec::from_iter(message.split_whitespace()).join(" ");
        // A webhook may deny a request with any status code.
        let is_denied = message.contains("denied the request") || message.contains("denied request");
        match message.split(' ').next().and_then(|code| code.parse::<u16>().ok()) {
            Some(400 | 403 | 422) => Self::Refused(message),
            _ if is_denied => Self::Refused(message),
            Some(504) if !message.contains("failed calling webhook") => Self::TimedOut,
            None if message.starts_with("no answer") => Self::TimedOut,
            _ => Self::Failed(message),
        }
    }

    /// `webhooks` returns the webhook configurations, and is called only to explain a timeout.
    pub fn finding(&self, namespace: &str, seconds: u64, webhooks: impl FnOnce() -> Vec<Value>) -> Finding {
        match self {
            Self::Refused(message) => Finding::skip(format!("the probe pods were refused: {message}")),
            Self::NoNamespace => {
                Finding::fail(format!("namespace {namespace} does not exist")).with_fix("pass another --namespace")
            }
            Self::Failed(message) => Finding::fail(format!("the API server cannot create pods: {message}")),
            Self::TimedOut => {
                let configurations = webhooks();
                let all =
                    configurations.iter().flat_map(|one| each(&one["webhooks"])).filter(|one| intercepts_pods(one));
                let suspects = match Vec::from_iter(all.filter_map(|webhook| webhook["name"].as_str())) {
                    none if none.is_empty() => String::new(),
                    some => format!("; these webhooks may be slow: {}", abbreviate_names(&some)),
                };
                Finding::fail(format!("the API server did not create a pod within {seconds} s{suspects}"))
            }
        }
    }
}

fn intercepts_pods(webhook: &Value) -> bool {
    let has = |list: &Value, wanted: &str| each(list).any(|one| one == wanted || one == "*" || one == "*/*");
    each(&webhook["rules"]).any(|rule| {
        has(&rule["operations"], "CREATE") && has(&rule["apiGroups"], "") && has(&rule["resources"], "pods")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_denied_pod_is_skipped_and_other_errors_fail() {
        for (message, expected) in [
            (
                "403 Forbidden: pods \"kubeadm-doctor-x7k2p\" is:\n\n no",
                r#"Refused("403 Forbidden: pods \"kubeadm-doctor-\" is: no")"#,
            ),
            ("500 Internal Server Error: admission webhook \"a\" denied the request", "Refused"),
            ("500 Internal Server Error: failed calling webhook \"a\": connection refused", "Failed"),
            ("500 Internal Server Error: etcdserver: mvcc: database space exceeded", "Failed"),
            ("504 Gateway Timeout: Timeout: request did not complete", "TimedOut"),
            ("no answer in 4s", "TimedOut"),
        ] {
            let found = format!("{:?}", Rejection::of(&format!("POST /api/v1/pods?timeout=4s: {message}")));
            assert!(found.starts_with(expected), "{message}: {found}");
        }
        assert_eq!(Rejection::of("/api/v1/namespaces/a/pods?timeout=4s not found"), Rejection::NoNamespace);
    }

    #[test]
    fn a_timeout_names_the_webhooks_for_pods() {
        let webhook = |name, resource| json!({"name": name, "rules": [{"operations": ["*"], "apiGroups": [""], "resources": [resource]}]});
        let all = || vec![json!({"webhooks": [webhook("a", "pods"), webhook("b", "pods/exec"), webhook("c", "*")]})];
        assert!(Rejection::TimedOut.finding("n", 4, all).to_string().ends_with("may be slow: a, c"));
    }
}
