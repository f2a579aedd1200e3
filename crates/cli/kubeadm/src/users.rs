//! Users with client certificates. Their role bindings are the only record of them, and a cutoff under their name
//! revokes their certificates.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use host_setup::rest::{Api, each};
use host_setup::{certs, files};
use jiff::{SignedDuration, Timestamp};
use pki::layout::Ca;
use serde::Serialize;
use serde_json::{Value, json};

use crate::config::Host;
use crate::{paths, revocation};

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
/// Marks the bindings that `add` manages, with the time at which the user's last certificate expires.
const EXPIRES_ANNOTATION: &str = "coxswain.io/user-expires";
/// The key of a user's cutoff is this and the name in hexadecimal, because ConfigMap keys allow few characters.
const CUTOFF_PREFIX: &str = "_user.";
const MAX_NAME_BYTES: usize = 120;
/// The cluster's own certificates have these names, and it would not work without them.
const RESERVED_PREFIXES: [&str; 5] =
    ["system:", "kubernetes-admin", "kubernetes-super-admin", "kube-apiserver", "front-proxy-client"];

/// A ClusterRole in some namespaces, or in the whole cluster if there are none.
pub struct Grant<'a> {
    pub role: &'a str,
    pub namespaces: &'a [String],
}

#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct User {
    pub name: String,
    pub roles: BTreeSet<String>,
    /// `*` stands for the whole cluster.
    pub namespaces: BTreeSet<String>,
    pub expires: Option<Timestamp>,
    /// Certificates from before this time are rejected.
    pub revoked: Option<Timestamp>,
}

pub fn parse_name(name: &str) -> Result<String, String> {
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
        return Err(format!("a user name must have 1 to {MAX_NAME_BYTES} bytes, and no control characters"));
    }
    if RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return Err("this name is reserved for the cluster's own certificates".to_owned());
    }
    Ok(name.to_owned())
}

/// Returns a kubeconfig with a new client certificate.
pub fn kubeconfig(host: &Host, name: &str, groups: &[String], validity: SignedDuration) -> anyhow::Result<String> {
    ensure!(validity.is_positive(), "--validity-period must be greater than 0");
    let now = Timestamp::now();
    let authority = certs::load_ca(paths::PKI.as_ref(), Ca::Cluster, now)?.with_key_algorithm(host.key_algorithm());
    let (pair, server) =
        (authority.issue_user(name, groups, validity, now)?, format!("https://{}", host.public_endpoint()));
    Ok(pki::kubeconfig::render(&host.cluster.cluster_name, &server, &files::text(paths::CA)?, name, &pair))
}

/// Replaces the user's earlier grant, and passes `deliver` a kubeconfig whose context has the first namespace.
pub fn add(
    host: &Host,
    name: &str,
    grant: &Grant<'_>,
    validity: SignedDuration,
    deliver: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (api, config) = (host.api()?, kubeconfig(host, name, &[], validity)?);
    let roles = api.list(&format!("{RBAC}/clusterroles"))?;
    let role = grant.role;
    ensure!(
        roles.iter().any(|it| api::meta::name(it) == role),
        "ClusterRole {role} does not exist: try view, edit or admin"
    );
    for namespace in grant.namespaces {
        let found = api.find(&format!("/api/v1/namespaces/{namespace}"))?;
        found.with_context(|| format!("namespace {namespace} does not exist: create it first"))?;
    }
    let (earlier, others) = bindings_of(&api, name)?;
    let issued = pki::inspect::facts(&certs::embedded(&config).context("no certificate was issued")?.cert_pem)?;
    let expires = earlier.iter().filter_map(expiry).fold(issued.not_after, Timestamp::max);
    let namespace = grant.namespaces.first().map(|first| format!("    namespace: \"{first}\"\n")).unwrap_or_default();
    // If this fails, the user's earlier certificates must not have gained the new role.
    deliver(&config.replacen("\n  context:\n", &format!("\n  context:\n{namespace}"), 1))?;
    let wanted = bindings(name, grant, expires);
    wanted.iter().try_for_each(|binding| api.apply(binding).map(drop))?;
    for binding in earlier.iter().filter(|it| wanted.iter().all(|wanted| path(wanted) != path(it))) {
        api.delete(&path(binding))?;
    }
    warn_of(&others, &format!("also give {name} permissions"));
    Ok(())
}

/// Revokes all certificates with this name, whoever issued them, and deletes the bindings that [`add`] created.
pub fn revoke(host: &Host, name: &str) -> anyhow::Result<()> {
    let api = host.api()?;
    let cutoff_key = format!("{CUTOFF_PREFIX}{}", hex::encode(name));
    let is_repeated = !revocation::cutoffs(&api)?[&cutoff_key].is_null();
    revocation::revoke_until_now(&api, host, &cutoff_key)?;
    let (managed, others) = bindings_of(&api, name)?;
    managed.iter().try_for_each(|binding| api.delete(&path(binding)).map(drop))?;
    if managed.is_empty() && !is_repeated {
        eprintln!("warning: `kubeadm users add` did not add {name}: check that this is the certificate's common name");
    }
    warn_of(&others, &format!("still name {name}, and kubelets accept revoked certificates: delete them"));
    Ok(())
}

pub fn list(api: &Api) -> anyhow::Result<Vec<User>> {
    Ok(users(&all_bindings(api)?, &revocation::cutoffs(api)?))
}

