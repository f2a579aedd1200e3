//! Rotates the ServiceAccount key. Every control-plane node applies a stage before the next one starts.
//!
//! The command publishes the state in a Secret, which exists only during a rotation. `kube-certs` writes the key files from
//! it, and API servers reload them. The Secret is encrypted with the front-proxy CA's key, which only control-plane nodes
//! have: the old ServiceAccount key would not do, since it may have leaked.

mod state;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use host_setup::rest::{Api, SECRETS, each};
use host_setup::{files, system};
use jiff::Timestamp;
use serde_json::{Value, json};

pub use self::state::Stage;
use self::state::{ORDER, Rotation, key_id};
use crate::cluster_state::ClusterState;
use crate::config::Host;
use crate::shared_keys::{self, Files};
use crate::{ca_rotation, paths, token};

pub const SECRET: &str = "kubeadm-sa";
const STATE_DATA_KEY: &str = "rotation.json";
const KEY: &str = "pki/sa.key";
const PUBLIC_KEY_FILE: &str = "pki/sa.pub";
/// The Node annotation with the stage that a control-plane node has applied.
const APPLIED: &str = "coxswain.io/service-account-key";
const TIMEOUT: Duration = Duration::from_secs(180);

fn encryption_key() -> anyhow::Result<String> {
    files::text(paths::etc("pki/front-proxy-ca.key"))
}

/// Returns the rotation in progress, and the resourceVersion of its Secret.
fn published_rotation(api: &Api) -> anyhow::Result<Option<(Rotation, Value)>> {
    let Some(secret) = api.find(&format!("{SECRETS}/{SECRET}"))? else { return Ok(None) };
    let text = shared_keys::decrypt(&secret, &encryption_key()?)?.remove(STATE_DATA_KEY).unwrap_or_default();
    let rotation = serde_json::from_str(&text).with_context(|| format!("invalid Secret kube-system/{SECRET}"))?;
    Ok(Some((rotation, secret["metadata"]["resourceVersion"].clone())))
}

/// Fails if another command has published since `version`. Returns the new resourceVersion.
fn publish(api: &Api, rotation: &Rotation, version: Option<Value>) -> anyhow::Result<Value> {
    let state = Files::from([(STATE_DATA_KEY.to_owned(), json!(rotation).to_string())]);
    let mut secret = shared_keys::encrypt(SECRET, &state, &encryption_key()?);
    let written = match version {
        Some(version) => {
            secret["metadata"]["resourceVersion"] = version;
            api.put(&format!("{SECRETS}/{SECRET}"), &secret)?
        }
        None => api.post(SECRETS, &secret)?,
    };
    Ok(written["metadata"]["resourceVersion"].clone())
}

/// Applies the published stage on this control-plane node. Called by `kube-certs`.
pub fn apply_stage(api: &Api, host: &Host) -> anyhow::Result<()> {
    let Some((rotation, _)) = published_rotation(api)? else { return Ok(()) };
    files::write_if_changed(&paths::etc(PUBLIC_KEY_FILE), &rotation.public_keys()?, files::PUBLIC_MODE)?;
    files::write_if_changed(&paths::etc(KEY), rotation.signing_key(), files::PRIVATE)?;
    let (node, fingerprint) = (format!("/api/v1/nodes/{}", host.name()), rotation.fingerprint()?);
    if api.get(&node)?["metadata"]["annotations"][APPLIED] == *fingerprint {
        return Ok(());
    }
    system::retry(TIMEOUT / 12, || check_keys_loaded(host, host.address(), &rotation))?;
    if rotation.stage != Stage::Trust {
        // Restart the controller manager: it reads the key only at startup, and its controllers hold tokens.
        system::reset_start_limit(&["kube-controller-manager"]);
        system::systemctl("try-restart", &["kube-controller-manager"])?;
    }
    tracing::info!(stage = ?rotation.stage, "applied ServiceAccount key rotation stage");
    api.merge(&node, &json!({"metadata": {"annotations": {APPLIED: fingerprint}}})).map(drop)
}

/// Asks one API server which keys it accepts, and which it signs with.
fn check_keys_loaded(host: &Host, server: SocketAddr, rotation: &Rotation) -> anyhow::Result<()> {
    let api = host.api_at(server)?;
    let keys = api.get("/openid/v1/jwks")?;
    let accepts = |key: &str| key_id(key).map(|id| each(&keys["keys"]).any(|key| key["kid"] == *id));
    ensure!(accepts(&rotation.new_key)?, "kube-apiserver does not accept the new key");
    ensure!(
        rotation.stage != Stage::Finish || !accepts(&rotation.old_key)?,
        "kube-apiserver still accepts the old key"
    );
    if rotation.stage == Stage::Sign {
        let request = json!({"spec": {"audiences": [SECRET], "expirationSeconds": 600}});
        let issued = api.post("/api/v1/namespaces/kube-system/serviceaccounts/default/token", &request)?;
        let token = issued["status"]["token"].as_str().unwrap_or_default();
        ensure!(rotation.is_new_token(token), "kube-apiserver still signs with the old key");
    }
    Ok(())
}

