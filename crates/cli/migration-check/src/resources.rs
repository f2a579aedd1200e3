//! Compares the built-in resources that the cluster serves with Coxswain's, and checks their objects.

use std::collections::BTreeSet;

use api::{meta, resources};
use features::Features;
use host_setup::rest::{Api, each};

use crate::finding::Finding;
use crate::finding::Severity::{Blocker, Warning};
use crate::objects;

pub fn check(api: &Api, features: Features) -> anyhow::Result<Vec<Finding>> {
    let gated = [resources::gated(features), resources::feature_gated_betas(features)].concat();
    let rows = [resources::all(), resources::workload_alpha_kinds(), resources::dra_beta_kinds(), gated].concat();
    let (mut findings, mut seen) = (Vec::new(), BTreeSet::new());
    for (group, version) in built_in_versions(api)? {
        let root = if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") };
        let discovery = api.find(&root)?.unwrap_or_default();
        let listable = each(&discovery["resources"]).filter(|it| each(&it["verbs"]).any(|verb| verb == "list"));
        for plural in listable.filter_map(|resource| resource["name"].as_str()) {
            let (path, subject) = (format!("{root}/{plural}"), format!("{plural}.{version}.{group}"));
            let versions = Vec::from_iter(rows.iter().filter(|row| *row.group == *group && *row.plural == *plural));
            if let Some(row) = versions.iter().find(|row| *row.version == *version) {
                if seen.insert(row.kind.to_string()) && objects::is_checked(row) {
                    for object in api.list_paged(&path) {
                        findings.extend(objects::check(features, row, &object?));
                    }
                }
            } else if versions.is_empty() && !api.list(&format!("{path}?limit=1"))?.is_empty() {
                let problem = "the kind is not implemented; its objects would stay in etcd without being served";
                findings.push(Blocker.finding(&subject, problem, "stop using the kind, and delete its objects"));
            } else {
                findings.push(Warning.finding(&subject, "the API would not be served", "check that no client uses it"));
            }
        }
    }
    if !seen.contains("IPAddress") {
        let problem = "the cluster has no IPAddress API, so mixed API servers could allocate a ClusterIP twice";
        findings.push(Blocker.finding("kube-apiserver", problem, "upgrade to Kubernetes 1.33 or later first"));
    }
    Ok(findings)
}

/// Returns the groups and versions that come from neither CRDs nor aggregated servers.
fn built_in_versions(api: &Api) -> anyhow::Result<Vec<(String, String)>> {
    let mut versions = Vec::new();
    for service in api.list_paged("/apis/apiregistration.k8s.io/v1/apiservices") {
        let service = &service?;
        if meta::label(service, "kube-aggregator.kubernetes.io/automanaged") == Some("onstart") {
            let text = |field: &str| service["spec"][field].as_str().unwrap_or_default().to_owned();
            versions.push((text("group"), text("version")));
        }
    }
    Ok(versions)
}
