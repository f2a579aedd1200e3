//! The preconditions of `kubeadm upgrade rollback`, which `docs/upgrade.md` lists by release.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use host_setup::rest::{Api, each};
use host_setup::{files, system};
use host_volumes::ORPHANED;
use local_volumes::moves::{MOVE, MOVE_SOURCE_ANNOTATION};
use local_volumes::{DEFAULT_PARENT, limited};
use serde_json::Value;

use crate::config::Host;
use crate::{cluster_state, paths, volumes};

const CLOUD_VOLUMES: [&str; 7] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cinder",
    "gcePersistentDisk",
    "portworxVolume",
    "vsphereVolume",
];
/// The DER encodings of two curves' object identifiers.
const P384_OID: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22];
const P521_OID: &[u8] = &[0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];

/// The releases that differ in their preconditions, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Generation {
    V0_1_0,
    V0_1_1,
    Later,
}

impl Generation {
    /// The first two releases print the same version, without a release number, but differ in their help text.
    fn of(version: &str, help: &str) -> Self {
        match (version.trim_end().ends_with("+coxswain"), help.starts_with("Founds, joins")) {
            (false, _) => Self::Later,
            (true, false) => Self::V0_1_1,
            (true, true) => Self::V0_1_0,
        }
    }
}

/// Runs [`check`] of the release in the directory `current` on an older package, because only the newer release knows
/// its own features.
pub fn check_downgrade(current: &str, package: &Path) -> anyhow::Result<()> {
    let status = Command::new(format!("{current}/kubeadm")).args(["upgrade", "check-downgrade"]).arg(package).status();
    ensure!(status.context("cannot run the current release's kubeadm")?.success(), "the downgrade checks failed");
    Ok(())
}

/// Fails if the release in the directory `previous` cannot take over the node, and names what to do first.
///
/// `reverted` is the release whose configuration change the rollback reverts. Checks that cannot run are skipped with a
/// warning, because an unreachable API server may be the reason for the rollback.
pub fn check(previous: &Path, host: &Host, reverted: Option<&str>) -> anyhow::Result<()> {
    let kubeadm = previous.join("kubeadm").to_string_lossy().into_owned();
    let generation = Generation::of(&system::run(&kubeadm, &["--version"])?, &system::run(&kubeadm, &["--help"])?);
    let mut obstacles = Vec::new();
    if generation < Generation::Later {
        obstacles.extend(unsupported_keys(paths::PKI.as_ref()));
        eprintln!(
            "warning: the previous release ignores revocations and needs manual steps afterwards: see \"Rollback \
             steps by release\" in upgrade.md"
        );
    }
    // Earlier releases lack this subcommand, and support neither size-limited volumes nor volume moves.
    let knows_moves = system::run(&kubeadm, &["volumes", "move", "--help"]).is_ok();
    if !knows_moves {
        obstacles.extend(limited_volume_problems(Path::new(DEFAULT_PARENT)));
    }
    let mut check_cluster = || {
        let (api, node) = (host.api()?, host.name());
        if !knows_moves {
            obstacles.extend(pv_problems(&api, node));
        }
        obstacles.extend(rejected_setting(&kubeadm, &cluster_state::preview_revert(&api, reverted)?)?);
        if generation < Generation::Later {
            obstacles.extend(unsupported_volumes(&api, node)?);
            let orphans =
                volumes::volume_host(host, None)?.volumes()?.into_iter().filter(|volume| volume.state == ORPHANED);
            obstacles.extend(orphans.map(|orphan| {
                format!(
                    "it would erase the orphaned volume {}: run `kubeadm volumes adopt`",
                    orphan.host_path.display()
                )
            }));
        }
        if generation == Generation::V0_1_0 {
            obstacles.extend(api.list("/api/v1/services")?.iter().filter_map(finalizer_problem));
        }
        anyhow::Ok(())
    };
    check_cluster().unwrap_or_else(|error| eprintln!("warning: some rollback checks were skipped: {error:#}"));
    ensure!(
        obstacles.is_empty(),
        "cannot roll back to the previous release:\n- {}\nTo roll back anyway, add --skip-phases preflight",
        obstacles.join("\n- ")
    );
    Ok(())
}

