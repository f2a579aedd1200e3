//! The store's members, one on each control-plane node. A new member is a learner until it has caught up, so a failed
//! join does not affect the quorum.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context, ensure};
use etcd_client::{Client, Member, MemberAddOptions};
use host_setup::files::{self, PRIVATE};
use host_setup::store_client::{self, TlsFiles, blocking};

use crate::cluster_state::ClusterState;
use crate::config::{External, Host};
use crate::daemons::peer_url;
use crate::paths::{self, PKI};

pub const CLIENT_PORT: u16 = 2379;
pub const PEER_PORT: u16 = 2380;

/// Returns the path of one of the store's certificates or keys.
pub fn tls_file(name: &str) -> String {
    format!("{PKI}/etcd/{name}")
}

pub fn connect(ip: IpAddr) -> anyhow::Result<Client> {
    connect_at((ip, CLIENT_PORT).into())
}

pub fn connect_at(at: SocketAddr) -> anyhow::Result<Client> {
    let [ca, cert, key] = ["ca.crt", "healthcheck-client.crt", "healthcheck-client.key"].map(tls_file);
    store_client::connect(&format!("https://{at}"), TlsFiles::new(&ca, &cert, &key))
}

/// Lists the members that the connected one knows. This needs no quorum.
pub fn list(client: &mut Client) -> anyhow::Result<Vec<Member>> {
    Ok(blocking(client.member_list())?.members().to_vec())
}

pub fn address(member: &Member) -> Option<IpAddr> {
    Some(member.peer_urls().first()?.strip_prefix("https://")?.parse::<SocketAddr>().ok()?.ip())
}

/// A connection to the store that a control-plane node uses.
pub struct StoreMembership(Client);

fn is_on_host(member: &Member, host: &Host) -> bool {
    member.peer_urls().contains(&peer_url(host))
}

impl StoreMembership {
    /// Connects to the store that this control-plane node's API server uses.
    pub fn of(host: &Host) -> anyhow::Result<Self> {
        match &host.cluster.etcd.external {
            Some(external) => Self::of_external(external),
            None => connect(host.address().ip()).map(Self),
        }
    }

    pub fn of_external(external: &External) -> anyhow::Result<Self> {
        store_client::first_with_quorum(&external.endpoints, |url| store_client::connect(url, external.tls())).map(Self)
    }

    /// Makes a read that needs a quorum.
    pub fn require_quorum(&mut self) -> anyhow::Result<()> {
        store_client::check_quorum(&mut self.0)
    }

    pub fn value(&mut self, key: &str) -> anyhow::Result<Option<Vec<u8>>> {
        store_client::value(&mut self.0, key)
    }

    /// Writes a key, or deletes it.
    pub fn set(&mut self, key: &str, value: Option<&[u8]>) -> anyhow::Result<()> {
        match value {
            Some(value) => blocking(self.0.put(key, value, None)).map(drop),
            None => blocking(self.0.delete(key, None)).map(drop),
        }
    }

    pub fn list(&mut self) -> anyhow::Result<Vec<Member>> {
        list(&mut self.0)
    }

    /// Adds this host as a member, and returns the value of `--initial-cluster`. A member at this address that has lost
    /// its data is replaced.
    pub fn add(&mut self, host: &Host) -> anyhow::Result<String> {
        let (url, name) = (peer_url(host), host.name());
        let is_here = |member: &Member| is_on_host(member, host);
        let mut all = self.list()?;
        let is_elsewhere = all.iter().any(|member| member.name() == name && !is_here(member));
        ensure!(
            !is_elsewhere,
            "store member {name} already exists at a different address: run `kubeadm remove-node {name}` if that node \
             is permanently lost"
        );
        if let Some(before) = all.iter().find(|member| is_here(member)) {
            blocking(self.0.member_remove(before.id()))?;
        }
        all = blocking(self.0.member_add([&url], Some(MemberAddOptions::new().with_is_learner())))?
            .member_list()
            .to_vec();
        let named = |member: &Member| match member.name() {
            _ if is_here(member) => format!("{name}={url}"),
            "" => format!("{:x}={}", member.id(), member.peer_urls().concat()),
            other => format!("{other}={}", member.peer_urls().concat()),
        };
        Ok(Vec::from_iter(all.iter().map(named)).join(","))
    }

    /// Gives the member with this host's name the host's peer URL.
    pub fn update_peer_url(&mut self, host: &Host) -> anyhow::Result<()> {
        let moved = self.list()?.into_iter().find(|member| member.name() == host.name() && !is_on_host(member, host));
        moved.map_or(Ok(()), |member| blocking(self.0.member_update(member.id(), [peer_url(host)])).map(drop))
    }

    pub fn promote(&mut self, host: &Host) -> anyhow::Result<()> {
        let own = self.list()?.into_iter().find(|member| is_on_host(member, host));
        match own.context("this host is not a store member: run `kubeadm reset` and join again")? {
            learner if learner.is_learner() => blocking(self.0.member_promote(learner.id())).map(drop),
            _ => Ok(()),
        }
    }

    /// Removes the named member, and any learner that never started: that has no name, and would block all later joins.
    /// Returns whether a member was removed.
    pub fn remove(&mut self, name: &str) -> anyhow::Result<bool> {
        self.remove_all(|member| member.name() == name || member.is_learner() && member.name().is_empty())
    }

    /// Removes the member at this host's address, if any. Its name may belong to another host by now.
    pub fn leave(&mut self, host: &Host) -> anyhow::Result<()> {
        self.remove_all(|member| is_on_host(member, host)).map(drop)
    }

    fn remove_all(&mut self, is_selected: impl Fn(&Member) -> bool) -> anyhow::Result<bool> {
        let mut all = self.list()?;
        all.retain(is_selected);
        all.iter().try_for_each(|member| blocking(self.0.member_remove(member.id())).map(drop))?;
        Ok(!all.is_empty())
    }

    pub fn snapshot(&mut self, path: &Path) -> anyhow::Result<()> {
        store_client::save_snapshot(&mut self.0, path)
    }
}

/// Connects to the store at any control-plane node except the named one.
pub fn others(name: &str) -> anyhow::Result<StoreMembership> {
    let servers = ClusterState::cached()?.servers.into_iter().filter(|(other, _)| other != name);
    store_client::first_with_quorum(servers.map(|(_, at)| at.ip()), |ip| connect(*ip)).map(StoreMembership)
}

/// Whether the other members have a quorum, and this host is not one of them.
pub fn has_left(host: &Host) -> bool {
    others(host.name()).and_then(|mut store| store.list()).is_ok_and(|all| all.iter().all(|one| !is_on_host(one, host)))
}

/// Writes the `--initial-cluster` flags of this host's store.
pub fn write_initial_cluster(members: &str, state: &str) -> anyhow::Result<()> {
    let text = format!("MEMBERS='--initial-cluster={members} --initial-cluster-state={state}'\n");
    files::write(paths::STORE_MEMBERS.as_ref(), &text, PRIVATE)
}

/// Sets `--initial-cluster-state=existing`, so that a store that has lost its data does not start a new cluster. An
/// empty store with the cluster's certificates would tell kubelets that there are no pods.
pub fn forbid_bootstrap() -> anyhow::Result<()> {
    let text = files::text(paths::STORE_MEMBERS)?.replace("state=new", "state=existing");
    files::write_if_changed(paths::STORE_MEMBERS.as_ref(), &text, PRIVATE).map(drop)
}
