//! Checks that ResourceQuotas will admit the new PVCs. A dry run cannot, because the old ones still count.

use std::collections::BTreeMap;

use anyhow::ensure;
use api::meta;
use serde_json::Value;

/// The StorageClass and the requested bytes of a PVC.
pub type Request<'a> = (&'a str, u64);

fn usage((class, bytes): Request<'_>) -> [(String, u64); 5] {
    let of_class = |resource: &str| format!("{class}.storageclass.storage.k8s.io/{resource}");
    [
        ("requests.storage".to_owned(), bytes),
        ("persistentvolumeclaims".to_owned(), 1),
        ("count/persistentvolumeclaims".to_owned(), 1),
        (of_class("requests.storage"), bytes),
        (of_class("persistentvolumeclaims"), 1),
    ]
}

/// Fails if the quota would refuse one of the new PVCs, when each replaces its old one in this order.
pub fn check(quota: &Value, replacements: &[[Request<'_>; 2]]) -> anyhow::Result<()> {
    // No scope selects a PVC of a built-in class.
    if ["scopes", "scopeSelector"].iter().any(|field| quota["spec"].get(field).is_some()) {
        return Ok(());
    }
    let read = |part: &str, resource: &str| quota["status"][part][resource].as_str().and_then(local_volumes::bytes);
    let mut changes = BTreeMap::<String, i128>::new();
    for [old, new] in replacements {
        for (resource, amount) in usage(*old) {
            *changes.entry(resource).or_default() -= i128::from(amount);
        }
        for (resource, amount) in usage(*new) {
            let (hard, used) = (read("hard", &resource), read("used", &resource).unwrap_or_default());
            let change = changes.entry(resource.clone()).or_default();
            *change += i128::from(amount);
            ensure!(
                hard.is_none_or(|hard| i128::from(used) + *change <= i128::from(hard)),
                "the PVC must be recreated, but that would exceed {resource} in ResourceQuota {}; raise it first",
                meta::name(quota)
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_pvc_must_fit_once_its_old_one_is_gone() {
        let (same, grows, changes_class) = ([("a", 50), ("a", 50)], [("a", 50), ("a", 60)], [("a", 50), ("b", 50)]);
        for (resource, used, hard, replacements, fits) in [
            ("requests.storage", "110", "110", &[same][..], true),
            ("requests.storage", "110", "80", &[same], false),
            ("requests.storage", "110", "80", &[[("a", 50), ("a", 20)]], true),
            ("requests.storage", "100", "110", &[grows], true),
            ("requests.storage", "100", "110", &[grows, grows], false),
            ("count/persistentvolumeclaims", "3", "2", &[same], false),
            ("a.storageclass.storage.k8s.io/requests.storage", "50", "0", &[changes_class], true),
            ("b.storageclass.storage.k8s.io/persistentvolumeclaims", "1", "1", &[changes_class], false),
            ("pods", "3", "2", &[same], true),
        ] {
            let quota = json!({"status": {"used": {resource: used}, "hard": {resource: hard}}});
            assert_eq!(check(&quota, replacements).is_ok(), fits, "{quota} {replacements:?}");
        }
    }
}
