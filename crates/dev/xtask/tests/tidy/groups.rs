//! Checks which group of crates, a directory in `crates/`, may depend on which.

use std::path::Path;

use serde_json::{Value, json};

/// Each group, with the groups and single crates that it may use besides its own and `shared`.
/// A group may name only what is in the rows above it, so groups cannot form a cycle.
const GROUPS: [(&str, &[&str]); 11] = [
    ("shared", &[]),
    ("kube-store", &[]),
    ("kube-apiserver", &[]),
    ("kube-scheduler", &[]),
    ("kube-proxy", &[]),
    ("kube-controller-manager", &["kube-apiserver/registry"]),
    ("kubelet", &["kube-apiserver/protobuf", "kube-scheduler/scheduling"]),
    ("addons", &["kube-controller-manager/controllers"]),
    ("diagnostics", &["addons/netpolicy", "kube-controller-manager/controllers", "kube-scheduler/scheduling"]),
    // These tools validate the daemons' configuration with the daemons' own code.
    (
        "cli",
        &[
            "addons/podnet",
            "diagnostics/inspect",
            "kube-apiserver/apiserver-storage",
            "kube-controller-manager/controllers",
            "kube-proxy/proxy",
            "kube-scheduler",
            "kube-store/bolt",
            "kubelet",
        ],
    ),
    ("dev", &["cli", "kube-scheduler"]),
];

/// Returns the rule violations in the packages of `cargo metadata`. Tests may depend on any crate.
fn violations(packages: &[Value], crates: &Path) -> Vec<String> {
    let below_crates = |path: &Value| Some(Path::new(path.as_str()?).strip_prefix(crates).ok()?.to_owned());
    let mut found = Vec::new();
    for package in packages {
        let Some(manifest) = below_crates(&package["manifest_path"]) else { continue };
        let user = manifest.parent().expect("a directory");
        let Some((group, others)) = GROUPS.iter().find(|(group, _)| user.parent() == Some(Path::new(group))) else {
            found.push(format!("{} is in no group", user.display()));
            continue;
        };
        let dependencies = package["dependencies"].as_array().expect("a list").iter();
        for used in dependencies.filter(|used| used["kind"] != "dev").filter_map(|used| below_crates(&used["path"])) {
            if ![group, &"shared"].into_iter().chain(*others).any(|allowed| used.starts_with(allowed)) {
                found.push(format!("{} must not depend on {}", user.display(), used.display()));
            }
        }
    }
    found
}

#[test]
fn crates_depend_only_on_what_their_group_may_use() {
    let metadata = super::metadata();
    let crates = Path::new(metadata["workspace_root"].as_str().expect("a path")).join("crates");
    let packages = metadata["packages"].as_array().expect("a list");
    assert_eq!(violations(packages, &crates), [""; 0]);
}

#[test]
fn groups_use_only_earlier_groups() {
    for (row, (group, others)) in GROUPS.iter().enumerate() {
        for other in *others {
            let is_earlier = GROUPS[..row].iter().any(|(earlier, _)| Path::new(other).starts_with(earlier));
            assert!(is_earlier, "{group} must not use {other}");
        }
    }
}

#[test]
fn a_forbidden_dependency_is_found() {
    let check = |user: &str, used: &str, kind: Option<&str>| {
        let dependency = json!({"path": format!("/crates/{used}"), "kind": kind});
        let package = json!({"manifest_path": format!("/crates/{user}/Cargo.toml"), "dependencies": [dependency]});
        violations(&[package], Path::new("/crates"))
    };
    assert_eq!(check("shared/api", "kubelet/podsync", None), ["shared/api must not depend on kubelet/podsync"]);
    assert_eq!(check("kubelet/kubelet", "kube-scheduler/scheduler", Some("build")).len(), 1);
    assert_eq!(check("loose", "shared/api", None), ["loose is in no group"]);
    assert_eq!(check("kubelet/podsync", "kube-scheduler/scheduling", None), [""; 0]);
    assert_eq!(check("shared/api", "kubelet/podsync", Some("dev")), [""; 0]);
}
