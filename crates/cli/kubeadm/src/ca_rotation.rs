//! Rotates the cluster CA in three stages. Every host applies a stage before the next one starts.
//!
//! | after | trusted CAs, the signer first |
//! |---|---|
//! | `trust` | old, new |
//! | `sign` | new, old |
//! | `finish` | new |
//!
//! Control-plane nodes read the bundle and keys from a Secret encrypted with the ServiceAccount key, which only they have.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use host_setup::rest::{Api, SECRETS};
use host_setup::{files, system};
use jiff::Timestamp;
use serde_json::json;

use crate::config::Host;
use crate::shared_keys::{self, Files};
use crate::{addons, cluster_state, paths, token};

const SECRET: &str = "kubeadm-ca";
/// The Node annotation with the public key hashes of the CA bundle that the host has applied.
pub const APPLIED_CAS_ANNOTATION: &str = "coxswain.io/authorities";
const BUNDLE: &str = "pki/ca.crt";
const KEY: &str = "pki/ca.key";
const NEXT_KEY: &str = "next.key";
/// How long all hosts usually take to apply a stage.
const TYPICAL_DURATION: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Stage {
    /// Generate a new CA and make every node trust both the old and the new CA
    Trust,
    /// Sign with the new CA and renew the certificates of every node
    Sign,
    /// Remove the old CA from every node's trust bundle
    Finish,
}

impl Stage {
    fn description(self) -> &'static str {
        match self {
            Self::Trust => "generate a new CA and make every node trust both the old and the new CA",
            Self::Sign => "sign with the new CA and renew the certificates of every node",
            Self::Finish => "remove the old CA from every node's trust bundle",
        }
    }
}

fn encryption_key() -> anyhow::Result<String> {
    files::text(paths::etc("pki/sa.key"))
}

/// Returns the CA files that control-plane nodes must have, or `None` before the first rotation.
pub fn published_ca_files(api: &Api) -> anyhow::Result<Option<Files>> {
    let Some(secret) = api.find(&format!("{SECRETS}/{SECRET}"))? else { return Ok(None) };
    let mut published = shared_keys::decrypt(&secret, &encryption_key()?)?;
    if let Some(bundle) = published.get_mut(BUNDLE) {
        *bundle = with_redated_cas(bundle, &files::text(paths::CA).unwrap_or_default());
    }
    Ok(Some(published))
}

/// Replaces each CA in `bundle` of which `own` has a version that was reissued with an earlier start.
fn with_redated_cas(bundle: &str, own: &str) -> String {
    let parse = |pem| Some((pem, pki::inspect::facts(pem).ok()?));
    let mut result = bundle.to_owned();
    for (pem, facts) in pki::inspect::each(bundle).filter_map(parse) {
        let mut versions = pki::inspect::each(own).filter_map(parse).filter(|(_, other)| other.pin == facts.pin);
        if let Some((redated, _)) = versions.find(|(_, other)| other.not_before < facts.not_before) {
            result = result.replace(pem, redated);
        }
    }
    result
}

/// Gives workers and joining hosts this host's redated CAs, in place of those in the cluster's `bundle`.
pub fn publish_redated_cas(api: &Api, host: &Host, bundle: &str) -> anyhow::Result<()> {
    let redated = with_redated_cas(bundle, &files::text(paths::CA)?);
    if redated == bundle { Ok(()) } else { publish_bundle(api, host, &redated) }
}

fn publish_bundle(api: &Api, host: &Host, bundle: &str) -> anyhow::Result<()> {
    addons::apply(api, host, bundle, false)?;
    api.merge(cluster_state::PATH, &json!({"data": {"ca.crt": bundle}})).map(drop)
}

/// Returns the CA files after a stage. Repeating a stage changes nothing.
fn files_after_stage(
    mut state: Files,
    stage: Stage,
    algorithm: pki::key::Algorithm,
    lifetime: jiff::SignedDuration,
    now: Timestamp,
) -> anyhow::Result<Files> {
    let bundle: Vec<String> = pki::inspect::each(&state[BUNDLE]).map(|pem| format!("{}\n", pem.trim_end())).collect();
    let bundle = match (stage, &bundle[..], state.contains_key(NEXT_KEY)) {
        (Stage::Trust, [old], _) => {
            // With the same subject as the old CA, clients would verify against the wrong key.
            let new =
                pki::Authority::create_with(&format!("kubernetes-{}", now.as_second()), algorithm, lifetime, now)?;
            state.insert(NEXT_KEY.to_owned(), new.key_pem);
            format!("{old}{}", new.cert_pem)
        }
        (Stage::Sign, [old, new], true) => {
            let key = state.remove(NEXT_KEY).context("the private key of the new CA is missing")?;
            state.insert(KEY.to_owned(), key);
            format!("{new}{old}")
        }
        (Stage::Finish, [new, ..], false) => new.clone(),
        (Stage::Trust, _, true) | (Stage::Sign, [_, _], false) => return Ok(state),
        _ => bail!("CA rotation stages must run in this order: trust, sign, finish"),
    };
    state.insert(BUNDLE.to_owned(), bundle);
    Ok(state)
}

