//! The passes that copy and verify a volume.
//!
//! All data is compared by checksum while the pods still run. After they are stopped, only the files that have changed
//! since are compared again, and then the metadata of the whole tree.

use anyhow::{bail, ensure};
use local_volumes::format_bytes;
use local_volumes::moves::{Progress, VolumeSpace};

use super::state::Job;
use crate::kubelets::{CopyEndpoint, Kubelets};
use crate::objects::{end_progress, print_progress, progress_printer, step_finished};

/// rsync's exit codes for files that changed or vanished while it read them.
const PARTIAL: i32 = 23;
const VANISHED: i32 = 24;
/// How often a pass is tried until it finds no difference.
const ATTEMPTS: usize = 3;

/// Creates the target, and checks that the data fits.
pub fn prepare_target(kubelets: &Kubelets, job: &Job<'_>) -> anyhow::Result<()> {
    measure_source(kubelets, job).map(|_| step_finished("prepare"))
}

/// Returns the size of the source's data, if the target has room for it.
fn measure_source(kubelets: &Kubelets, job: &Job<'_>) -> anyhow::Result<u64> {
    let source: VolumeSpace = kubelets.call(job.source_node(), job.source_name(), "prepare")?;
    let prepare = format!("prepare?bytes={}&files={}", source.used_bytes, source.files);
    let target: VolumeSpace = kubelets.call(&job.state.node, &job.state.target, &prepare)?;
    let room = target.used_bytes.saturating_add(target.free_bytes);
    let is_limited = job.target.as_ref().is_some_and(local_volumes::limited::is_size_limited);
    let advice = if is_limited { "; pass a larger --size" } else { "" };
    ensure!(
        source.used_bytes <= room,
        "PVC {} holds {}, but its new volume on {} has room for only {}{}",
        job.key,
        format_bytes(source.used_bytes),
        job.state.node,
        format_bytes(room),
        advice
    );
    // A file system without a fixed number of inodes reports none.
    ensure!(
        target.max_files == 0 || source.files <= target.max_files,
        "PVC {} holds {} files, but its new volume on {} has room for only {}{}",
        job.key,
        source.files,
        job.state.node,
        target.max_files,
        advice
    );
    Ok(source.used_bytes)
}

/// Runs one pass, and shows its progress towards `total` bytes.
fn pass(kubelets: &Kubelets, job: &Job<'_>, kind: &str, list: &[u8], total: Option<u64>) -> anyhow::Result<Progress> {
    let source = CopyEndpoint {
        node: job.source_node(),
        volume: job.source_name(),
        operation: format!("send?run={}", job.state.run),
    };
    pass_from(kubelets, &source, job, kind, list, total)
}

fn pass_from(
    kubelets: &Kubelets,
    source: &CopyEndpoint<'_>,
    job: &Job<'_>,
    kind: &str,
    list: &[u8],
    total: Option<u64>,
) -> anyhow::Result<Progress> {
    let mut print = progress_printer();
    let show = |progress: &Progress| {
        let of = total.map(|total| format!(" of {}", format_bytes(total.max(progress.bytes)))).unwrap_or_default();
        print(&format!("  {}{of} copied", format_bytes(progress.bytes)));
    };
    let target =
        CopyEndpoint { node: &job.state.node, volume: &job.state.target, operation: format!("receive?pass={kind}") };
    let result = kubelets.copy(source, &target, list, show);
    end_progress();
    step_finished("copy");
    result
}

fn check_exit_code(progress: Progress, tolerated: &[i32]) -> anyhow::Result<Progress> {
    let code = progress.exit_code.unwrap_or(-1);
    ensure!(
        code == 0 || tolerated.contains(&code) || !progress.messages.iter().any(|line| line.contains("No space left")),
        "the new volume is full; free space on its node, or pass --abort and move again with a larger --size"
    );
    // The messages contain file names, which pods choose.
    let messages =
        String::from_iter(progress.messages.iter().map(|line| format!("\n  {}", line.replace(char::is_control, "?"))));
    ensure!(code == 0 || tolerated.contains(&code), "rsync failed with exit code {code}{messages}");
    Ok(progress)
}

/// Fills the target from `old`, the stale copy that the move with the ID `run` has left on a node.
pub fn from_old_copy(kubelets: &Kubelets, job: &Job<'_>, (node, old): (&str, &str), run: &str) -> anyhow::Result<()> {
    let source = CopyEndpoint { node, volume: old, operation: format!("send?run={run}") };
    check_exit_code(pass_from(kubelets, &source, job, "quick", &[], None)?, &[])?;
    kubelets.call::<u64>(&job.state.node, &job.state.target, "finish").map(drop)
}

/// Copies the volume while its pods run. Returns whether all files that stay unchanged from now on are verified.
pub fn copy_while_in_use(kubelets: &Kubelets, job: &Job<'_>) -> anyhow::Result<bool> {
    let (key, total) = (&job.key, measure_source(kubelets, job)?);
    let run =
        |kind: &str, total: Option<u64>| check_exit_code(pass(kubelets, job, kind, &[], total)?, &[PARTIAL, VANISHED]);
    print_progress(&format!("{key}: copying {} from {} to {}", format_bytes(total), job.source_node(), job.state.node));
    run("quick", Some(total))?;
    print_progress(&format!("{key}: verifying checksums"));
    let mut last = Progress::default();
    for _ in 0..ATTEMPTS {
        kubelets.call::<()>(job.source_node(), job.source_name(), &format!("inventory?run={}", job.state.run))?;
        last = run("checksum", None)?;
        if last.exit_code != Some(PARTIAL) {
            break;
        }
    }
    let is_verified = last.exit_code != Some(PARTIAL);
    // A busy file can cause that exit code too. Pausing the pods is pointless if the target cannot hold a file at all.
    if last.messages.iter().any(|line| ["No space left", "not supported"].iter().any(|text| line.contains(text))) {
        check_exit_code(last, &[VANISHED])?;
    }
    // Copying and syncing more data now shortens the time for which the pods are stopped.
    run("quick", None)?;
    kubelets.call::<u64>(&job.state.node, &job.state.target, "finish")?;
    Ok(is_verified)
}

/// Makes the target an exact and durable copy of the paused source.
pub fn final_pass(kubelets: &Kubelets, job: &Job<'_>, is_verified: bool) -> anyhow::Result<()> {
    print_progress(&format!("{}: copying and verifying the last changes", job.key));
    let changed = kubelets.post(job.source_node(), job.source_name(), &format!("changes?run={}", job.state.run))?;
    let mut changed = changed.filter(|_| is_verified);
    let changes =
        |kind: &str, list: &[u8]| anyhow::Ok(check_exit_code(pass(kubelets, job, kind, list, None)?, &[])?.changes);
    for _ in 0..ATTEMPTS {
        changes("quick", &[])?;
        let differences = match &changed {
            Some(list) if list.is_empty() => 0,
            Some(list) => changes(&list.len().to_string(), list)?,
            None => changes("checksum", &[])?,
        };
        // A checksum pass repairs what it finds, and the next attempt checks the repair.
        let is_equal = differences == 0 && changes("compare", &[])? == 0;
        let links = |node: &str, volume: &str| kubelets.call::<u64>(node, volume, "finish");
        if links(job.source_node(), job.source_name())? != links(&job.state.node, &job.state.target)? {
            changes("relink", &[])?;
            changed = None;
        } else if is_equal {
            return Ok(());
        }
    }
    bail!("the copy still differs from its source after {ATTEMPTS} attempts; does something on the host write to it?")
}