fn users(bindings: &[Value], cutoffs: &Value) -> Vec<User> {
    let mut users = BTreeMap::<String, User>::new();
    for binding in bindings.iter().filter(|binding| expiry(binding).is_some()) {
        for name in subjects(binding) {
            let user = users.entry(name.to_owned()).or_default();
            user.roles.extend(binding["roleRef"]["name"].as_str().map(str::to_owned));
            user.namespaces.insert(binding["metadata"]["namespace"].as_str().unwrap_or("*").to_owned());
            user.expires = user.expires.max(expiry(binding));
        }
    }
    for (key, cutoff) in cutoffs.as_object().into_iter().flatten() {
        let name = key.strip_prefix(CUTOFF_PREFIX).and_then(|digits| String::from_utf8(hex::decode(digits).ok()?).ok());
        let Some(name) = name else { continue };
        users.entry(name).or_default().revoked = cutoff.as_str().and_then(api::meta::time);
    }
    users.into_iter().map(|(name, user)| User { name, ..user }).collect()
}

fn bindings(name: &str, grant: &Grant<'_>, expires: Timestamp) -> Vec<Value> {
    // A binding's role cannot change, so each role has its own. The digest keeps similar names apart.
    let digest = ring::digest::digest(&ring::digest::SHA256, json!([name, grant.role]).to_string().as_bytes());
    let readable = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    let binding_name = format!("coxswain:user:{readable}:{}", hex::encode(&digest.as_ref()[..6]));
    let binding = |kind: &str| {
        json!({
            "apiVersion": format!("{RBAC_GROUP}/v1"), "kind": kind,
            "metadata": {"name": binding_name, "annotations": {EXPIRES_ANNOTATION: expires}},
            "roleRef": {"apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": grant.role},
            "subjects": [{"apiGroup": RBAC_GROUP, "kind": "User", "name": name}],
        })
    };
    let in_namespace = |namespace: &String| {
        let mut binding = binding("RoleBinding");
        binding["metadata"]["namespace"] = namespace.as_str().into();
        binding
    };
    match grant.namespaces {
        [] => vec![binding("ClusterRoleBinding")],
        namespaces => namespaces.iter().map(in_namespace).collect(),
    }
}

fn all_bindings(api: &Api) -> anyhow::Result<Vec<Value>> {
    Ok([api.list(&format!("{RBAC}/clusterrolebindings"))?, api.list(&format!("{RBAC}/rolebindings"))?].concat())
}

/// Returns the bindings that name the user: those that [`add`] manages, and the others.
fn bindings_of(api: &Api, name: &str) -> anyhow::Result<(Vec<Value>, Vec<Value>)> {
    let named = all_bindings(api)?.into_iter().filter(|binding| subjects(binding).any(|subject| subject == name));
    Ok(named.partition(|binding| expiry(binding).is_some() && each(&binding["subjects"]).count() == 1))
}

fn subjects(binding: &Value) -> impl Iterator<Item = &str> {
    each(&binding["subjects"])
        .filter(|subject| subject["kind"] == "User")
        .filter_map(|subject| subject["name"].as_str())
}

fn expiry(binding: &Value) -> Option<Timestamp> {
    api::meta::time(api::meta::annotation(binding, EXPIRES_ANNOTATION)?)
}

fn path(binding: &Value) -> String {
    match (api::meta::namespace(binding), api::meta::name(binding)) {
        ("", name) => format!("{RBAC}/clusterrolebindings/{name}"),
        (namespace, name) => format!("{RBAC}/namespaces/{namespace}/rolebindings/{name}"),
    }
}

fn warn_of(bindings: &[Value], what: &str) {
    if !bindings.is_empty() {
        eprintln!("warning: these bindings {what}:");
    }
    for binding in bindings {
        eprintln!("  {}", path(binding).trim_start_matches(RBAC).trim_start_matches('/'));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_joins_bindings_and_cutoffs() {
        let (end, namespaces) = (Timestamp::constant(100, 0), ["a".to_owned(), "b".to_owned()]);
        let mut all = bindings("ann@example.org", &Grant { role: "edit", namespaces: &namespaces }, end);
        all.extend(bindings("ci", &Grant { role: "view", namespaces: &[] }, end));
        all.push(json!({"metadata": {"name": "other"}, "subjects": [{"kind": "User", "name": "not added"}]}));
        let cutoffs = json!({"node-1": end, "_daemons": end, format!("_user.{}", hex::encode("bö b")): end});
        let expected = json!([
            {"name": "ann@example.org", "roles": ["edit"], "namespaces": ["a", "b"], "expires": end, "revoked": null},
            {"name": "bö b", "roles": [], "namespaces": [], "expires": null, "revoked": end},
            {"name": "ci", "roles": ["view"], "namespaces": ["*"], "expires": end, "revoked": null},
        ]);
        assert_eq!(json!(users(&all, &cutoffs)), expected);
    }

    #[test]
    fn similar_names_get_different_bindings() {
        let path_of = |name| path(&bindings(name, &Grant { role: "view", namespaces: &[] }, Timestamp::UNIX_EPOCH)[0]);
        assert_ne!(path_of("a/b"), path_of("a?b"));
        assert!(path_of("../a?b").starts_with(&format!("{RBAC}/clusterrolebindings/coxswain:user:---a-b:")));
    }

    #[test]
    fn the_clusters_own_names_are_refused() {
        for name in ["", "system:node:a", "kubernetes-admin", "kube-apiserver-kubelet-client", "a\nb", &"a".repeat(121)]
        {
            assert!(parse_name(name).is_err(), "{name}");
        }
    }
}