fn check_all_applied(host: &Host, bundle: &str) -> anyhow::Result<()> {
    let pins = cluster_state::pins(bundle).join(",");
    let mut nodes = host.api()?.list("/api/v1/nodes")?;
    nodes.retain(|node| node["metadata"]["annotations"][APPLIED_CAS_ANNOTATION] != *pins);
    let names: Vec<&str> = nodes.iter().filter_map(|node| node["metadata"]["name"].as_str()).collect();
    ensure!(
        names.is_empty(),
        "nodes have not applied the current CA bundle: {}; check `journalctl -u kube-certs` on them, or run `kubeadm \
         remove-node NAME` for any that is permanently lost",
        names.join(", ")
    );
    Ok(())
}

/// Deletes the Secret of a finished rotation, which a new ServiceAccount key could not decrypt. Fails during a rotation.
pub fn delete_finished_secret(api: &Api, host: &Host, dry_run: bool) -> anyhow::Result<()> {
    let Some(state) = published_ca_files(api)? else { return Ok(()) };
    ensure!(cluster_state::pins(&state[BUNDLE]).len() == 1, "a CA rotation is in progress: finish it first");
    check_all_applied(host, &state[BUNDLE])?;
    if dry_run { Ok(()) } else { api.delete(&format!("{SECRETS}/{SECRET}")).map(drop) }
}

pub fn run(host: &Host, stage: Stage, dry_run: bool) -> anyhow::Result<()> {
    let api = host.api()?;
    let own = || {
        shared_keys::read(host).map(|all| all.into_iter().filter(|(name, _)| name == BUNDLE || name == KEY).collect())
    };
    let before = published_ca_files(&api)?.map_or_else(own, Ok)?;
    let after =
        files_after_stage(before.clone(), stage, host.key_algorithm(), host.authority_validity(), Timestamp::now())?;
    if after != before {
        check_all_applied(host, &before[BUNDLE])?;
    }
    if dry_run {
        let description = if after == before {
            "wait for all nodes to apply this stage, which has already been started"
        } else {
            stage.description()
        };
        println!("[rotate-ca] would {description}");
        return Ok(());
    }
    if after != before {
        api.delete(&format!("{SECRETS}/{}", token::CERTS_SECRET))?;
        api.apply(&shared_keys::encrypt(SECRET, &after, &encryption_key()?))?;
    }
    system::retry(TIMEOUT, || publish_bundle(&host.api()?, host, &after[BUNDLE]))?;
    if let Err(late) = system::retry(TYPICAL_DURATION, || check_all_applied(host, &after[BUNDLE])) {
        println!("[rotate-ca] still waiting: {}", late.root_cause());
        system::retry(TIMEOUT, || check_all_applied(host, &after[BUNDLE]))?;
    }
    if matches!(stage, Stage::Finish) {
        println!("[rotate-ca] take a new backup: older backups use the old CA, which nodes no longer trust");
    }
    println!("[rotate-ca] all nodes have applied this stage");
    Ok(())
}

#[cfg(test)]
mod tests {
    use pki::authority::AUTHORITY_LIFETIME as LIFETIME;

    use super::*;

    #[test]
    fn the_key_belongs_to_the_first_ca_and_no_stage_can_be_skipped() {
        let now = Timestamp::UNIX_EPOCH;
        let old = pki::Authority::create("old", now).expect("made");
        let mut state = Files::from([(BUNDLE.to_owned(), old.cert_pem), (KEY.to_owned(), old.key_pem)]);
        let stages = [
            (Stage::Sign, Stage::Trust, "old", 2),
            (Stage::Finish, Stage::Sign, "kubernetes-0", 2),
            (Stage::Trust, Stage::Finish, "kubernetes-0", 1),
        ];
        for (too_early, stage, signer, trusted) in stages {
            assert!(
                files_after_stage(state.clone(), too_early, Default::default(), LIFETIME, now).is_err(),
                "{too_early:?}"
            );
            state = files_after_stage(state, stage, Default::default(), LIFETIME, now).expect("in order");
            assert_eq!(
                files_after_stage(state.clone(), stage, Default::default(), LIFETIME, now).ok().as_ref(),
                Some(&state)
            );
            let authority =
                pki::Authority::load(&pki::CertAndKey { cert_pem: state[BUNDLE].clone(), key_pem: state[KEY].clone() });
            assert!(state[BUNDLE].starts_with(authority.expect("a pair").cert_pem()));
            assert_eq!(
                (
                    &*pki::inspect::facts(&state[BUNDLE]).expect("read").common_name,
                    cluster_state::pins(&state[BUNDLE]).len()
                ),
                (signer, trusted)
            );
        }
    }
}
