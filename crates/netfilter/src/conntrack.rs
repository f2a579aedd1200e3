//! Lists and deletes UDP flows with the `conntrack` command.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::Semaphore;

const TIMEOUT: Duration = Duration::from_secs(30);
const PATIENCE: Duration = Duration::from_secs(2);
/// Deletions at once: each is a process.
const MAX_FLOWS: usize = 10_000;

/// All UDP flows, as text.
pub async fn list_udp() -> std::io::Result<String> {
    let output = run(&["-L".into(), "-p".into(), "udp".into()]).await?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Deletes what it can, each by its arguments; a flow that is gone already is no error. What takes long goes on in the
/// background, for rules wait meanwhile.
pub async fn delete(flows: Vec<Vec<String>>) {
    static BEHIND: Semaphore = Semaphore::const_new(4);
    let mut all = Box::pin(delete_all(flows));
    if tokio::time::timeout(PATIENCE, &mut all).await.is_ok() {
        return;
    }
    let Ok(place) = BEHIND.try_acquire() else { return tracing::warn!("too many stale UDP flows: some will time out") };
    tokio::spawn(async move {
        all.await;
        drop(place);
    });
}

async fn delete_all(flows: Vec<Vec<String>>) {
    if flows.len() > MAX_FLOWS {
        tracing::warn!(flows = flows.len(), limit = MAX_FLOWS, "too many stale UDP flows: the rest will time out");
    }
    for args in flows.iter().take(MAX_FLOWS) {
        match run(args).await {
            Ok(output) if output.status.success() || nothing_deleted(&output.stderr) => {}
            Ok(output) => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                tracing::warn!(args = args.join(" "), stderr = stderr.trim(), "conntrack failed");
            }
            Err(error) => {
                tracing::warn!(%error, "cannot run conntrack: stale UDP flows stay until they time out");
                return;
            }
        }
    }
}

fn nothing_deleted(stderr: &[u8]) -> bool {
    String::from_utf8_lossy(stderr).contains("0 flow entries have been deleted")
}

async fn run(args: &[String]) -> std::io::Result<std::process::Output> {
    let mut command = Command::new("conntrack");
    let output = command.args(args).stdin(Stdio::null()).kill_on_drop(true).output();
    tokio::time::timeout(TIMEOUT, output).await.map_err(|_| std::io::ErrorKind::TimedOut)?
}
