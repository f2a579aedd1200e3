//! Keeps the plugins that users and service meshes add to our CNI configuration.
//! kube-podnet owns and repairs the first `bridge` plugin, the first `portmap` plugin and all fields outside `plugins`.
//! The exception is the `cniVersion` of an earlier release. It is kept if there are chained plugins, because they may
//! not support another version.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::cni;

/// How long a program that rewrites the file in place gets to finish.
const REWRITE_GRACE: Duration = Duration::from_millis(500);
const EARLIER_CNI_VERSION: &str = "1.0.0";

/// Writes the configuration list `ours` into `dir`, with the plugins that are chained into the present file.
pub async fn write_conflist(dir: &Path, ours: &str) -> anyhow::Result<()> {
    let path = dir.join(cni::FILE_NAME);
    let mut present = std::fs::read_to_string(&path).ok();
    if present.as_deref().is_some_and(|text| parse(text).is_none()) {
        tokio::time::sleep(REWRITE_GRACE).await;
        present = std::fs::read_to_string(&path).ok();
    }
    let merged = present.as_deref().and_then(|present| merge_conflist(ours, present));
    if present.is_some() && merged.is_none() {
        tracing::warn!(path = %path.display(), "replacing an invalid CNI configuration, including its chained plugins");
    }
    cni::write(dir, merged.as_deref().unwrap_or(ours))
}

fn parse(text: &str) -> Option<Value> {
    serde_json::from_str(text).ok()
}

/// Returns `present` with our parts up to date, or `None` if it is not a list that includes our main plugin.
///
/// A file that needs no change keeps its text, because the agents of service meshes react to every change.
fn merge_conflist(ours: &str, present: &str) -> Option<String> {
    let (mut list, found) = (parse(ours)?, parse(present)?);
    let mut plugins = found["plugins"].as_array()?.clone();
    // Without a type, the runtime would refuse the whole list.
    plugins.retain(|plugin| plugin["type"].as_str().is_some_and(|kind| !kind.is_empty()));
    let mut previous: Option<usize> = None;
    for own in list["plugins"].as_array()? {
        let index = match plugins.iter().position(|plugin| plugin["type"] == own["type"]) {
            Some(index) => {
                plugins.remove(index);
                index
            }
            None => previous? + 1,
        };
        // Our plugins stay in their order.
        let index = previous.map_or(index, |previous| index.max(previous + 1)).min(plugins.len());
        plugins.insert(index, own.clone());
        previous = Some(index);
    }
    if found["cniVersion"] == EARLIER_CNI_VERSION && plugins.len() > list["plugins"].as_array()?.len() {
        list["cniVersion"] = EARLIER_CNI_VERSION.into();
    }
    list["plugins"] = plugins.into();
    Some(if list == found { present.to_owned() } else { format!("{list:#}\n") })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn list(plugins: &[&Value]) -> String {
        json!({"cniVersion": "1.0.0", "name": "coxswain", "plugins": plugins}).to_string()
    }

    #[test]
    fn chained_plugins_stay_in_place_while_ours_are_repaired() {
        let (bridge, portmap) =
            (&json!({"type": "bridge", "ipam": {"resolvConf": "gate"}}), &json!({"type": "portmap"}));
        let (stale, mesh, tuning) =
            (&json!({"type": "bridge"}), &json!({"type": "mesh", "a": 1}), &json!({"type": "tuning"}));
        let ours = list(&[bridge, portmap]);
        for (present, expected) in [
            (list(&[stale, portmap, mesh, tuning]), Some(list(&[bridge, portmap, mesh, tuning]))),
            (list(&[stale, tuning, portmap, mesh]), Some(list(&[bridge, tuning, portmap, mesh]))),
            (list(&[stale, mesh]), Some(list(&[bridge, portmap, mesh]))),
            (list(&[portmap, stale]), Some(ours.clone())),
            (list(&[bridge, portmap, &json!({}), &json!(1)]), Some(ours.clone())),
            (list(&[bridge, portmap, mesh]).replace("coxswain", "other"), Some(list(&[bridge, portmap, mesh]))),
            (list(&[&json!({"type": "calico"}), portmap]), None),
            ("[]".to_owned(), None),
            ("{".to_owned(), None),
        ] {
            let merged = merge_conflist(&ours, &present);
            assert_eq!(merged.as_deref().map(parse), expected.as_deref().map(parse), "{present}");
        }
        let current = list(&[bridge, portmap, mesh]);
        assert_eq!(merge_conflist(&ours, &current), Some(current), "the text is kept");
    }

    #[test]
    fn only_chained_plugins_keep_the_earlier_version() {
        let (bridge, mesh) = (&json!({"type": "bridge"}), &json!({"type": "mesh"}));
        let (ours, chained) = (list(&[bridge]).replace("1.0.0", "0.4.0"), list(&[bridge, mesh]));
        let other = chained.replace("1.0.0", "9");
        for (present, expected) in [(list(&[bridge]), "0.4.0"), (chained, "1.0.0"), (other, "0.4.0")] {
            let merged = merge_conflist(&ours, &present).as_deref().and_then(parse).expect("a list");
            assert_eq!(merged["cniVersion"], expected, "{present}");
        }
    }

    #[tokio::test]
    async fn a_file_that_is_being_rewritten_keeps_its_chained_plugin() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (path, bridge) = (dir.path().join(cni::FILE_NAME), &json!({"type": "bridge"}));
        let (ours, chained) = (list(&[bridge]), list(&[bridge, &json!({"type": "mesh"})]));
        std::fs::write(&path, "").expect("truncated");
        let mut writing = std::pin::pin!(write_conflist(dir.path(), &ours));
        assert!(futures::poll!(&mut writing).is_pending());
        std::fs::write(&path, &chained).expect("written");
        writing.await.expect("written");
        assert_eq!(std::fs::read_to_string(&path).expect("readable"), chained);
    }
}
