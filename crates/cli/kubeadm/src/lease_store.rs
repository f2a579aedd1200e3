//! Finds the separate store that `--etcd-servers-overrides` names for Leases. kubeadm does not run that store.

use anyhow::{Context as _, ensure};
use apiserver_storage::store::lease_location::{self, Marker};
use host_setup::lease_override;

use crate::config::{External, Host};
use crate::daemons;
use crate::members::StoreMembership;

/// Returns the API server's key prefix, such as `/registry`.
pub fn key_prefix(host: &Host) -> String {
    format!("/{}", host.api_flag("etcd-prefix").unwrap_or("registry").trim_matches('/'))
}

/// Returns the main store as the API server reaches it.
pub fn main(host: &Host) -> External {
    let store = daemons::store_connection(host);
    let flag = |name, default: String| host.api_flag(name).map_or(default, str::to_owned);
    External {
        endpoints: flag("etcd-servers", store.endpoints.join(",")).split(',').map(str::to_owned).collect(),
        ca_file: flag("etcd-cafile", store.ca_file),
        cert_file: flag("etcd-certfile", store.cert_file),
        key_file: flag("etcd-keyfile", store.key_file),
    }
}

/// Returns the Lease store, if there is one. Other entries are skipped: earlier releases did not validate them.
pub fn separate_store(host: &Host) -> anyhow::Result<Option<External>> {
    let flags = host.cluster.api_server.extra_args.iter().filter(|arg| arg.name == "etcd-servers-overrides");
    let main = main(host);
    let urls = lease_override::lease_store_urls(flags.map(|arg| arg.value.as_str()).collect(), &main.endpoints)?;
    Ok(urls.map(|endpoints| External { endpoints, ..main }))
}

pub fn read_location_marker(host: &Host, store: &External) -> anyhow::Result<Option<Marker>> {
    let value = StoreMembership::of_external(store)?.value(&lease_location::key(&key_prefix(host)))?;
    Ok(value.and_then(|value| Marker::parse(&value)))
}

/// The `LeaseStore` check of `kubeadm doctor`.
pub fn check(host: &Host) -> anyhow::Result<String> {
    let Some(store) = (if host.is_control_plane { separate_store(host)? } else { None }) else {
        return Ok("skipped: this node uses no separate Lease store".to_owned());
    };
    let urls = store.endpoints.join(",");
    ensure!(matches!(read_location_marker(host, &store)?, Some(Marker::Active(_))), "{urls} does not hold the Leases");
    Ok(format!("{urls} holds the Leases"))
}

/// Refuses to return to `old` if its API server would miss the Leases. Earlier releases would elect second leaders.
/// An unreachable store does not prevent the rollback, which may be meant to repair it.
pub fn check_rollback(old: &Host) -> anyhow::Result<()> {
    if old.is_control_plane && separate_store(old)?.is_none() {
        ensure!(
            !matches!(read_location_marker(old, &main(old)), Ok(Some(Marker::Moved(_)))),
            "the previous release expects the Leases in the main store: run `kubeadm move-leases --from URLS` first"
        );
    }
    Ok(())
}

/// Refuses a changed Lease override with which the API server would not start. During a move, the automatic rollback
/// could not start it either.
pub fn check_change(now: &Host, new: &Host) -> anyhow::Result<()> {
    let urls = |host| separate_store(host).ok().flatten().map(|store| store.endpoints);
    if !new.is_control_plane || urls(now) == urls(new) {
        return Ok(());
    }
    let read = |store: &External| {
        read_location_marker(new, store)
            .with_context(|| format!("cannot read the store at {}", store.endpoints.join(",")))
    };
    let in_separate = separate_store(new)?.as_ref().map(read).transpose()?;
    ensure!(
        are_markers_consistent(read(&main(new))?, in_separate),
        "the Leases are not in the store that the new configuration expects: correct etcd-servers-overrides, or run \
         `kubeadm move-leases` first"
    );
    Ok(())
}

/// Returns whether an API server accepts these markers. `in_separate` is `None` without a Lease override.
fn are_markers_consistent(in_main: Option<Marker>, in_separate: Option<Option<Marker>>) -> bool {
    match in_main {
        Some(Marker::Moved(id)) => in_separate == Some(Some(Marker::Active(id))),
        _ => in_separate.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Arg;

    #[test]
    fn an_override_must_name_the_store_that_the_leases_were_moved_to() {
        let parse = |text: &str| Marker::parse(text.as_bytes());
        for (in_main, in_separate, expected) in [
            ("", None, true),
            ("active a", None, true),
            ("moved a", Some("active a"), true),
            ("moved a", None, false),
            ("moved a", Some(""), false),
            ("moved a", Some("active b"), false),
            ("", Some(""), false),
            ("active a", Some("moved a"), false),
        ] {
            assert_eq!(
                are_markers_consistent(parse(in_main), in_separate.map(parse)),
                expected,
                "{in_main} {in_separate:?}"
            );
        }
    }

    #[test]
    fn only_a_lease_override_names_a_store_to_back_up() {
        let mut host = crate::config::tests::host(true);
        let mut add = |name: &str, value: &str| {
            host.cluster.api_server.extra_args.push(Arg { name: name.into(), value: value.into() });
            separate_store(&host)
                .expect("valid")
                .map(|store| format!("{} {}", store.endpoints.join(" "), store.ca_file))
        };
        assert_eq!(add("etcd-cafile", "/ca.crt"), None);
        assert_eq!(add("etcd-servers-overrides", "/events#not-a-url"), None);
        let found = add("etcd-servers-overrides", "coordination.k8s.io/leases#https://a;https://b,/events#https://c");
        assert_eq!(found.as_deref(), Some("https://a https://b /ca.crt"));
    }
}
