//! Reads static pod manifests from a directory, and watches it with inotify.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use daemon::watch_file::Watch;
use k8s_openapi::api::core::v1::{Pod, PodSpec, Volume};
use podsync::labels;
use sha2::{Digest, Sha256};

use crate::manager::Pods;
use crate::references::references;
use crate::worker::WorkerDeps;

/// The polling interval while the directory cannot be watched.
const RETRY: Duration = Duration::from_secs(5);
/// The polling interval for symlinked manifests, whose changes inotify does not report.
const SYMLINK_POLL_INTERVAL: Duration = Duration::from_secs(20);

/// Reads the directory once, and returns a future that watches it. Static pods that are unknown after this call are
/// orphans.
pub fn start(deps: Arc<dyn WorkerDeps>, pods: Arc<Pods>, dir: PathBuf) -> impl Future<Output = ()> {
    pods.resume_removals(&deps);
    let (mut known, from) = (BTreeMap::new(), dir.clone());
    let mut apply = move || pods.apply_static(&deps, read(&from, &deps.settings().node_name, &mut known));
    apply();
    watch_directory(dir, apply)
}

async fn watch_directory(dir: PathBuf, mut apply: impl FnMut()) {
    loop {
        let is_file = dir.is_file()
            || (!dir.exists() && dir.extension().is_some_and(|end| end == "yaml" || end == "yml" || end == "json"));
        let watched = dir.parent().filter(|_| is_file).unwrap_or(&dir);
        match std::fs::create_dir_all(watched).and_then(|()| Watch::new([watched])) {
            Ok(mut watch) => loop {
                apply();
                let has_symlinks = manifests(&dir).iter().any(|path| path.is_symlink());
                let timeout = if has_symlinks { SYMLINK_POLL_INTERVAL } else { Duration::MAX };
                if let Ok(Err(_)) = tokio::time::timeout(timeout, watch.changed()).await {
                    break;
                }
            },
            Err(error) => {
                // Pods can use up all of inotify's instances.
                tracing::warn!(%error, dir = %dir.display(), "failed to watch static pod path for changes");
                apply();
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Lists the manifest files. `dir` can also be a single file.
fn manifests(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path()).collect();
    paths.push(dir.to_owned());
    paths.retain(|path| path.is_file() && !path.file_name().is_some_and(|n| n.to_string_lossy().starts_with('.')));
    paths.sort();
    paths
}

/// Reads all manifests. For a file that fails to parse, its last `known` pod is kept, so that a typo stops no pod.
fn read(dir: &Path, node: &str, known: &mut BTreeMap<PathBuf, Pod>) -> Vec<Pod> {
    // This does not use the directory listing, which is also empty when the kubelet is out of file descriptors.
    known.retain(|path, _| path.is_file());
    for path in manifests(dir) {
        let text = daemon::text::read(&path);
        let is_blank = text.as_ref().is_ok_and(|text| {
            daemon::config::lines(text).map(str::trim).all(|line| line.is_empty() || line.starts_with('#'))
        });
        match text.map_err(Into::into).and_then(|text| parse(&text, &path, node)) {
            Ok(pod) => drop(known.insert(path, pod)),
            Err(_) if is_blank => drop(known.remove(&path)),
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"), file = %path.display(),
                    "ignoring invalid static pod manifest"
                )
            }
        }
    }
    let (mut names, mut uids) = (BTreeSet::new(), BTreeSet::new());
    let first = known.iter().filter(|(path, pod)| {
        let (name, uid) = ((&pod.metadata.namespace, &pod.metadata.name), &pod.metadata.uid);
        let is_first = !uids.contains(uid) && names.insert(name) && uids.insert(uid);
        if !is_first {
            tracing::warn!(
                file = %path.display(),
                "ignoring static pod manifest: an earlier manifest has the same pod name or UID"
            );
        }
        is_first
    });
    first.map(|(_, pod)| pod.clone()).collect()
}

/// Parses a manifest and completes it as upstream does: appends the node's name, derives a UID from the contents, and
/// adds a toleration for node taints.
fn parse(text: &str, path: &Path, node: &str) -> anyhow::Result<Pod> {
    let mut pod = pod_manifest::decode(text).context("failed to parse the manifest")?;
    let identity = serde_json::to_string(&pod)?;
    ensure!(references(&pod).is_empty(), "static pods may not reference Secrets or ConfigMaps");
    let spec = pod.spec.as_mut().context("spec is required")?;
    ensure!(!spec.containers.is_empty(), "spec.containers must not be empty");
    if let Some(what) = referenced_object_kind(spec) {
        bail!("static pods may not reference {what}");
    }
    check_names(spec)?;
    apply_defaults(spec);
    spec.node_name = Some(node.to_owned());
    let all = k8s_openapi::api::core::v1::Toleration {
        operator: Some("Exists".into()),
        effect: Some("NoExecute".into()),
        ..k8s_openapi::api::core::v1::Toleration::default()
    };
    spec.tolerations.get_or_insert_default().push(all);
    let meta = &mut pod.metadata;
    let name = meta.name.as_deref().filter(|n| !n.is_empty()).context("metadata.name is required")?;
    ensure!(
        api::names::dns_1123_subdomain(name).is_empty(),
        "invalid pod name {name:?}: must be a lowercase RFC 1123 subdomain"
    );
    meta.name = Some(format!("{name}-{node}"));
    let namespace = meta.namespace.take().filter(|given| !given.is_empty()).unwrap_or_else(|| "default".into());
    ensure!(
        api::names::dns_1123_label(&namespace).is_empty(),
        "invalid namespace {namespace:?}: must be a lowercase RFC 1123 label"
    );
    meta.namespace = Some(namespace);
    let hash = hex::encode(Sha256::digest(format!("{node}\n{}\n{identity}", path.display())));
    let uid = meta.uid.clone().filter(|uid| !uid.is_empty()).unwrap_or_else(|| hash[..32].to_owned());
    ensure!(
        uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'),
        "invalid pod UID {uid:?}: must contain only letters, digits and '-'"
    );
    let annotations = meta.annotations.get_or_insert_default();
    annotations.insert(labels::CONFIG_HASH.into(), hash[..32].to_owned());
    annotations.insert(labels::CONFIG_SOURCE.into(), "file".into());
    annotations.insert(labels::CONFIG_SEEN.into(), jiff::Timestamp::now().to_string());
    meta.uid = Some(uid);
    pod.status = None;
    Ok(pod)
}

/// Validates container and volume names, because the kubelet uses them as keys and in paths.
fn check_names(spec: &PodSpec) -> anyhow::Result<()> {
    let containers =
        spec.containers.iter().chain(spec.init_containers.iter().flatten()).map(|one| ("container", &one.name));
    let volumes = spec.volumes.iter().flatten().map(|one| ("volume", &one.name));
    let mut seen = BTreeSet::new();
    for (kind, name) in containers.chain(volumes) {
        ensure!(
            api::names::dns_1123_label(name).is_empty(),
            "invalid {kind} name {name:?}: must be a lowercase RFC 1123 label"
        );
        ensure!(seen.insert((kind, name)), "duplicate {kind} name {name:?}");
    }
    Ok(())
}

/// Returns a kind of API object that the pod references, other than Secrets and ConfigMaps. The API server would reject
/// its mirror pod, so it would run without being visible.
fn referenced_object_kind(spec: &PodSpec) -> Option<&'static str> {
    let volumes = || spec.volumes.iter().flatten();
    let sources = || volumes().filter_map(|volume| volume.projected.as_ref()?.sources.as_ref()).flatten();
    let has_account = spec.service_account_name.iter().chain(&spec.service_account).any(|name| !name.is_empty());
    let kinds = [
        ("serviceaccounts", has_account || sources().any(|source| source.service_account_token.is_some())),
        ("resourceclaims", spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty())),
        ("persistentvolumeclaims", volumes().any(|v| v.persistent_volume_claim.is_some() || v.ephemeral.is_some())),
        ("csidrivers", volumes().any(|volume| volume.csi.is_some())),
        ("clustertrustbundles", sources().any(|source| source.cluster_trust_bundle.is_some())),
        ("podcertificates", sources().any(|source| source.pod_certificate.is_some())),
    ];
    kinds.into_iter().find_map(|(kind, is_needed)| is_needed.then_some(kind))
}

