//! The sysctls of the pod network. `/proc/sys/net` belongs to the network namespace of the calling process.

use std::path::Path;

use anyhow::Context;

const BRIDGE_NETFILTER: [&str; 2] = ["net/bridge/bridge-nf-call-iptables", "net/bridge/bridge-nf-call-ip6tables"];

/// Lets this node route between its pods and the others, and lets Services work between pods of one bridge.
pub fn apply(ipv6: bool) -> anyhow::Result<()> {
    set("net/ipv4/ip_forward", "1")?;
    if ipv6 {
        // With forwarding on, the kernel ignores router advertisements by default, and would lose this default route.
        for link in links_with_advertised_route(&std::fs::read_to_string("/proc/net/ipv6_route").unwrap_or_default()) {
            let key = format!("net/ipv6/conf/{link}/accept_ra");
            if std::fs::read_to_string(path(&key)).is_ok_and(|now| now.trim() == "1") {
                set(&key, "2")?;
            }
        }
        set("net/ipv6/conf/all/forwarding", "1")?;
    }
    load_bridge_netfilter();
    for key in BRIDGE_NETFILTER {
        set(key, "1")
            .context("failed to enable bridge netfilter; check that the br_netfilter kernel module is loaded")?;
    }
    Ok(())
}

/// Makes strict reverse path filtering on these links follow the same marks as routing does.
pub(crate) fn use_marks_in_strict_source_checks(links: &[String]) -> anyhow::Result<()> {
    const STRICT: u8 = 1;
    let mode = |link: &str| {
        std::fs::read_to_string(path(&format!("net/ipv4/conf/{link}/rp_filter"))).ok()?.trim().parse::<u8>().ok()
    };
    let mut strict = links.iter().filter(|link| mode(link).max(mode("all")) == Some(STRICT));
    strict.try_for_each(|link| set(&format!("net/ipv4/conf/{link}/src_valid_mark"), "1"))
}

/// Returns the links whose default route came from a router advertisement.
fn links_with_advertised_route(routes: &str) -> impl Iterator<Item = &str> {
    const RTF_ADDRCONF: u32 = 0x4_0000;
    routes.lines().filter_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
        [_, "00", .., flags, link] if u32::from_str_radix(flags, 16).ok()? & RTF_ADDRCONF != 0 => Some(link),
        _ => None,
    })
}

/// Loads br_netfilter and ignores failures, because it may be built in or loading may be forbidden. Its sysctl shows
/// whether it is there.
fn load_bridge_netfilter() {
    if !path(BRIDGE_NETFILTER[0]).exists() {
        let loaded = std::process::Command::new("modprobe").arg("br_netfilter").output();
        tracing::debug!(?loaded, "ran modprobe br_netfilter");
    }
}

fn set(key: &str, value: &str) -> anyhow::Result<()> {
    let path = path(key);
    let present = std::fs::read_to_string(&path).unwrap_or_default();
    if present.trim() == value {
        return Ok(());
    }
    std::fs::write(&path, value).with_context(|| format!("cannot set {} to {value}", path.display()))
}

fn path(key: &str) -> std::path::PathBuf {
    Path::new("/proc/sys").join(key)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_links_with_an_advertised_default_route_are_selected() {
        let routes = "0 00 0 00 fe80 400 1 0 00450003 eth0\n0 00 0 00 fd00 400 1 0 00000003 eth1\nfd00 40 0 00 0 100 1 0 004c0001 cni0";
        assert_eq!(Vec::from_iter(super::links_with_advertised_route(routes)), ["eth0"]);
    }
}