/// Asks the previous release's own kubeadm, so this needs no list of the fields that each release added.
fn rejected_setting(kubeadm: &str, stored: &str) -> anyhow::Result<Option<String>> {
    let path = format!("/run/kubeadm-rollback-{}.yaml", std::process::id());
    files::write(path.as_ref(), stored, files::PRIVATE)?;
    let validated = system::run(kubeadm, &["config", "validate", "--config", &path]);
    files::remove(path)?;
    Ok(validated.err().and_then(|error| unknown_setting(&error.to_string())).map(|setting| {
        format!(
            "it rejects ConfigMap kube-system/kubeadm-config ({setting}): remove that setting, or first roll back the \
             node that was given --config"
        )
    }))
}

/// Other validation errors can be about files that only control-plane nodes have.
fn unknown_setting(error: &str) -> Option<String> {
    let start =
        ["unknown field", "unknown variant", "iptables or nftables"].iter().find_map(|text| error.find(text))?;
    let setting = error[start..].split([',', '\n']).next()?;
    Some(if setting.starts_with("iptables") { format!("the proxy mode must be {setting}") } else { setting.to_owned() })
}

fn unsupported_keys(pki: &Path) -> Vec<String> {
    let entries = [pki.to_owned(), pki.join("etcd")].into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    let unsupported = |path: std::path::PathBuf| {
        let keys = pki::key::public(&std::fs::read(&path).ok()?).ok()?;
        let has = |curve: &[u8]| keys.iter().any(|key| key.windows(curve.len()).any(|part| part == curve));
        let curve =
            if has(P521_OID) { "P-521" } else { (has(P384_OID) && path.ends_with("sa.key")).then_some("P-384")? };
        Some(format!("it cannot use the {curve} key in {}: rotate to another key type", path.display()))
    };
    entries.filter_map(|entry| unsupported(entry.path())).collect()
}

const TO_DIRECTORY: &str = "run `kubeadm volumes move NAMESPACE/NAME --to-class local --delete-source`";

/// Finds this host's size-limited volumes without the API server.
fn limited_volume_problems(parent: &Path) -> Vec<String> {
    let paths = parent.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let is_image =
        |path: &Path| path.is_file() && path.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"pvc-"));
    let describe = |path: &Path| format!("it cannot mount the limited volume {}: {TO_DIRECTORY}", path.display());
    paths.filter(|path| is_image(path)).map(|path| describe(&path)).collect()
}

/// A control-plane node serves all volumes. A worker may read only its own, which it lists in its records.
fn pv_problems(api: &Api, node: &str) -> Vec<String> {
    let list = "/api/v1/persistentvolumes";
    let Ok(volumes) = api.list(list) else {
        let records =
            Path::new("/var/lib/kubelet").join(local_volumes::RECORDS).read_dir().into_iter().flatten().flatten();
        let own = records.filter_map(|record| api.find(&format!("{list}/{}", record.file_name().display())).ok()?);
        return own.filter_map(|volume| pv_problem(&volume, node)).collect();
    };
    volumes.iter().filter_map(|volume| pv_problem(volume, node)).collect()
}

