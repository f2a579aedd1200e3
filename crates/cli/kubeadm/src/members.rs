//! The store's members: one on each control plane. A new one is a learner until it has caught up, so a join that fails
//! costs no quorum.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use etcd_client::{Client, Member, MemberAddOptions};
use host_setup::files::{self, PRIVATE};
use host_setup::store_client::{self, TlsFiles, within};

use crate::config::{External, Host};
use crate::daemons::peer_url;
use crate::paths::{self, PKI};
use crate::shared::Shared;

pub struct Members(Client);

pub fn is_at(member: &Member, host: &Host) -> bool {
    member.peer_urls().contains(&peer_url(host))
}

impl Members {
    pub fn at(address: IpAddr) -> anyhow::Result<Self> {
        Self::client_at(address).map(Self)
    }

    fn client_at(address: IpAddr) -> anyhow::Result<Client> {
        let [ca_file, cert_file, key_file] =
            ["ca.crt", "healthcheck-client.crt", "healthcheck-client.key"].map(|name| format!("{PKI}/etcd/{name}"));
        let url = format!("https://{}", std::net::SocketAddr::new(address, 2379));
        store_client::connect(&url, TlsFiles::new(&ca_file, &cert_file, &key_file))
    }

    /// The store of a control plane's API server.
    pub fn of(host: &Host) -> anyhow::Result<Self> {
        match &host.cluster.etcd.external {
            Some(external) => Self::of_external(external),
            None => Self::at(host.address().ip()),
        }
    }

    pub fn of_external(external: &External) -> anyhow::Result<Self> {
        store_client::first_with_quorum(&external.endpoints, |url| store_client::connect(url, external.tls())).map(Self)
    }

    pub fn among(addresses: impl IntoIterator<Item = IpAddr>) -> anyhow::Result<Self> {
        store_client::first_with_quorum(addresses, |address| Self::client_at(*address)).map(Self)
    }

    /// Makes a read that needs a quorum.
    pub fn check(&mut self) -> anyhow::Result<()> {
        store_client::check_quorum(&mut self.0)
    }

    pub fn has(&mut self, key: &str) -> anyhow::Result<bool> {
        Ok(within(self.0.get(key, None))?.count() > 0)
    }

    pub fn value(&mut self, key: &str) -> anyhow::Result<Option<Vec<u8>>> {
        store_client::value(&mut self.0, key)
    }

    /// Writes a key, or deletes it.
    pub fn set(&mut self, key: &str, value: Option<&[u8]>) -> anyhow::Result<()> {
        match value {
            Some(value) => within(self.0.put(key, value, None)).map(drop),
            None => within(self.0.delete(key, None)).map(drop),
        }
    }

    pub fn list(&mut self) -> anyhow::Result<Vec<Member>> {
        Ok(within(self.0.member_list())?.members().to_vec())
    }

    /// Returns the members as `--initial-cluster` names them. One at this address that has lost its data is replaced.
    pub fn add(&mut self, host: &Host) -> anyhow::Result<String> {
        let (url, name) = (peer_url(host), host.name());
        let is_here = |member: &Member| is_at(member, host);
        let mut all = self.list()?;
        let is_elsewhere = all.iter().any(|member| member.name() == name && !is_here(member));
        ensure!(
            !is_elsewhere,
            "store member {name} already exists at a different address: run `kubeadm remove-node {name}` if that node \
             is permanently lost"
        );
        if let Some(before) = all.iter().find(|member| is_here(member)) {
            within(self.0.member_remove(before.id()))?;
        }
        all =
            within(self.0.member_add([&url], Some(MemberAddOptions::new().with_is_learner())))?.member_list().to_vec();
        let named = |member: &Member| match member.name() {
            _ if is_here(member) => format!("{name}={url}"),
            "" => format!("{:x}={}", member.id(), member.peer_urls().concat()),
            other => format!("{other}={}", member.peer_urls().concat()),
        };
        Ok(Vec::from_iter(all.iter().map(named)).join(","))
    }

    /// Gives the member with this host's name the host's peer URL.
    pub fn update_peer_url(&mut self, host: &Host) -> anyhow::Result<()> {
        let moved = self.list()?.into_iter().find(|member| member.name() == host.name() && !is_at(member, host));
        moved.map_or(Ok(()), |member| within(self.0.member_update(member.id(), [peer_url(host)])).map(drop))
    }

    pub fn promote(&mut self, host: &Host) -> anyhow::Result<()> {
        let own = self.list()?.into_iter().find(|member| is_at(member, host));
        match own.context("this host is not a store member: run `kubeadm reset` and join again")? {
            learner if learner.is_learner() => within(self.0.member_promote(learner.id())).map(drop),
            _ => Ok(()),
        }
    }

    /// Whether it was a member. One that has never come up has no name, and would keep all others from joining.
    pub fn remove(&mut self, name: &str) -> anyhow::Result<bool> {
        self.remove_all(|member| member.name() == name || member.is_learner() && member.name().is_empty())
    }

    /// The member at this host's address, if there is one: its name may be another host's by now.
    pub fn leave(&mut self, host: &Host) -> anyhow::Result<()> {
        self.remove_all(|member| is_at(member, host)).map(drop)
    }

    fn remove_all(&mut self, is_meant: impl Fn(&Member) -> bool) -> anyhow::Result<bool> {
        let mut all = self.list()?;
        all.retain(is_meant);
        all.iter().try_for_each(|member| within(self.0.member_remove(member.id())).map(drop))?;
        Ok(!all.is_empty())
    }

    pub fn snapshot(&mut self, path: &Path) -> anyhow::Result<()> {
        store_client::save_snapshot(&mut self.0, path)
    }
}

/// Connects to the store at any control-plane node except the named one.
pub fn others(name: &str) -> anyhow::Result<Members> {
    Members::among(Shared::known()?.servers.into_iter().filter(|(other, _)| other != name).map(|(_, at)| at.ip()))
}

/// Whether the other members have a quorum, and this host is not one of them.
pub fn has_left(host: &Host) -> bool {
    others(host.name()).and_then(|mut store| store.list()).is_ok_and(|all| all.iter().all(|one| !is_at(one, host)))
}

/// Tells the store of this host with whom it begins.
pub fn begin(members: &str, state: &str) -> anyhow::Result<()> {
    let text = format!("MEMBERS='--initial-cluster={members} --initial-cluster-state={state}'\n");
    files::write(paths::STORE_MEMBERS.as_ref(), &text, PRIVATE)
}

/// An empty store under the cluster's certificates would tell kubelets that there are no pods.
pub fn never_found_again() -> anyhow::Result<()> {
    let text = files::text(paths::STORE_MEMBERS)?.replace("state=new", "state=existing");
    files::ensure(paths::STORE_MEMBERS.as_ref(), &text, PRIVATE).map(drop)
}
