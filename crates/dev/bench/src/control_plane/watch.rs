//! Waits for objects to reach a state. Unlike `plane::watch`, it resumes watches that the server closes under load.

use std::collections::HashSet;
use std::io::BufRead;

use anyhow::{Context, Result, ensure};
use http_body_util::BodyExt;
use serde::Deserialize;
use serde_json::Value;

use super::{Client, POLL_INTERVAL};
use crate::api::connection::ApiRequest;

/// The fields that conditions read. Skipping the others keeps the client cheap.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Object {
    pub metadata: Metadata,
    pub spec: Spec,
    pub status: Value,
    /// Set in the `Status` of an `ERROR` event.
    code: u16,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub uid: String,
    pub generation: u64,
    pub deletion_timestamp: Option<String>,
    resource_version: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Spec {
    pub replicas: u64,
    pub taints: Vec<Value>,
}

impl Object {
    pub fn has_condition(&self, name: &str) -> bool {
        self.condition_is(name, "True")
    }

    pub fn condition_is(&self, name: &str, status: &str) -> bool {
        let mut conditions = self.status["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == name && condition["status"] == status)
    }

    /// Whether a Deployment has only available pods of its current template.
    pub fn is_rolled_out(&self) -> bool {
        let counts = ["replicas", "updatedReplicas", "availableReplicas"];
        self.status["observedGeneration"] == self.metadata.generation
            && counts.iter().all(|count| self.status[count].as_u64().unwrap_or(0) == self.spec.replicas)
    }
}

#[derive(Default)]
struct WatchProgress {
    matching: HashSet<String>,
    /// Empty until the first bookmark: initial events are not in revision order, so a watch cannot resume from them.
    resume_from: String,
}

impl WatchProgress {
    fn apply(&mut self, line: &[u8], condition: impl Fn(&Object) -> bool) -> Result<()> {
        #[derive(Deserialize)]
        struct Event {
            r#type: String,
            object: Object,
        }
        let Event { r#type, object } = serde_json::from_slice(line).context("invalid watch event")?;
        match r#type.as_str() {
            "BOOKMARK" => {}
            "ERROR" => {
                let is_transient = matches!(object.code, 410 | 429 | 504);
                ensure!(is_transient, "the watch failed: {}", String::from_utf8_lossy(line));
                *self = Self::default();
            }
            "ADDED" | "MODIFIED" if condition(&object) => _ = self.matching.insert(object.metadata.uid),
            _ => _ = self.matching.remove(&object.metadata.uid),
        }
        if r#type == "BOOKMARK" || !self.resume_from.is_empty() {
            self.resume_from = object.metadata.resource_version;
        }
        Ok(())
    }
}

impl Client {
    /// Waits until `count` objects at `path`, which may have selectors, meet the condition at the same time.
    pub async fn until(&self, path: &str, count: usize, condition: impl Fn(&Object) -> bool) -> Result<()> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut progress = WatchProgress::default();
        loop {
            let start = if progress.resume_from.is_empty() {
                progress.matching.clear();
                "sendInitialEvents=true&resourceVersionMatch=NotOlderThan".to_owned()
            } else {
                format!("resourceVersion={}", progress.resume_from)
            };
            let request = ApiRequest::get(format!("{path}{separator}watch=1&allowWatchBookmarks=true&{start}"));
            let (mut body, mut line) = (self.connection().await?.open_stream(request).await?, Vec::new());
            while let Some(frame) = body.frame().await {
                let frame = frame.with_context(|| format!("the watch of {path} failed"))?;
                let mut rest = frame.data_ref().map_or(&[][..], |data| data);
                while rest.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
                    progress.apply(&line, &condition)?;
                    line.clear();
                    if progress.matching.len() >= count {
                        return Ok(());
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn progress_follows_a_rollout_and_restarts_when_the_watch_expires() {
        let deployment = |version: &str, observed: u64, replicas: u64| {
            json!({"metadata": {"uid": "a", "generation": 2, "resourceVersion": version}, "spec": {"replicas": 3},
                "status": {"observedGeneration": observed, "replicas": replicas, "updatedReplicas": 3, "availableReplicas": 3}})
        };
        let mut progress = WatchProgress::default();
        for (kind, object, matching, resume_from) in [
            ("ADDED", deployment("1", 1, 3), 0, ""),
            ("BOOKMARK", json!({"metadata": {"resourceVersion": "2"}}), 0, "2"),
            ("MODIFIED", deployment("3", 2, 4), 0, "3"),
            ("MODIFIED", deployment("4", 2, 3), 1, "4"),
            ("DELETED", deployment("5", 2, 3), 0, "5"),
            ("ADDED", deployment("6", 2, 3), 1, "6"),
            ("ERROR", json!({"status": "Failure", "code": 410}), 0, ""),
        ] {
            let line = json!({"type": kind, "object": object}).to_string();
            progress.apply(line.as_bytes(), Object::is_rolled_out).expect("a valid event");
            assert_eq!((progress.matching.len(), progress.resume_from.as_str()), (matching, resume_from), "{line}");
        }
        assert!(progress.apply(br#"{"type":"ERROR","object":{"code":500}}"#, |_| true).is_err());
    }
}
