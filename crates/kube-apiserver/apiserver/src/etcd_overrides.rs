//! Implements `--etcd-servers-overrides`: the flag, and the clients, health checks and metrics of the separate stores.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use apiserver_model::egress::Dialer;
use apiserver_storage::store::{self, Overrides, Store};
use daemon::health::Health;

const FLAG: &str = "etcd-servers-overrides";

#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Flags {
    /// Comma-separated list of group/resource#url;url that keeps /events or coordination.k8s.io/leases in another etcd
    /// cluster
    #[arg(long, value_name = "OVERRIDES", value_parser = validate_flag_text)]
    pub etcd_servers_overrides: Vec<String>,
}

/// Validates the flag but returns it unparsed, because the URL scheme of a server can depend on `--etcd-cafile`.
fn validate_flag_text(text: &str) -> Result<String, String> {
    parse(text, "http").map(|_| text.to_owned())
}

/// The servers of the separate stores, and their TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdOverrides {
    servers: Overrides,
    /// The main store's configuration lacks these files if it uses no TLS itself.
    ca: Option<PathBuf>,
    /// The client certificate and its key.
    identity: Option<(PathBuf, PathBuf)>,
}

impl EtcdOverrides {
    /// Parses the comma-separated entries of the flag.
    pub fn new(entries: &str, ca: Option<PathBuf>, identity: Option<(PathBuf, PathBuf)>) -> anyhow::Result<Self> {
        let scheme = if ca.is_some() { "https" } else { "http" };
        Ok(Self { servers: parse(entries, scheme).map_err(anyhow::Error::msg)?, ca, identity })
    }
}

/// An invalid entry for Events only logs a warning, as documented. Events servers given as `host:port` get `scheme`.
fn parse(text: &str, scheme: &str) -> Result<Overrides, String> {
    let url = |server: &str| match server.rsplit_once(':') {
        Some((host, port)) if !host.contains('/') && port.parse::<u16>().is_ok() => format!("{scheme}://{server}"),
        _ => server.to_owned(),
    };
    let with_schemes = |entry: &str| match entry.strip_prefix("/events#") {
        Some(servers) => format!("/events#{}", Vec::from_iter(servers.split(';').map(url)).join(";")),
        None => entry.to_owned(),
    };
    let is_used = |entry: &String| match entry.parse::<Overrides>() {
        Err(error) if entry.starts_with("/events#") => {
            warn_ignored(&error);
            false
        }
        _ => true,
    };
    Vec::from_iter(text.split(',').map(with_schemes).filter(is_used)).join(",").parse()
}

fn warn_ignored(error: &str) {
    daemon::telemetry::warn_once(format!("ignoring --{FLAG} for Events, which stay in --etcd-servers: {error}"));
}

/// The stores other than the main one.
#[derive(Default)]
pub struct SeparateStores {
    /// Each distinct store with its servers. That of the Events comes first.
    all: Vec<(Vec<String>, Store)>,
    events: Option<usize>,
    leases: Option<usize>,
}

impl SeparateStores {
    /// Creates the clients, without contacting the stores.
    pub async fn connect(
        overrides: &EtcdOverrides,
        config: &store::Config,
        main: &Store,
        dialer: Dialer,
    ) -> anyhow::Result<Self> {
        let is_separate = |servers: &Vec<String>| !share_a_server(servers, &config.servers);
        let mut stores = Self::default();
        if let Some(servers) = overrides.servers.events.clone().filter(is_separate) {
            let added = stores.add(store::Config { servers, ..config.clone() }, overrides, main, dialer.clone()).await;
            stores.events = added.inspect_err(|error| warn_ignored(&format!("{error:#}"))).ok();
        }
        if let Some(servers) = overrides.servers.leases.clone().filter(is_separate) {
            let added = stores.add(store::Config { servers, ..config.clone() }, overrides, main, dialer).await;
            stores.leases = Some(added.context("failed to set up the Lease store of --etcd-servers-overrides")?);
        }
        Ok(stores)
    }

    async fn add(
        &mut self,
        mut config: store::Config,
        overrides: &EtcdOverrides,
        main: &Store,
        dialer: Dialer,
    ) -> anyhow::Result<usize> {
        if let Some(known) = self.all.iter().position(|(servers, _)| share_a_server(servers, &config.servers)) {
            return Ok(known);
        }
        let uses_tls =
            config.servers.iter().any(|server| server.starts_with("https://") || server.starts_with("unixs://"));
        config.ca = overrides.ca.clone().filter(|_| uses_tls);
        config.identity = overrides.identity.clone().filter(|_| uses_tls);
        ensure!(!uses_tls || config.ca.is_some(), "--etcd-cafile is required for https:// etcd servers");
        let store = Box::pin(main.connect_separate(&config, dialer)).await?;
        self.all.push((config.servers, store));
        Ok(self.all.len() - 1)
    }

    pub fn events(&self) -> Option<Store> {
        self.events.map(|index| self.all[index].1.clone())
    }

    pub fn leases(&self) -> Option<Store> {
        self.leases.map(|index| self.all[index].1.clone())
    }

    /// Returns each distinct store with its servers.
    pub fn all(&self) -> &[(Vec<String>, Store)] {
        &self.all
    }

    /// Adds upstream's checks for the Lease store. A store that holds only Events fails no check, so load balancers
    /// keep using the server.
    pub fn register(&self, health: &Health) {
        if let Some((index, store)) = self.leases.zip(self.leases()) {
            let check =
                move || if store.is_healthy() { Ok(()) } else { Err("the Lease store is unavailable".to_owned()) };
            let name = format!("etcd-override-{index}");
            health.set_check_group(&name, "etcd");
            health.add_check_to(&["healthz"], &name, check.clone());
            health.ready(&format!("etcd-override-readiness-{index}"), check);
        }
    }

    /// Returns the database size of the main store and then of the others, for those that respond.
    pub async fn sizes(&self, main: &Store) -> Vec<Option<i64>> {
        async fn size(store: &Store) -> Option<i64> {
            if store.is_healthy() { store.size().await } else { None }
        }
        let mut sizes = vec![size(main)];
        sizes.extend(self.all.iter().map(|(_, store)| size(store)));
        futures::future::join_all(sizes).await
    }
}

/// Returns whether two server lists have a server in common, and therefore refer to the same etcd cluster.
fn share_a_server(some: &[String], others: &[String]) -> bool {
    some.iter().any(|server| others.contains(server))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_invalid_entry_for_events_is_ignored() {
        let parsed =
            parse("/events#ftp://a,coordination.k8s.io/leases#http://b", "http").expect("earlier versions start");
        assert_eq!((parsed.events, parsed.leases), (None, Some(vec!["http://b".to_owned()])));
        assert!(parse("coordination.k8s.io/leases#a:2379", "http").is_err());
    }

    #[test]
    fn a_server_for_events_needs_no_scheme() {
        let servers = parse("/events#a:2379;https://b:1;[::1]:2", "https").expect("valid").events;
        assert_eq!(servers.expect("used"), ["https://a:2379", "https://b:1", "https://[::1]:2"]);
    }
}
