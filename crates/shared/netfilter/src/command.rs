//! Runs commands within a time limit.

use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// The rules of ten thousand Services take only seconds to apply, so a command that takes this long has hung.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot run {command}")]
    Run {
        command: &'static str,
        #[source]
        source: std::io::Error,
    },
    #[error("{command} did not finish within {TIMEOUT:?}")]
    Timeout { command: &'static str },
    #[error("{command} failed: {stderr}")]
    Failed { command: &'static str, stderr: String },
}

impl Error {
    pub fn is_not_installed(&self) -> bool {
        matches!(self, Self::Run { source, .. } if source.kind() == std::io::ErrorKind::NotFound)
    }
}

/// Returns the standard output of a command that has succeeded.
pub(crate) fn stdout(command: &'static str, output: Output) -> Result<String, Error> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy_owned(output.stdout));
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(Error::Failed { command, stderr })
}

/// Runs a command, and returns its standard output if it succeeds.
pub(crate) async fn run(command: &'static str, args: &[&str], stdin: Option<&str>) -> Result<String, Error> {
    stdout(command, run_until(command, args, stdin, None).await?)
}

/// Runs a command, and returns success as soon as it prints `success_marker`, without waiting for it to exit.
pub(crate) async fn run_until(
    command: &'static str,
    args: &[&str],
    stdin: Option<&str>,
    success_marker: Option<&str>,
) -> Result<Output, Error> {
    let failed = |source| Error::Run { command, source };
    let mut builder = Command::new(command);
    builder.args(args).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    builder.stdin(if stdin.is_some() { Stdio::piped() } else { Stdio::null() });
    let mut child = builder.spawn().map_err(failed)?;
    let (input, output) = (child.stdin.take(), child.stdout.take());
    let write = async {
        if let (Some(mut pipe), Some(text)) = (input, stdin) {
            // If the command stops reading early, its stderr is a better error than the failed write.
            let _ = pipe.write_all(text.as_bytes()).await;
        }
    };
    let mut end = Box::pin(child.wait_with_output());
    let read = async {
        let (mut stdout, mut ended, mut pipe) = (Vec::new(), None, output.expect("it is piped"));
        while success_marker.is_none_or(|marker| !stdout.ends_with(marker.as_bytes())) {
            let count = tokio::select! {
                count = pipe.read_buf(&mut stdout) => count?,
                done = &mut end, if ended.is_none() => { ended = Some(done?); continue }
            };
            if count == 0 {
                return Ok(Output { stdout, ..if let Some(ended) = ended { ended } else { end.await? } });
            }
        }
        if ended.is_none() {
            tokio::spawn(tokio::time::timeout(TIMEOUT, end));
        }
        Ok(Output { status: ExitStatus::default(), stdout, stderr: Vec::new() })
    };
    // Writing and reading run concurrently, because a command may fill its output pipe before it has read all its
    // input.
    let work = async { tokio::join!(write, read).1.map_err(failed) };
    tokio::time::timeout(TIMEOUT, work).await.map_err(|_| Error::Timeout { command })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_succeeds_at_its_marker_or_at_its_exit() {
        let says = async |script: &str| {
            let output = run_until("sh", &["-c", script], Some("in"), Some("done")).await.expect("it runs");
            (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
        };
        assert_eq!(says("cat; printf done; exec sleep 600").await, (Some(0), "indone".into()));
        assert_eq!(says("cat; printf why >&2; exit 3").await, (Some(3), "inwhy".into()));
        assert_eq!(says("head -c 200000 /dev/zero >&2; cat").await.1.len(), 200_002);
    }
}
