//! ServiceAccounts and their tokens, bootstrap tokens, aggregated ClusterRoles, and kubelet CSRs.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::meta;
use controller_manager::authorities::SigningCa;
use controller_manager::flags::Flags;
use controller_manager::signer::Signer;
use controllers::legacy_token::{INVALID_SINCE, TRACKING_MAP};
use http::request::Parts;
use jiff::SignedDuration;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use super::{Answer, EMPTY, NAMESPACE, SHORT_LIVED, Scenario};
use crate::clock;
use crate::convergence::{condition, items, unless};
use crate::kubelet::Nodes;
use crate::store::{Change, Store};
use crate::verbs::{Api, Patch, of};
use crate::world::World;

pub const SCENARIO: Scenario = Scenario {
    name: "accounts",
    controllers:
        "serviceaccount serviceaccount-token root-ca-cert-publisher clusterrole-aggregation csrsigning csrapproving
        csrcleaner bootstrapsigner tokencleaner legacy-service-account-token-cleaner",
    kinds: "namespaces serviceaccounts secrets configmaps clusterroles certificatesigningrequests",
    flags: &["--legacy-service-account-token-clean-up-period=10s"],
    configure,
    begin,
    act: |world, _| (0..2).for_each(|_| act(world)),
    answers: review,
    expectations: &[
        ("namespaces", namespace),
        ("secrets", secret),
        ("secrets", unused_token),
        ("configmaps", signatures),
        ("clusterroles", role),
        (REQUESTS, request),
    ],
    forbids,
    ..EMPTY
};

const REQUESTS: &str = "certificatesigningrequests";
const ROOT: (&str, &str) = (NAMESPACE, "kube-root-ca.crt");
const ACCOUNT: &str = "kubernetes.io/service-account.name";
/// The user who may request a kubelet certificate.
const BOOTSTRAP_USER: &str = "system:bootstrap:abcdef";

fn configure(flags: &mut Flags) {
    let pair = pki::Authority::create("test", clock::now()).expect("an authority");
    let authority = pki::Authority::load(&pair).expect("an authority");
    let (authority, signers) = (
        Arc::new(SigningCa::from(authority)),
        ["kubernetes.io/kube-apiserver-client", "kubernetes.io/kube-apiserver-client-kubelet"],
    );
    flags.authorities = signers.map(|signer| (signer, authority.clone())).into();
    flags.signer = Some(Arc::new(Signer::load(pair.key_pem.as_bytes()).expect("a key")));
    flags.root_ca = Some("root".to_owned());
}

fn begin(world: &Arc<World>, _: &Arc<Nodes>) {
    world.make("configmaps", "kube-public", json!({"metadata": {"name": "cluster-info"}, "data": {"kubeconfig": "a"}}));
    world.make(
        "configmaps",
        "kube-system",
        json!({"metadata": {"name": TRACKING_MAP}, "data": {"since": "2020-01-01"}}),
    );
    let rule = json!({"clusterRoleSelectors": [{"matchLabels": {"part": "yes"}}]});
    world.make("clusterroles", "", json!({"metadata": {"name": "whole"}, "aggregationRule": rule}));
}

fn act(world: &World) {
    let name = world.rng.one(["aaaaaa", "bbbbbb"]);
    match world.rng.within(0..11) {
        0 | 1 => {
            world.make(
                "serviceaccounts",
                NAMESPACE,
                json!({"metadata": {"name": name}, "secrets": [{"name": "aaaaaa"}]}),
            );
            let metadata = json!({"name": name, "annotations": {ACCOUNT: name}});
            world.make(
                "secrets",
                NAMESPACE,
                json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"}),
            );
        }
        2 => world.delete("serviceaccounts", (NAMESPACE, world.rng.one([name, "default"]))),
        3 if world.rng.percent(50) => world.delete("configmaps", ROOT),
        3 => world.patch("configmaps", ROOT, json!({"data": {"ca.crt": "another"}})),
        4 | 5 => bootstrap_token(world, name),
        6 => {
            let verbs = json!([{"apiGroups": [""], "resources": [name], "verbs": ["get"]}]);
            world.make(
                "clusterroles",
                "",
                json!({"metadata": {"name": name, "labels": {"part": "yes"}}, "rules": verbs}),
            );
        }
        7 => world.delete("clusterroles", ("", name)),
        8 => world.delete("namespaces", ("", SHORT_LIVED)),
        9 => super::create_namespaces(world),
        _ => request_certificate(world),
    }
}

/// Creates the token if it is missing, and then changes or removes its expiration.
fn bootstrap_token(world: &World, id: &str) {
    let (name, bytes) = (format!("bootstrap-token-{id}"), |text: &str| ByteString(text.into()));
    let end = world.rng.percent(60).then(|| bytes(&meta::format_time(clock::now() + world.rng.millis(0..20_000))));
    let data = json!({"token-id": bytes(id), "token-secret": bytes(id), "usage-bootstrap-signing": bytes("true")});
    let token = json!({"metadata": {"name": name}, "type": "bootstrap.kubernetes.io/token", "data": data});
    world.make("secrets", "kube-system", token);
    world.patch("secrets", ("kube-system", &name), json!({"data": {"expiration": end}}));
}