fn check_stage_applied(host: &Host, rotation: &Rotation) -> anyhow::Result<()> {
    let (api, fingerprint) = (host.api()?, rotation.fingerprint()?);
    for (name, server) in ClusterState::fetch(&api)?.servers {
        ensure!(
            api.get(&format!("/api/v1/nodes/{name}"))?["metadata"]["annotations"][APPLIED] == *fingerprint,
            "{name} has not applied the current ServiceAccount keys: upgrade it, check `journalctl -u kube-certs` \
             there, or run `kubeadm remove-node {name}` if it is permanently lost"
        );
        check_keys_loaded(host, server, rotation).context(name)?;
    }
    Ok(())
}

/// Fails while control-plane nodes may have different keys.
pub fn check_all_applied(host: &Host) -> anyhow::Result<()> {
    published_rotation(&host.api()?)?.map_or(Ok(()), |(rotation, _)| check_stage_applied(host, &rotation))
}

fn check_old_key_is_unused(api: &Api, rotation: &Rotation) -> anyhow::Result<()> {
    let (mut users, mut last) = (Vec::new(), None);
    let key = |object: &Value| format!("{}/{}", api::meta::namespace(object), api::meta::name(object));
    for pod in api.list_paged("/api/v1/pods") {
        let pod = pod?;
        last = last.max(rotation.token_renewal_deadline(&pod).map(|time| (time, key(&pod))));
    }
    if let Some((time, name)) = last.filter(|(time, _)| *time > Timestamp::now()) {
        users.push(format!("pods such as {name} may use it until {time:.0}: wait, or recreate them"));
    }
    for secret in api.list_paged("/api/v1/secrets?fieldSelector=type%3Dkubernetes.io%2Fservice-account-token") {
        let secret = secret?;
        let token = BASE64_STANDARD.decode(secret["data"]["token"].as_str().unwrap_or_default()).unwrap_or_default();
        if !token.is_empty() && !rotation.is_new_token(&String::from_utf8_lossy(&token)) {
            users.push(format!("Secret {} holds an old token: recreate it and update its users", key(&secret)));
        }
    }
    ensure!(users.is_empty(), "the old key is still in use (--force revokes it anyway):\n  {}", users.join("\n  "));
    Ok(())
}

fn begin(host: &Host) -> anyhow::Result<Rotation> {
    let args = || host.cluster.api_server.extra_args.iter().chain(&host.cluster.controller_manager.extra_args);
    for (flag, file) in
        [("signing-key-file", KEY), ("private-key-file", KEY), ("signing-endpoint", KEY), ("key-file", PUBLIC_KEY_FILE)]
    {
        let (flag, file) = (format!("service-account-{flag}"), paths::etc(file));
        let given = Vec::from_iter(args().filter(|arg| arg.name == flag));
        ensure!(
            given.is_empty() || given.iter().any(|arg| file.to_str() == Some(arg.value.as_str())),
            "extraArgs sets {flag}, so kubeadm does not manage the ServiceAccount key"
        );
    }
    let (new_key, _) = pki::authority::service_account_keys_with(host.key_algorithm())?;
    Rotation::new(files::text(paths::etc(KEY))?, files::text(paths::etc(PUBLIC_KEY_FILE))?, new_key)
}

pub fn run(host: &Host, stage: Stage, force: bool, dry_run: bool) -> anyhow::Result<()> {
    let api = host.api()?;
    let (before, version) = published_rotation(&api)?.unzip();
    ensure!(before.is_some() || stage == Stage::Trust, "no rotation is in progress; {ORDER}");
    let mut after = before.as_ref().map_or_else(|| begin(host), |before| before.advance(stage))?;
    if let Some(before) = before.filter(|before| before.stage != stage) {
        check_stage_applied(host, &before)?;
        match stage {
            Stage::Sign => ca_rotation::delete_finished_secret(&api, host, dry_run)?,
            Stage::Finish if !force => check_old_key_is_unused(&api, &before)?,
            _ => {}
        }
    }
    if dry_run {
        println!("[rotate-sa] this stage can run");
        return Ok(());
    }
    // The uploaded keys would be outdated for a control-plane node that joins with them.
    let uploaded = format!("{SECRETS}/{}", token::CERTS_SECRET);
    api.delete(&uploaded)?;
    let version = publish(&api, &after, version)?;
    println!("[rotate-sa] waiting for all control-plane nodes");
    system::retry(TIMEOUT, || check_stage_applied(host, &after))?;
    match stage {
        Stage::Trust => println!("[rotate-sa] both keys are accepted; next, run `kubeadm certs rotate-sa sign`"),
        Stage::Sign => {
            after.signing_since.get_or_insert_with(Timestamp::now);
            publish(&api, &after, Some(version))?;
            println!("[rotate-sa] the new key signs; in an hour, run `kubeadm certs rotate-sa finish`");
        }
        Stage::Finish => {
            api.delete(&uploaded)?;
            api.delete(&format!("{SECRETS}/{SECRET}"))?;
            println!("[rotate-sa] the old key is revoked; take a new backup, since older ones would bring it back");
        }
    }
    Ok(())
}
