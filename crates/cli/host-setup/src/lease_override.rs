//! Finds and backs up the separate store that `--etcd-servers-overrides` names for Leases.

use std::path::Path;

use anyhow::ensure;
use apiserver_storage::store::Overrides;
use apiserver_storage::store::lease_location::{self, Marker};

use crate::store_client::{self, TlsFiles};

/// How the flag's entry for Leases begins.
pub const ENTRY: &str = "coordination.k8s.io/leases#";

/// Returns the URLs of the Lease store that these values of the flag name, unless it is the store at `main`.
pub fn lease_store_urls(values: Vec<&str>, main: &[String]) -> anyhow::Result<Option<Vec<String>>> {
    let entry = values.into_iter().flat_map(|value| value.split(',')).rfind(|entry| entry.starts_with(ENTRY));
    let overrides: Overrides = entry.unwrap_or_default().parse().map_err(anyhow::Error::msg)?;
    Ok(overrides.leases.filter(|urls| !urls.iter().any(|url| main.contains(url))))
}

/// Saves a snapshot of the separate Lease store of an API server with these `--flag=value` arguments. Returns false if
/// it has none. Fails, and keeps an existing file, if that store is unreachable or does not serve Leases.
pub fn save_lease_snapshot(args: &[String], to: &Path) -> anyhow::Result<bool> {
    let values = |flag: &str| Vec::from_iter(args.iter().filter_map(|arg| arg.strip_prefix(flag)?.strip_prefix('=')));
    let [servers, ca, cert, key] = ["--etcd-servers", "--etcd-cafile", "--etcd-certfile", "--etcd-keyfile"]
        .map(|flag| values(flag).pop().unwrap_or_default());
    let main = Vec::from_iter(servers.split(',').map(str::to_owned));
    let Some(urls) = lease_store_urls(values("--etcd-servers-overrides"), &main)? else { return Ok(false) };
    let tls = TlsFiles::new(ca, cert, key);
    let mut client = store_client::first_with_quorum(&urls, |url| store_client::connect(url, tls))?;
    let marker_key = lease_location::key(values("--etcd-prefix").pop().unwrap_or("registry"));
    let marker = store_client::value(&mut client, &marker_key)?;
    let is_active = matches!(marker.as_deref().and_then(Marker::parse), Some(Marker::Active(_)));
    ensure!(is_active, "{} does not hold the Leases", urls.join(","));
    store_client::save_snapshot(&mut client, to).map(|()| true)
}
