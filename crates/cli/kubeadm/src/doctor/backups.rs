//! Checks that the cluster's data would survive the loss of a host. It only warns, because a single host may be intended.

use std::collections::BTreeMap;

use super::finding::{Finding, abbreviate_names};
use super::peers;
use crate::backup::copies::{self, EXPORT_ADVICE, RUN_ADVICE};
use crate::backup::schedule;
use crate::config::Host;

/// The most reasons that are printed. `kubeadm scheduled-backups run` prints all.
const MAX_REASONS: usize = 3;

fn skip_unless_scheduled(host: &Host) -> Result<(), Finding> {
    match schedule::enabled_since() {
        _ if !host.is_control_plane => Err(Finding::skip("not a control-plane node")),
        None => Err(Finding::skip("backups are not scheduled on this node")),
        Some(_) => Ok(()),
    }
}

pub fn check_copies(host: &Host) -> anyhow::Result<String> {
    skip_unless_scheduled(host)?;
    let unknown = |error| Finding::skip(format!("{error:#}"));
    let (found, mut by_reason) =
        (copies::single_copies(host, &peers::api(host)?).map_err(unknown)?, BTreeMap::<_, Vec<_>>::new());
    found.iter().for_each(|(name, reason)| by_reason.entry(reason.as_deref()).or_default().push(name.as_str()));
    if by_reason.is_empty() {
        return Ok("the cluster and its volumes have backups off their hosts".to_owned());
    }
    let describe = |(reason, names): (&Option<&str>, &Vec<&str>)| {
        format!("{}: {}", abbreviate_names(names), reason.unwrap_or("no recent run has backed it up"))
    };
    let mut lines = Vec::from_iter(by_reason.iter().take(MAX_REASONS).map(describe));
    lines.extend((by_reason.len() > MAX_REASONS).then(|| "and more".to_owned()));
    let fix = if by_reason.keys().any(Option::is_some) {
        format!("remove the cause, and {RUN_ADVICE}")
    } else {
        RUN_ADVICE.to_owned()
    };
    Err(Finding::warn(format!("only one copy of {}", lines.join("; "))).with_fix(fix).into())
}

pub fn check_key(host: &Host) -> anyhow::Result<String> {
    skip_unless_scheduled(host)?;
    match copies::needs_export(&peers::api(host)?) {
        Ok(false) => Ok("it would survive the loss of this host".to_owned()),
        Ok(true) => Err(Finding::warn("only this host has the key of the backups").with_fix(EXPORT_ADVICE).into()),
        Err(error) => Err(Finding::skip(format!("{error:#}")).into()),
    }
}
