//! The iptables rules that masquerade pod traffic which leaves the cluster, and accept forwarded pod traffic if the
//! FORWARD policy is DROP. They have their own chains, and are independent of kube-proxy's.

use std::fmt::Write;

use ipnet::IpNet;

const MASQUERADE_CHAIN: &str = "COX-PODNET-MASQ";
const FORWARD_CHAIN: &str = "COX-PODNET-FWD";

/// The number of rules in each of our chains.
const MASQUERADE_RULE_COUNT: usize = 4;
const FORWARD_RULE_COUNT: usize = 2;

/// The jumps to our chains, as table, our chain, built-in chain and comment.
pub(crate) const JUMPS: [(&str, &str, &str, &str); 2] = [
    ("filter", FORWARD_CHAIN, "FORWARD", "kube-podnet: forward pod traffic"),
    ("nat", MASQUERADE_CHAIN, "POSTROUTING", "kube-podnet: masquerade pod traffic that leaves the cluster"),
];

/// Returns the `iptables-restore` input for one IP family. Jumps that are already in `save`, the output of
/// `iptables-save`, are not added again.
pub fn render(pod_cidr: IpNet, cluster_cidr: IpNet, random_fully: bool, save: &str) -> String {
    let mut text = String::new();
    for (table, chain, from, comment) in JUMPS {
        let _ = writeln!(text, "*{table}\n:{chain} - [0:0]");
        // Append the jump, so that kube-proxy's rejections and marks come first.
        if !jump_rules(save, table, chain).any(|line| line.starts_with(&format!("-A {from} "))) {
            let _ = writeln!(text, "-A {from} -m comment --comment \"{comment}\" -j {chain}");
        }
        text.push_str(&if table == "nat" {
            masquerade_rules(pod_cidr, cluster_cidr, random_fully)
        } else {
            format!("-A {chain} -s {cluster_cidr} -j ACCEPT\n-A {chain} -d {cluster_cidr} -j ACCEPT\n")
        });
        text.push_str("COMMIT\n");
    }
    text
}

/// Traffic within the cluster keeps the pod's address, and multicast is not masqueraded because it gets no replies.
fn masquerade_rules(pod_cidr: IpNet, cluster_cidr: IpNet, random_fully: bool) -> String {
    let chain = MASQUERADE_CHAIN;
    let multicast = if pod_cidr.addr().is_ipv4() { "224.0.0.0/4" } else { "ff00::/8" };
    let random = if random_fully { " --random-fully" } else { "" };
    format!(
        "-A {chain} ! -s {pod_cidr} -j RETURN\n-A {chain} -d {cluster_cidr} -j RETURN\n\
         -A {chain} -d {multicast} -j RETURN\n-A {chain} -j MASQUERADE{random}\n"
    )
}

/// Returns whether all rules of [`render`] exist. Flushing a table leaves its chains, but empty.
pub(crate) fn are_rules_present(save: &str) -> bool {
    JUMPS.iter().all(|(table, chain, from, _)| {
        let wanted = if *table == "nat" { MASQUERADE_RULE_COUNT } else { FORWARD_RULE_COUNT };
        let own = table_lines(save, table).filter(|line| line.starts_with(&format!("-A {chain} "))).count();
        own == wanted && jump_rules(save, table, chain).any(|line| line.starts_with(&format!("-A {from} ")))
    })
}

/// Returns restore input that removes all of our rules, or an empty string if there are none.
pub fn cleanup_script(save: &str) -> String {
    let mut text = String::new();
    for (table, chain, _, _) in JUMPS {
        if !table_lines(save, table).any(|line| line.starts_with(&format!(":{chain} "))) {
            continue;
        }
        let _ = writeln!(text, "*{table}\n:{chain} - [0:0]");
        for line in jump_rules(save, table, chain) {
            let _ = writeln!(text, "{}", line.replacen("-A ", "-D ", 1));
        }
        let _ = writeln!(text, "-X {chain}\nCOMMIT");
    }
    text
}

fn jump_rules<'a>(save: &'a str, table: &'a str, chain: &'a str) -> impl Iterator<Item = &'a str> {
    table_lines(save, table).filter(move |line| line.rsplit_once(" -j ").is_some_and(|(_, target)| target == chain))
}

fn table_lines<'a>(save: &'a str, table: &'a str) -> impl Iterator<Item = &'a str> {
    let mut inside = false;
    save.lines().filter(move |line| {
        if let Some(name) = line.strip_prefix('*') {
            inside = name == table;
        }
        inside
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAVED: &str = "*nat\n:POSTROUTING ACCEPT [0:0]\n:COX-PODNET-MASQ - [0:0]\n\
        -A POSTROUTING -m comment --comment \"a b\" -j COX-PODNET-MASQ\n-A POSTROUTING -j OTHER\nCOMMIT\n";

    fn net(text: &str) -> IpNet {
        text.parse().expect("a network")
    }

    #[test]
    fn a_missing_rule_is_detected() {
        let fresh = render(net("10.244.1.0/24"), net("10.244.0.0/16"), true, "");
        assert!(are_rules_present(&fresh));
        assert!(!are_rules_present(""));
        for line in fresh.lines().filter(|line| line.starts_with("-A")) {
            let without: Vec<&str> = fresh.lines().filter(|other| *other != line).collect();
            assert!(!are_rules_present(&without.join("\n")), "without {line}");
        }
    }

    #[test]
    fn rules_of_a_virgin_node() {
        insta::assert_snapshot!(render(net("10.244.1.0/24"), net("10.244.0.0/16"), true, ""));
    }

    #[test]
    fn a_jump_is_added_once() {
        let text = render(net("10.244.1.0/24"), net("10.244.0.0/16"), true, SAVED);
        assert!(!text.contains("-A POSTROUTING"), "{text}");
        assert!(text.contains("-A FORWARD"), "{text}");
    }

    #[test]
    fn cleanup_takes_only_what_is_ours() {
        let expected = "*nat\n:COX-PODNET-MASQ - [0:0]\n\
            -D POSTROUTING -m comment --comment \"a b\" -j COX-PODNET-MASQ\n-X COX-PODNET-MASQ\nCOMMIT\n";
        assert_eq!(cleanup_script(SAVED), expected);
        assert_eq!(cleanup_script("*nat\n:POSTROUTING ACCEPT [0:0]\nCOMMIT\n"), "");
    }
}