fn pv_problem(volume: &Value, node: &str) -> Option<String> {
    let (annotations, name) = (&volume["metadata"]["annotations"], api::meta::name(volume));
    let state = annotations[MOVE].as_str().map(|text| serde_json::from_str::<Value>(text).unwrap_or_default());
    let spec = &volume["spec"];
    // `limited_volume_problems` has already reported these volumes.
    let is_named = spec["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchFields"][0]["values"][0] == node
        && spec["local"]["path"]
            .as_str()
            .map(Path::new)
            .is_some_and(|it| it.starts_with(DEFAULT_PARENT) && it.is_file());
    if state.is_some_and(|state| state["phase"] != "Moved") || !annotations[MOVE_SOURCE_ANNOTATION].is_null() {
        Some(format!("it would start pods on PersistentVolume {name}, which is being moved: finish or abort the move"))
    } else {
        (annotations[api::volumes::PROVISIONED_BY] == limited::PROVISIONER && !is_named)
            .then(|| format!("it does not support the limited PersistentVolume {name}: {TO_DIRECTORY}, or delete it"))
    }
}

/// Reads only the node's own pods and their volumes, which a worker's credentials allow.
fn unsupported_volumes(api: &Api, node: &str) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for pod in api.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"))? {
        let namespace = pod["metadata"]["namespace"].as_str().unwrap_or_default();
        for volume in each(&pod["spec"]["volumes"]) {
            let name = api::meta::name(&pod);
            let ephemeral = volume.get("ephemeral").and(volume["name"].as_str()).map(|own| format!("{name}-{own}"));
            let claim = match volume["persistentVolumeClaim"]["claimName"].as_str().or(ephemeral.as_deref()) {
                Some(claim) => api.find(&format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}"))?,
                None => None,
            };
            let bound = match claim.as_ref().and_then(|claim| claim["spec"]["volumeName"].as_str()) {
                Some(bound) => api.find(&format!("/api/v1/persistentvolumes/{bound}"))?,
                None => None,
            };
            let problem = volume_problem(volume, &bound.unwrap_or_default());
            found.extend(problem.map(|problem| format!("pod {namespace}/{name} {problem}")));
        }
    }
    Ok(found)
}

/// `bound` is the PV behind the pod's volume, or null.
fn volume_problem(volume: &Value, bound: &Value) -> Option<&'static str> {
    let is_default_class = bound["metadata"]["annotations"][api::volumes::PROVISIONED_BY] == api::volumes::LOCAL;
    if CLOUD_VOLUMES.iter().any(|kind| !volume[kind].is_null() || !bound["spec"][kind].is_null()) {
        Some("uses an in-tree cloud volume: delete the pod")
    } else if is_default_class && !bound["spec"]["local"].is_null() {
        Some("uses a local PV of the default class, to which fsGroup would be applied again: drain the node")
    } else {
        None
    }
}