/// Applies the API server's defaults that the kubelet does not assume by itself.
fn apply_defaults(spec: &mut PodSpec) {
    for volume in spec.volumes.iter_mut().flatten() {
        if *volume == (Volume { name: volume.name.clone(), ..Volume::default() }) {
            volume.empty_dir = Some(Default::default());
        }
    }
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        for port in container.ports.iter_mut().flatten().filter(|_| spec.host_network == Some(true)) {
            port.host_port = port.host_port.filter(|given| *given != 0).or(Some(port.container_port));
        }
        let Some(resources) = &mut container.resources else { continue };
        for (name, limit) in resources.limits.iter().flatten() {
            resources.requests.get_or_insert_default().entry(name.clone()).or_insert_with(|| limit.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests() {
        let good = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: i}]}\n";
        let pod = parse(good, Path::new("/m/web.yaml"), "n1").expect("a pod");
        assert_eq!(pod.metadata.name.as_deref(), Some("web-n1"));
        assert!(podsync::pod::is_static(&pod));
        let again = parse(good, Path::new("/m/web.yaml"), "n1").expect("a pod");
        assert_eq!(pod.metadata.uid, again.metadata.uid, "the same file is the same pod after a restart");
        let changed = parse(&good.replace("image: i", "image: j"), Path::new("/m/web.yaml"), "n1").expect("a pod");
        assert_ne!(pod.metadata.uid, changed.metadata.uid);
        let nowhere = parse(&good.replace("web", "web, namespace: ''"), Path::new("/m/x"), "n1").expect("a pod");
        assert_eq!(nowhere.metadata.namespace.as_deref(), Some("default"));
        for bad in [
            "metadata: {name: web}",
            "spec: {containers: []}\nmetadata: {name: w}",
            "]",
            &good.replace("web", "Web_"),
            &good.replace("name: c", "name: ../c"),
            &good.replace("web", "web, uid: ../up"),
            &good.replace("{containers", "{initContainers: [{name: c, image: i}], containers"),
        ] {
            assert!(parse(bad, Path::new("/m/x"), "n1").is_err(), "{bad}");
        }
    }

    #[test]
    fn host_network_ports_default_to_host_ports() {
        for (is_shared, expected) in [(true, Some(80)), (false, None)] {
            let spec = format!(
                "{{hostNetwork: {is_shared}, containers: [{{name: c, image: i, ports: [{{containerPort: 80}}]}}]}}"
            );
            let pod =
                parse(&format!("metadata: {{name: web}}\nspec: {spec}\n"), Path::new("/m/x"), "n1").expect("a pod");
            assert_eq!(podsync::pod::containers(&pod)[0].ports.as_ref().and_then(|ports| ports[0].host_port), expected);
        }
    }

    #[test]
    fn neither_a_comment_nor_a_typo_stops_a_pod() {
        let (dir, mut known) = (tempfile::tempdir().expect("a directory"), BTreeMap::new());
        let (file, good) =
            (dir.path().join("web.yaml"), "metadata: {name: web}\nspec: {containers: [{name: c, image: i}]}\n");
        let [first, commented, broken] = ["", "# why", "]"].map(|more| {
            std::fs::write(&file, [good, more].concat()).expect("written");
            read(dir.path(), "n1", &mut known).remove(0).metadata.uid
        });
        assert!(first == commented && first == broken);
        assert_eq!(read(&dir.path().join("cannot be listed"), "n1", &mut known).len(), 1);
        std::fs::write(&file, "# off").expect("written");
        assert!(read(dir.path(), "n1", &mut known.clone()).is_empty());
        std::fs::remove_file(file).expect("removed");
        assert!(read(dir.path(), "n1", &mut known).is_empty());
    }

    #[test]
    fn the_first_manifest_with_a_name_or_uid_wins() {
        let dir = tempfile::tempdir().expect("a directory");
        for (file, meta) in [("a", "a, uid: u"), ("b", "b, uid: u"), ("c", "a, uid: v"), ("d", "b, uid: v")] {
            let text = format!("metadata: {{name: {meta}}}\nspec: {{containers: [{{name: c, image: i}}]}}\n");
            std::fs::write(dir.path().join(file), text).expect("written");
        }
        let pods = read(dir.path(), "n1", &mut BTreeMap::new());
        let taken = Vec::from_iter(pods.iter().map(|pod| (podsync::pod::name(pod), podsync::pod::uid(pod))));
        assert_eq!(taken, [("a-n1", "u"), ("b-n1", "v")]);
    }

    #[tokio::test]
    async fn a_path_that_cannot_be_watched_is_polled() {
        let mut reads = 0;
        futures::FutureExt::now_or_never(watch_directory("/dev/null/manifests".into(), || reads += 1));
        assert_eq!(reads, 1);
    }

    #[test]
    fn references_to_api_objects_are_refused() {
        let check = |more: &str, kind: &str| {
            let text = format!("metadata: {{name: web}}\nspec: {{containers: [{{name: c, image: i}}], {more}}}\n");
            let error = parse(&text, Path::new("/m/x"), "n1").expect_err("refused");
            assert_eq!(error.to_string(), format!("static pods may not reference {kind}"));
        };
        check("serviceAccountName: a", "serviceaccounts");
        check("volumes: [{name: v, projected: {sources: [{serviceAccountToken: {path: p}}]}}]", "serviceaccounts");
        check("volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]", "persistentvolumeclaims");
        check("resourceClaims: [{name: c}]", "resourceclaims");
    }

    #[test]
    fn a_gated_field_changes_only_the_uid_of_its_manifest() {
        let pod = |metadata: &str, empty_dir: &str| {
            let spec = format!("{{containers: [{{name: c}}], volumes: [{{name: v, emptyDir: {{{empty_dir}}}}}]}}");
            parse(&format!("metadata: {{name: web, {metadata}}}\nspec: {spec}"), Path::new("/m/x"), "n1")
                .expect("a pod")
        };
        let (plain, private) = (pod("", ""), pod("", "mode: 0700"));
        assert_eq!(podsync::pod::uid(&plain), "c5ca2e443f0561e4e341a928d38034da", "as in earlier releases");
        assert_eq!(pod("", "unknown: {[1]: a}").metadata.uid, plain.metadata.uid);
        assert!(![&plain, &pod("", "mode: 0750")].iter().any(|other| other.metadata.uid == private.metadata.uid));
    }
}
