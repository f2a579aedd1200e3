//! Changes between two statuses of a pod that the kubelet reports as metrics or events.

use k8s_openapi::api::core::v1::{Container, ContainerStateTerminated, ContainerStatus, Pod, PodStatus};
use serde_json::{Value, json};

use crate::pod;
use crate::reason::Reason;

/// Returns the terminations in a container's status, newest first.
fn exits(status: &ContainerStatus) -> impl Iterator<Item = &ContainerStateTerminated> {
    status.state.iter().chain(&status.last_state).filter_map(|state| state.terminated.as_ref())
}

/// Returns the terminations that are in `new` but not in `old`, each with its `container_type` metric label.
pub fn terminations<'a>(old: &PodStatus, new: &'a PodStatus) -> Vec<(&'static str, &'a ContainerStateTerminated)> {
    let mut found = Vec::new();
    for (kind, old, new) in [
        ("init_container", &old.init_container_statuses, &new.init_container_statuses),
        ("container", &old.container_statuses, &new.container_statuses),
        ("ephemeral_container", &old.ephemeral_container_statuses, &new.ephemeral_container_statuses),
    ] {
        for status in new.iter().flatten() {
            let Some(exit) = exits(status).next() else { continue };
            let mut known = old.iter().flatten().filter(|it| it.name == status.name).flat_map(exits);
            if known.all(|it| !pod::is_same_id(&it.container_id, &exit.container_id)) {
                found.push((kind, exit));
            }
        }
    }
    found
}

/// Returns the event for a resize that starts or completes between `old` and `new`.
pub fn resize_event(pod: &Pod, old: &PodStatus, new: &PodStatus) -> Option<Reason> {
    let in_progress = |of: &PodStatus| of.conditions.iter().flatten().any(|it| it.type_ == "PodResizeInProgress");
    let (reason, verb) = match (in_progress(old), in_progress(new)) {
        (false, true) => ("ResizeStarted", "started"),
        (true, false) => ("ResizeCompleted", "completed"),
        _ => return None,
    };
    let mut summary = json!({"generation": pod.metadata.generation});
    let describe = |it: &Container| json!({"name": it.name, "resources": it.resources.clone().unwrap_or_default()});
    for (key, containers) in [("initContainers", pod::init_containers(pod)), ("containers", pod::containers(pod))] {
        if !containers.is_empty() {
            summary[key] = Value::from_iter(containers.iter().map(describe));
        }
    }
    Some(Reason::new(reason, format!("Pod resize {verb}: {summary}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_exit_of_a_crash_loop_counts_once() {
        let exit = |code: i32| json!({"terminated": {"exitCode": code, "containerID": format!("id-{code}")}});
        let (mut old, mut codes, waiting) = (PodStatus::default(), Vec::new(), json!({"waiting": {}}));
        for (state, last) in [(&exit(1), json!({})), (&waiting, exit(1)), (&waiting, exit(2)), (&exit(3), exit(2))] {
            let new = json!({"containerStatuses": [{"name": "c", "state": state, "lastState": last}]});
            let new: PodStatus = serde_json::from_value(new).expect("a status");
            codes.extend(terminations(&old, &new).iter().map(|(_, exit)| exit.exit_code));
            assert!(terminations(&new, &new).is_empty());
            old = new;
        }
        assert_eq!(codes, [1, 2, 3]);
    }
}
