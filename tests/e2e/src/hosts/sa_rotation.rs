//! Rotation of the ServiceAccount key.

use anyhow::ensure;

use super::load;
use super::machines::{Hosts, address};
use crate::cluster::contains;

const HOST: &str = "cp-1";
const ROTATE: &str = "kubeadm certs rotate-sa";
/// A token Secret, and a pod with a projected token.
const USERS: &str = "kubectl create -f - <<END
---
{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token,
 metadata: {name: holder, annotations: {kubernetes.io/service-account.name: default}}}
END
kubectl run holder --image=busybox:1.36 --overrides='{\"spec\": {\"schedulerName\": \"none\"}}'";

fn create_users(h: &Hosts) -> anyhow::Result<String> {
    h.sh(HOST, USERS)?;
    h.awaits(HOST, "kubectl get secret holder -o jsonpath={.data.token} | base64 -d | grep .")
}

/// Runs all stages, and checks after each which tokens every API server accepts.
fn rotate(h: &Hosts, servers: &[&str], finish: &str) -> anyhow::Result<()> {
    let expect = |tokens: &[String], status: &str| {
        for (server, token) in servers.iter().flat_map(|server| tokens.iter().map(move |token| (server, token.trim())))
        {
            let get = format!(
                "curl -sk -o /dev/null -w %{{http_code}} --oauth2-bearer {token} https://{}:6443/api",
                address(server)
            );
            contains(&h.sh(HOST, &get)?, &[status])?;
        }
        anyhow::Ok(())
    };
    let on_each = |script: &str| servers.iter().map(|host| h.sh(host, script)).collect::<anyhow::Result<Vec<_>>>();
    let (issue, process) = ("kubectl create token default", "systemctl show -P MainPID kube-apiserver");
    let (processes, mut old) = (on_each(process)?, vec![create_users(h)?]);
    contains(&h.refused(HOST, &format!("{ROTATE} sign"))?, &["in this order"])?;
    h.sh(HOST, &format!("{ROTATE} trust; {ROTATE} trust"))?;
    old.extend(on_each(issue)?);
    h.sh(servers[servers.len() - 1], &format!("{ROTATE} sign"))?;
    let mut new = on_each(issue)?;
    expect(&old, "200").and(expect(&new, "200"))?;
    contains(&h.refused(HOST, &format!("{ROTATE} finish"))?, &["pods such as", "Secret default/holder"])?;
    // Creation times have a resolution of one second.
    h.sh(HOST, "kubectl delete pod,secret holder; sleep 1")?;
    new.push(create_users(h)?);
    h.sh(HOST, &format!("{ROTATE} {finish}"))?;
    expect(&old, "401").and(expect(&new, "200"))?;
    ensure!(on_each(process)? == processes, "an API server was restarted");
    h.sh(HOST, "kubectl delete pod,secret holder").map(drop)
}

pub fn two_hosts_rotate_the_service_account_key(h: &Hosts) -> anyhow::Result<()> {
    rotate(h, &[HOST], "finish --force")
}

/// The state of a CA rotation is encrypted with the ServiceAccount key, so one runs before and one starts after.
pub fn recovery_rotates_the_service_account_key_under_load(h: &Hosts) -> anyhow::Result<()> {
    h.awaits(HOST, "kubeadm certs rotate-ca trust --dry-run")?;
    h.sh(HOST, "for stage in trust sign finish; do kubeadm certs rotate-ca $stage; done")?;
    load::unharmed(&h.kubeconfig(HOST), || rotate(h, &[HOST, "cp-2"], "finish"))?;
    h.sh("cp-2", "kubeadm certs rotate-ca trust; kubeadm scheduled-backups run").map(drop)
}
