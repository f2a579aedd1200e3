//! Finds what would break or be lost if a cluster made by upstream's kubeadm switched to Coxswain's images.
//!
//! The checks only read: this host's static pod manifests, API objects, and the kubelets' certificates.

#![deny(missing_docs)]

mod component;
mod finding;
mod flags;
mod kubelets;
mod objects;
mod resources;
mod versions;

use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use host_setup::files;
use host_setup::rest::{Api, each};
use serde_json::{Value, json};

use self::component::Component;
pub use self::finding::{Finding, Severity};

/// Runs every check, and returns the findings with the blockers first. `programs` holds Coxswain's daemons.
pub fn check(kubeconfig: &Path, manifests: &Path, programs: &Path) -> anyhow::Result<Vec<Finding>> {
    let mut api_server = static_pod("kube-apiserver", manifests)?.with_context(|| {
        format!(
            "{} has no kube-apiserver.yaml: run this on a control-plane node, or set --manifests",
            manifests.display()
        )
    })?;
    let api = Api::from_file(kubeconfig)?;
    let mut nodes = Vec::new();
    for node in api.list_paged("/api/v1/nodes") {
        let node = &node?;
        let (addresses, ports) = (&node["status"]["addresses"], &node["status"]["daemonEndpoints"]);
        let status = json!({"addresses": addresses, "daemonEndpoints": ports});
        nodes.push(json!({"metadata": {"name": api::meta::name(node)}, "status": status}));
    }
    let needed = match versions::minimum_version(&api.get("/version")?) {
        Ok(version) => version,
        Err(finding) => return Ok(vec![finding]),
    };
    let of_daemon = |component: &mut Component| {
        let version = if component.name == "etcd" { None } else { versions::require_version(component, needed) };
        anyhow::Ok(Vec::from_iter(version.into_iter().chain(flags::check(component, programs)?)))
    };
    let of_static_pod = |name| static_pod(name, manifests)?.as_mut().map(of_daemon).transpose();
    let results = [
        ("kube-apiserver", of_daemon(&mut api_server).map(Some)),
        ("kube-controller-manager", of_static_pod("kube-controller-manager")),
        ("kube-scheduler", of_static_pod("kube-scheduler")),
        ("kube-proxy", check_proxy(&api, programs)),
        ("etcd", of_static_pod("etcd")),
        ("kubelets", kubelets::check(&nodes, &api_server).map(Some)),
        ("objects", resources::check(&api, versions::features(&api_server)).map(Some)),
    ];
    let mut findings = Vec::new();
    for (subject, result) in results {
        findings.extend(match result {
            Ok(Some(found)) => found,
            Ok(None) => {
                let fix = "if it runs elsewhere, pass its flags to Coxswain's daemon with --validate-only";
                vec![Severity::Warning.finding(subject, "not checked: it has no manifest here", fix)]
            }
            Err(error) => {
                let fix = "resolve the error, and run the check again";
                vec![Severity::Blocker.finding(subject, format!("not checked: {error:#}"), fix)]
            }
        });
    }
    findings.sort_by_key(|finding| finding.severity);
    Ok(findings)
}

fn static_pod(name: &'static str, manifests: &Path) -> anyhow::Result<Option<Component>> {
    let path = manifests.join(format!("{name}.yaml"));
    let Some(text) = files::read(&path)? else { return Ok(None) };
    let document = host_setup::yaml::documents(&text).into_iter().next().unwrap_or_default();
    let pod =
        daemon::config::yaml::<Value>(&document).map_err(|error| anyhow!(daemon::config::yaml_error_message(&error)));
    let component = pod.and_then(|pod| Component::read(name, &pod["spec"], manifests));
    component.map(Some).with_context(|| format!("invalid manifest {}", path.display()))
}

fn check_proxy(api: &Api, programs: &Path) -> anyhow::Result<Option<Vec<Finding>>> {
    let Some(set) = api.find("/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy")? else { return Ok(None) };
    let (spec, directory) = (&set["spec"]["template"]["spec"], tempfile::tempdir()?);
    for name in each(&spec["volumes"]).filter_map(|volume| volume["configMap"]["name"].as_str()) {
        let map = api.find(&format!("/api/v1/namespaces/kube-system/configmaps/{name}"))?.unwrap_or_default();
        for (key, text) in map["data"].as_object().into_iter().flatten() {
            let is_file_name = |part: &str| Path::new(part).file_name().is_some_and(|file| file == part);
            ensure!(is_file_name(name) && is_file_name(key), "invalid ConfigMap name or key: {name}, {key}");
            files::write(&directory.path().join(name).join(key), text.as_str().unwrap_or_default(), 0o600)?;
        }
    }
    let mut findings = flags::check(&Component::read("kube-proxy", spec, directory.path())?, programs)?;
    for finding in &mut findings {
        finding.problem = finding.problem.replace(&format!("{}/", directory.path().display()), "ConfigMap ");
    }
    Ok(Some(findings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_can_have_a_bom_and_crlf_and_errors_name_the_file() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(static_pod("etcd", directory.path()).expect("absent").is_none());
        let read = |text: &str| {
            std::fs::write(directory.path().join("etcd.yaml"), text).expect("written");
            static_pod("etcd", directory.path()).map(|found| found.expect("present").arguments)
        };
        let text = "\u{feff}---\r\nspec:\r\n  containers:\r\n  - {name: etcd, command: [etcd, --name=a]}\r\n---\r\n";
        assert_eq!(read(text).expect("valid"), ["--name=a"]);
        for text in ["", "[", "spec: 1"] {
            assert!(read(text).expect_err(text).to_string().ends_with("etcd.yaml"));
        }
    }
}
