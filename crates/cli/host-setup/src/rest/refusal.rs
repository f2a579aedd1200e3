//! Recognizes writes that admission has refused. A start, join, upgrade or restore must go on without them, because the
//! webhook that refuses them may need the cluster to run.

use std::time::{Duration, Instant};

use serde_json::json;

use super::Api;

/// The API server reports a refusal with any status code, so only the message identifies it.
const ADMISSION_ERROR_PATTERNS: [&str; 7] = [
    "failed calling webhook",
    "admission webhook",
    "denied request",
    "exceeded quota",
    "failed quota",
    "status unknown for quota",
    "violates PodSecurity",
];
/// The time between two checks for a refusal.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// This exceeds the longest timeout of an admission webhook, which is 30 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(35);

/// A write that admission refused, or delayed beyond the client's [limit](Api::with_write_time_limit).
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(pub(super) String);

impl Refused {
    pub(super) fn is_refusal_message(message: &str) -> bool {
        ADMISSION_ERROR_PATTERNS.iter().any(|marker| message.contains(marker))
    }

    /// Separates a refusal from other errors. `Ok(None)` means that the work is done.
    pub fn from_result(result: anyhow::Result<()>) -> anyhow::Result<Option<Self>> {
        result.map(|()| None).or_else(|error| error.downcast().map(Some))
    }

    /// Consumes the results of independent writes. Any other error stops them, but a refusal does not, so that a policy
    /// against one object does not hold back the rest. The first refusal is returned at the end.
    pub fn try_all(writes: impl IntoIterator<Item = anyhow::Result<()>>) -> anyhow::Result<()> {
        let mut first = None;
        for result in writes {
            first = first.or(Self::from_result(result)?);
        }
        first.map_or(Ok(()), |refused| Err(refused.into()))
    }
}

/// Checks at intervals whether admission refuses a kubelet's writes, while a command waits for its Node to be Ready.
#[derive(Debug)]
pub struct NodeAdmissionProbe {
    last: Instant,
}

impl NodeAdmissionProbe {
    /// Call this when the wait begins.
    pub fn start() -> Self {
        Self { last: Instant::now() }
    }

    /// Checks for a refusal if that is due. `connect` must use the kubelet's credentials, which policies may exempt.
    pub fn poll(&mut self, node: &str, connect: impl FnOnce() -> anyhow::Result<Api>) -> Option<Refused> {
        if self.last.elapsed() < PROBE_INTERVAL {
            return None;
        }
        let refused = connect().ok().and_then(|api| probe_kubelet_writes(api, node));
        self.last = Instant::now();
        refused
    }
}

/// Makes dry runs of the kubelet's writes to its Node and Lease, and returns the first refusal.
pub fn probe_kubelet_writes(api: Api, node: &str) -> Option<Refused> {
    let api = api.with_write_limit(PROBE_TIMEOUT);
    let lists = [("/api/v1/nodes", "/status"), ("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", "")];
    lists.into_iter().find_map(|(list, subresource)| {
        let written = match api.find(&format!("{list}/{node}")).ok()? {
            Some(_) => api.merge(&format!("{list}/{node}{subresource}?dryRun=All"), &json!({})),
            None => api.post(&format!("{list}?dryRun=All"), &json!({"metadata": {"name": node}})),
        };
        written.err()?.downcast().ok()
    })
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::*;

    #[test]
    fn refusals_are_told_from_other_errors() {
        for (message, is_refusal) in [
            (r#"Internal error occurred: failed calling webhook "a.test": connection refused"#, true),
            (r#"admission webhook "a.test" denied the request: no"#, true),
            (r#"services "a" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: no"#, true),
            (r#"services "a" is forbidden: exceeded quota: q, requested: services=1"#, true),
            (r#"services "a" is forbidden: User "u" cannot patch resource "services""#, false),
            ("etcdserver: leader changed", false),
        ] {
            assert_eq!(Refused::is_refusal_message(message), is_refusal, "{message}");
        }
    }

    #[test]
    fn only_other_errors_stop_the_remaining_writes() {
        for (outcomes, made, expected) in [("..", 2, None), (".ab.", 4, Some("a")), ("a!.", 2, Some("other"))] {
            let mut count = 0;
            let result = Refused::try_all(outcomes.chars().inspect(|_| count += 1).map(|outcome| match outcome {
                '.' => Ok(()),
                '!' => Err(anyhow::anyhow!("other")),
                name => Err(Refused(name.to_string())).context("with context"),
            }));
            assert_eq!((count, result.err().map(|error| error.to_string()).as_deref()), (made, expected), "{outcomes}");
        }
    }
}