fn request_certificate(world: &World) {
    let (pem, _) =
        pki::request::generate_csr(&pki::Leaf::client("system:node:a", Some("system:nodes")), Default::default())
            .expect("a request");
    let name = format!("csr-{}", world.rng.next_u64());
    let spec = json!({"request": ByteString(pem.into()), "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
        "usages": ["digital signature", "client auth"], "username": world.rng.one([BOOTSTRAP_USER, "stranger"])});
    world.make(REQUESTS, "", json!({"metadata": {"name": name}, "spec": spec}));
    if world.rng.percent(30) {
        let long_ago = meta::format_time(clock::now() - SignedDuration::from_mins(59));
        let denied =
            json!({"status": {"conditions": [{"type": "Denied", "status": "True", "lastUpdateTime": long_ago}]}});
        world.api.lock().patch(of(REQUESTS), ("", &name), "approval", &Patch::Merge(denied)).expect("it is there");
    }
}

fn review(_: &World, parts: &Parts, body: &[u8]) -> Answer {
    let is_review = parts.uri.path().ends_with("/subjectaccessreviews");
    let mut review: Value = is_review.then(|| serde_json::from_slice(body).expect("JSON"))?;
    review["status"]["allowed"] = (review["spec"]["user"] == BOOTSTRAP_USER).into();
    Some(Ok(review))
}

fn namespace(api: &Api, namespace: &Value) -> Vec<String> {
    let get = |plural, name| api.store.get(of(plural), meta::name(namespace), name);
    let has_root = get("configmaps", ROOT.1).is_some_and(|root| root["data"]["ca.crt"] == "root");
    unless(has_root && get("serviceaccounts", "default").is_some(), namespace)
}

/// Returns the ServiceAccount that the token Secret belongs to.
fn account<'a>(store: &'a Store, secret: &Value) -> Option<&'a Value> {
    let uid = meta::annotation(secret, "kubernetes.io/service-account.uid");
    let account = store.named("serviceaccounts", &meta::annotation(secret, ACCOUNT)?.into())?;
    uid.is_none_or(|uid| uid == meta::uid(account)).then_some(account)
}

fn secret(api: &Api, secret: &Value) -> Vec<String> {
    match meta::namespace(secret) {
        NAMESPACE => unless(account(&api.store, secret).is_some() && secret["data"]["token"].is_string(), secret),
        _ => unless(secret["data"]["expiration"].is_null(), secret),
    }
}

/// A token that its ServiceAccount lists is invalidated. The token `bbbbbb` is never listed.
fn unused_token(api: &Api, secret: &Value) -> Vec<String> {
    let lists = |account: &Value| account["secrets"][0]["name"] == meta::name(secret);
    let is_invalid = secret["metadata"]["labels"][INVALID_SINCE].is_string();
    unless(
        if is_invalid { meta::name(secret) == "aaaaaa" } else { !account(&api.store, secret).is_some_and(lists) },
        secret,
    )
}

fn signatures(api: &Api, map: &Value) -> Vec<String> {
    let tokens = api.store.each("secrets").filter_map(|secret| meta::name(secret).strip_prefix("bootstrap-token-"));
    let keys = map["data"].as_object().into_iter().flatten().filter_map(|(key, _)| key.strip_prefix("jws-kubeconfig-"));
    unless(meta::name(map) != "cluster-info" || tokens.eq(keys), map)
}

fn role(api: &Api, role: &Value) -> Vec<String> {
    let parts = BTreeSet::from_iter(api.store.each("clusterroles").map(meta::name).filter(|name| *name != "whole"));
    let granted = items(&role["rules"]).filter_map(|rule| rule["resources"][0].as_str());
    unless(meta::name(role) != "whole" || parts == granted.collect(), role)
}

fn request(_: &Api, request: &Value) -> Vec<String> {
    let is_right = request["status"]["certificate"].is_string() == (request["spec"]["username"] == BOOTSTRAP_USER);
    unless(is_right && condition(request, "Denied", "True").is_none(), request)
}

/// Forbids wrong deletions of objects that only controllers delete in this scenario.
fn forbids(then: &Store, change: &Change, _: &[Change]) -> Option<String> {
    if change.removed("configmaps").is_some_and(|map| meta::namespace(map) == SHORT_LIVED) {
        let is_alive = then.named("namespaces", &SHORT_LIVED.into()).is_some_and(|of| !meta::is_deleting(of));
        return is_alive.then(|| "a namespace is emptied in the place of its predecessor".to_owned());
    }
    let secret = change.removed("secrets")?;
    let is_good = match meta::namespace(secret) {
        NAMESPACE => account(then, secret).is_some() && secret["data"]["token"].is_string(),
        _ => secret["data"]["expiration"].is_null(),
    };
    is_good.then(|| format!("{} is deleted, though it is good", meta::name(secret)))
}
