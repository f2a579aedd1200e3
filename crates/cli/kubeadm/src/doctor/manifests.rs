//! Reports what the control-plane nodes could not apply from their directories of manifests.

use host_setup::manifests::{self, PRUNE_ANNOTATION, Report};

use super::finding::Finding;
use super::peers;
use crate::cluster_state::ClusterState;
use crate::config::Host;

const MAX_LINES: usize = 5;

pub fn check(host: &Host) -> anyhow::Result<String> {
    anyhow::ensure!(host.is_control_plane, Finding::skip("not a control-plane node"));
    let (api, hosts) = (peers::api(host)?, Vec::from_iter(ClusterState::cached()?.servers.into_keys()));
    let unknown = |error| Finding::skip(format!("{error:#}"));
    let Report { files, errors, warnings } = manifests::report(&api, &hosts).map_err(unknown)?;
    let summary = |lines: &[String]| {
        let more = (lines.len() > MAX_LINES).then(|| format!("and {} more", lines.len() - MAX_LINES));
        Vec::from_iter(lines.iter().take(MAX_LINES).cloned().chain(more)).join("; ")
    };
    anyhow::ensure!(errors.is_empty(), summary(&errors));
    let fix = format!(
        "copy the same files to all hosts; delete unpruned objects, or annotate them with {PRUNE_ANNOTATION}=true"
    );
    anyhow::ensure!(warnings.is_empty(), Finding::warn(summary(&warnings)).with_fix(fix));
    Ok(format!("files applied from {}: {files}", crate::paths::APPLY))
}
