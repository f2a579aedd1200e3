//! Upstream's fields that have no effect here, because the control plane does not run as pods. A value that matches
//! our behavior is accepted. One that is harmless to ignore gives a warning, and any other is an error that
//! names the fix.

use anyhow::{Context, bail, ensure};
use host_setup::rest::each;
use serde_json::Value;
use version_move::choice::requested;

use crate::paths;

/// Checks the value of a field, and may return a warning.
type FieldCheck = fn(&Value) -> anyhow::Result<Option<&'static str>>;

const FIELDS: [(&str, FieldCheck); 20] = [
    ("kubernetesVersion", |value| requested(Some(value.as_str().unwrap_or_default())).map(|_| None)),
    ("imageRepository", check_image),
    ("dns.imageTag", check_image),
    ("dns.imageRepository", check_image),
    ("etcd.local.imageRepository", check_image),
    ("nodeRegistration.imagePullPolicy", check_image),
    ("nodeRegistration.imagePullSerial", check_image),
    ("unmountFlags", |_| Ok(Some("remaining mounts are always unmounted with MNT_DETACH"))),
    ("etcd.local.imageTag", check_image),
    ("encryptionAlgorithm", check_algorithm),
    ("etcd.local.dataDir", check_data_dir),
    ("apiServer.extraVolumes", check_volumes),
    ("controllerManager.extraVolumes", check_volumes),
    ("scheduler.extraVolumes", check_volumes),
    ("featureGates", check_feature_gates),
    ("patches.directory", check_patches),
    ("apply.patches.directory", check_patches),
    ("node.patches.directory", check_patches),
    ("timeouts.tlsBootstrap", |_| Ok(Some("the timeout is fixed at 30s per certificate"))),
    ("timeouts.upgradeManifests", |_| Ok(Some("components run as systemd units, not static pods"))),
];

/// Fails for unsupported values, and returns warnings for those that are ignored.
pub fn check_fields(document: &Value) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    for (path, check) in FIELDS {
        let value = path.split('.').fold(document, |within, field| &within[field]);
        if !value.is_null() && value != "" {
            warnings.extend(check(value).context(path)?.map(|why| format!("{path} has no effect: {why}")));
        }
    }
    Ok(warnings)
}

fn check_image(_: &Value) -> anyhow::Result<Option<&'static str>> {
    Ok(Some("components run from the package's binaries, and the container runtime selects the sandbox image"))
}

fn check_patches(_: &Value) -> anyhow::Result<Option<&'static str>> {
    bail!("not supported, because components run as systemd units: use extraArgs or a systemd drop-in")
}

fn check_algorithm(value: &Value) -> anyhow::Result<Option<&'static str>> {
    let names = Vec::from_iter(pki::key::Algorithm::ALL.iter().map(|algorithm| algorithm.name()));
    ensure!(names.iter().any(|name| value == name), "must be one of {}", names.join(", "));
    Ok(None)
}

fn check_data_dir(value: &Value) -> anyhow::Result<Option<&'static str>> {
    match value.as_str() {
        Some(paths::STORE) => Ok(None),
        Some("/var/lib/etcd") => Ok(Some("the data directory is always /var/lib/kube-store")),
        _ => bail!("a custom data directory is not supported: mount it at {} instead", paths::STORE),
    }
}

fn check_volumes(value: &Value) -> anyhow::Result<Option<&'static str>> {
    let are_in_place = each(value).all(|volume| volume["hostPath"] == volume["mountPath"]);
    ensure!(
        are_in_place,
        "mountPath must equal hostPath, because components run directly on the host: use the host path in extraArgs \
         too"
    );
    let writes = each(value).any(|volume| volume["readOnly"] != true);
    Ok(writes
        .then_some("components read host files directly; to allow writes, set ReadWritePaths= in a systemd drop-in"))
}

fn check_feature_gates(value: &Value) -> anyhow::Result<Option<&'static str>> {
    ensure!(
        value["RootlessControlPlane"] != true,
        "RootlessControlPlane is not supported: the systemd units run as root with restricted capabilities"
    );
    Ok(value.as_object().is_some_and(|gates| !gates.is_empty()).then_some("this kubeadm has no feature gates"))
}