fn finalizer_problem(service: &Value) -> Option<String> {
    let metadata = &service["metadata"];
    let is_held = each(&metadata["finalizers"]).any(|name| name == "service.kubernetes.io/load-balancer-cleanup");
    let is_built_in = !metadata["annotations"]["coxswain.io/load-balancer-finalizer"].is_null();
    let (namespace, name) = (metadata["namespace"].as_str()?, metadata["name"].as_str()?);
    (is_held && is_built_in).then(|| {
        format!(
            "it would never remove the load-balancer-cleanup finalizer of Service {namespace}/{name}: run the \
             controller manager once without --load-balancer-addresses"
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn releases_are_recognized_by_their_version_and_help() {
        for (version, help, expected) in [
            ("kubeadm v1.36.0+coxswain\n", "Founds, joins, upgrades", Generation::V0_1_0),
            ("kubeadm v1.36.0+coxswain\n", "Create, join, upgrade", Generation::V0_1_1),
            ("kubeadm v1.36.0+coxswain.0.2.0.5fa2c5be0000\n", "Create, join, upgrade", Generation::Later),
        ] {
            assert_eq!(Generation::of(version, help), expected);
        }
    }

    #[test]
    fn only_unknown_settings_prevent_a_rollback() {
        for (error, expected) in [
            ("error: invalid file: unknown field `monitoring`, expected one of a", Some("unknown field `monitoring`")),
            ("error: mode must be iptables or nftables", Some("the proxy mode must be iptables or nftables")),
            ("error: cannot read /etc/kubernetes/scheduler.yaml", None),
        ] {
            assert_eq!(unknown_setting(error).as_deref(), expected);
        }
    }

    #[test]
    fn p521_keys_and_a_p384_service_account_key_are_unsupported() -> anyhow::Result<()> {
        use base64::Engine as _;
        let dir = tempfile::tempdir()?;
        std::fs::create_dir(dir.path().join("etcd"))?;
        for (file, curve) in [("sa.key", P384_OID), ("ca.crt", P384_OID), ("etcd/ca.crt", P521_OID)] {
            // A SubjectPublicKeyInfo of an EC key with a one-byte point.
            let head = [0x30, 0x16, 0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
            let der = base64::prelude::BASE64_STANDARD.encode([&head, curve, &[0x03, 0x02, 0x00, 0x04]].concat());
            let pem = format!("-----BEGIN PUBLIC KEY-----\n{der}\n-----END PUBLIC KEY-----\n");
            std::fs::write(dir.path().join(file), pem)?;
        }
        let found = unsupported_keys(dir.path());
        assert!(matches!(&found[..], [sa, etcd] if sa.contains("P-384") && etcd.contains("P-521")), "{found:?}");
        Ok(())
    }

    #[test]
    fn cloud_volumes_and_local_volumes_of_the_default_class_are_unsupported() {
        let default_class = |spec: Value| json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "coxswain.io/local"}}, "spec": spec});
        let claim = json!({"persistentVolumeClaim": {"claimName": "a"}});
        for (volume, bound, expected) in [
            (json!({"cinder": {}}), Value::Null, Some("cloud")),
            (claim.clone(), json!({"spec": {"azureDisk": {}}}), Some("cloud")),
            (claim.clone(), default_class(json!({"local": {}})), Some("fsGroup")),
            (claim.clone(), default_class(json!({"hostPath": {}})), None),
            (claim, json!({"spec": {"local": {}}}), None),
        ] {
            let problem = volume_problem(&volume, &bound);
            assert_eq!(problem.is_some(), expected.is_some(), "{volume} {bound}");
            assert!(problem.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }

    #[test]
    fn a_cloud_controllers_finalizer_is_left_to_it() {
        let finalizers = ["service.kubernetes.io/load-balancer-cleanup"];
        let mut service = json!({"metadata": {"namespace": "a", "name": "b", "finalizers": finalizers}});
        assert_eq!(finalizer_problem(&service), None);
        service["metadata"]["annotations"] = json!({"coxswain.io/load-balancer-finalizer": "true"});
        assert!(finalizer_problem(&service).is_some_and(|text| text.contains("a/b")));
    }

    #[test]
    fn limited_volumes_and_unfinished_moves_are_unsupported() -> anyhow::Result<()> {
        for (annotations, expected) in [
            (json!({api::volumes::PROVISIONED_BY: api::volumes::LOCAL}), None),
            (json!({api::volumes::PROVISIONED_BY: limited::PROVISIONER}), Some("limited")),
            (json!({MOVE: r#"{"phase": "Paused"}"#}), Some("being moved")),
            (json!({MOVE_SOURCE_ANNOTATION: "pvc-1"}), Some("being moved")),
            (json!({MOVE: r#"{"phase": "Moved"}"#}), None),
        ] {
            let problem = pv_problem(&json!({"metadata": {"annotations": annotations}}), "n");
            assert_eq!(problem.is_some(), expected.is_some(), "{annotations}");
            assert!(problem.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
        let dir = tempfile::tempdir()?;
        std::fs::create_dir(dir.path().join("pvc-1")).and(std::fs::write(dir.path().join("pvc-2"), ""))?;
        assert!(matches!(&limited_volume_problems(dir.path())[..], [only] if only.contains("pvc-2")));
        Ok(())
    }
}
