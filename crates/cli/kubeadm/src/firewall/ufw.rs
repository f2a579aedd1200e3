//! Adds and removes rules in ufw. A comment marks ours, and the administrator's own rules are never changed.

use host_setup::system;
use ipnet::IpNet;

use super::rules::Rule;

const COMMENT: &str = "coxswain";

fn ufw(args: &[&str]) -> anyhow::Result<String> {
    system::run("env", &[&["LANGUAGE=C", "ufw"], args].concat())
}

pub fn is_installed() -> bool {
    ufw(&["version"]).is_ok()
}

/// Whether ufw is enabled and has none of our rules.
pub fn is_blocking() -> bool {
    ufw(&["status"]).is_ok_and(|status| status.contains("Status: active") && !status.contains(&format!("# {COMMENT}")))
}

/// Makes `rules` our only rules. An inactive ufw applies them when it is enabled.
pub fn set_rules(rules: &[Rule]) -> anyhow::Result<()> {
    let commands = commands(&ufw(&["show", "added"])?, rules);
    commands.iter().try_for_each(|command| ufw(&Vec::from_iter(command.split(' '))).map(drop))
}

/// The ufw commands that lead from `added`, the output of `ufw show added`, to `rules`.
fn commands(added: &str, rules: &[Rule]) -> Vec<String> {
    let (wanted, mark) = (Vec::from_iter(rules.iter().map(render)), format!(" comment '{COMMENT}'"));
    let present = Vec::from_iter(added.lines().filter_map(|line| line.strip_prefix("ufw ")));
    let ours = present.iter().filter_map(|rule| rule.strip_suffix(&mark));
    let obsolete = ours.filter(|rule| wanted.iter().all(|kept| kept != rule));
    // ufw would replace a rule that matches the same packets, even one that denies them.
    let missing = wanted.iter().filter(|rule| present.iter().all(|other| match_clause(other) != match_clause(rule)));
    let deletions = obsolete.map(|rule| rule.replacen("allow", "delete allow", 1));
    deletions.chain(missing.map(|rule| format!("{rule} comment {COMMENT}"))).collect()
}

/// The words of a rule that say which packets it matches.
fn match_clause(rule: &str) -> Vec<&str> {
    let is_action = |word: &&str| ["allow", "deny", "reject", "limit", "log", "log-all"].contains(word);
    rule.split(' ').take_while(|word| *word != "comment").filter(|word| !is_action(word)).collect()
}

/// Writes a rule as `ufw show added` prints it.
fn render(rule: &Rule) -> String {
    let network = |network: &IpNet| match network.prefix_len() == network.max_prefix_len() {
        true => network.addr().to_string(),
        false => network.to_string(),
    };
    match rule {
        Rule::Input { from, protocol, ports } => {
            let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(",");
            format!("allow from {} to any port {ports} proto {protocol}", network(from))
        }
        Rule::Forward { from, to: None } => format!("route allow from {}", network(from)),
        Rule::Forward { from, to: Some(to) } => format!("route allow from {} to {}", network(from), network(to)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::rules::tests::{networks, worker};
    use super::*;

    #[test]
    fn only_missing_rules_are_added_and_only_ours_are_deleted() {
        let added = "Added user rules (see 'ufw status' for running firewall):
ufw allow 22/tcp
ufw route allow from 10.244.0.0/16 comment 'mine'
ufw deny log from 10.244.0.0/16 to any port 10250 proto tcp
ufw allow from 192.0.2.9 to any port 4789 proto udp comment 'coxswain'
ufw route allow from 10.0.0.0/8 to 10.244.0.0/16 comment 'coxswain'";
        let obsolete = "route delete allow from 10.0.0.0/8 to 10.244.0.0/16";
        assert_eq!(
            commands(added, &worker().rules(&networks("192.0.2.9/32 2001:db8::/64"))),
            [
                obsolete,
                "allow from 192.0.2.9 to any port 10250 proto tcp comment coxswain",
                "route allow from 192.0.2.9 to 10.244.0.0/16 comment coxswain",
            ]
        );
        assert_eq!(commands(added, &[]), ["delete allow from 192.0.2.9 to any port 4789 proto udp", obsolete]);
    }
}
