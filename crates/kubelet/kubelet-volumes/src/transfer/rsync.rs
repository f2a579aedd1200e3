//! Runs one side of an rsync copy over an upgraded connection.
//!
//! The source is an rsync daemon without a port. It is confined to the volume by chroot, because a running pod can
//! replace any directory with a symlink. The target is the client.

use std::process::Stdio;
use std::time::Duration;

use daemon::CancellationToken;
use kubelet_common::blocking;
use local_volumes::moves::{DATA_FRAME, MAX_LIST_BYTES, PROGRESS_FRAME, Progress};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::json;
use tokio::io::{self, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::{interval, timeout};

use super::PrivateMount;
use super::progress::{CHANGED_FILE_PREFIX, Parser};
use crate::provisioned::receivers::ReceiverGuard;
use crate::volume::Result;

const DAEMON_CONFIG: &str = "use chroot = yes\nuid = 0\ngid = 0\nnumeric ids = yes\nmunge symlinks = no\n\
                             reverse lookup = no\nlog file = /dev/null\n[volume]\npath = data\nread only = yes\n";
/// Files are updated in place, so that a nearly full volume needs no room for second copies.
const OPTIONS: &str = "--archive --hard-links --acls --xattrs --sparse --inplace --numeric-ids --modify-window=-1 \
                       --compress --compress-level=1 --no-motd --no-human-readable --info=progress2,flist0";
/// Leaves the connection on descriptors 3 and 4, and all of rsync's own output on standard error.
const CLIENT_SCRIPT: &str = r#"exec rsync "$@" 3<&0 4>&1 >&2 </dev/null"#;
const CONNECT_SCRIPT: &str = "exec 5<&0; cat <&5 >&4 & exec cat <&3 4>&- 5<&-";
const LIST_FILE: &str = "changed-files";
const BUFFER_BYTES: usize = 64 << 10;
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long the last frame may take to send.
const LAST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// How the target compares its files with the source's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// Compares sizes and modification times.
    Quick,
    /// Compares checksums.
    Checksum,
    /// Compares checksums, after removing the target's hard links.
    Relink,
    /// Compares checksums, but only of the files in a list that the client sends first. The list has this many bytes.
    Listed(usize),
    /// Like `Quick`, but only counts the differences.
    Compare,
}

impl Pass {
    /// Parses the query parameter `pass`, which is a name or the length of a list.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "quick" => Some(Self::Quick),
            "checksum" => Some(Self::Checksum),
            "relink" => Some(Self::Relink),
            "compare" => Some(Self::Compare),
            _ => text.parse().ok().filter(|bytes| *bytes <= MAX_LIST_BYTES).map(Self::Listed),
        }
    }

    fn options(self) -> &'static [&'static str] {
        match self {
            Self::Quick => &["--delete"],
            Self::Checksum | Self::Relink => &["--delete", "--checksum"],
            Self::Listed(_) => &["--checksum", "--from0", "--files-from", LIST_FILE],
            Self::Compare => &["--delete", "--dry-run"],
        }
    }
}

/// One side of a copy that is ready to run.
pub struct Copy {
    view: PrivateMount,
    /// The comparison mode and the write access to the volume. Set only on the receiving side.
    receiving: Option<(Pass, ReceiverGuard)>,
}

impl Copy {
    pub(super) fn sender(view: PrivateMount) -> Result<Self> {
        std::fs::write(view.0.path().join("rsyncd.conf"), DAEMON_CONFIG).map_err(|error| error.to_string())?;
        Ok(Self { view, receiving: None })
    }

    pub(super) fn receiver(view: PrivateMount, pass: Pass, receiver: ReceiverGuard) -> Self {
        Self { view, receiving: Some((pass, receiver)) }
    }

    /// Runs rsync until it exits, the connection ends, or a later operation replaces this one.
    pub async fn run(self, connection: impl AsyncRead + AsyncWrite) {
        let (mut input, mut output) = io::split(connection);
        let token = self.receiving.as_ref().map_or_else(CancellationToken::new, |(_, it)| it.token.clone());
        let mut parser = Parser::default();
        let code = match token.run_until_cancelled(self.spawn(&mut input)).await {
            Some(Ok(child)) => relay_until_exit(child, &token, &mut input, &mut output, &mut parser).await,
            Some(Err(error)) => Err(error),
            None => Err(io::ErrorKind::Interrupted.into()),
        };
        // Unmounting may write much to disk. The client sees the end only after the volume is free again.
        let (mut release, mut last) = (Box::pin(blocking::spawn(move || drop(self))), parser.progress);
        while timeout(HEARTBEAT, &mut release).await.is_err() {
            let _ = timeout(LAST_FRAME_TIMEOUT, send_progress(&mut output, &last)).await;
        }
        last.messages.extend(code.as_ref().err().map(|error| format!("failed to run rsync: {error}")));
        last.exit_code = Some(code.unwrap_or(-1));
        let finish = async {
            send_progress(&mut output, &last).await?;
            output.shutdown().await?;
            // Closing with unread input would reset the connection, and could discard the last frame.
            io::copy(&mut input, &mut io::sink()).await
        };
        let _ = timeout(LAST_FRAME_TIMEOUT, finish).await;
    }

    async fn spawn(&self, input: &mut (impl AsyncRead + Unpin)) -> io::Result<Child> {
        let mut command = Command::new(if self.receiving.is_some() { "sh" } else { "rsync" });
        if let Some((pass, _)) = &self.receiving {
            if let Pass::Listed(bytes) = pass {
                let mut list = vec![0; *bytes];
                input.read_exact(&mut list).await?;
                tokio::fs::write(self.view.0.path().join(LIST_FILE), list).await?;
            }
            command.args(["-c", CLIENT_SCRIPT, "sh"]).args(OPTIONS.split_whitespace()).args(pass.options());
            command.arg(format!("--out-format={CHANGED_FILE_PREFIX}%i")).args(["rsync://source/volume/", "data/"]);
        } else {
            command.args(["--server", "--daemon", "--config=rsyncd.conf", "."]);
        }
        // Variables such as RSYNC_PROXY must not apply.
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("RSYNC_CONNECT_PROG", CONNECT_SCRIPT);
        command.current_dir(self.view.0.path()).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    }
}

/// Relays the child's streams, and returns its exit code after all its processes have ended.
async fn relay_until_exit(
    mut child: Child,
    token: &CancellationToken,
    input: &mut (impl AsyncRead + Unpin),
    output: &mut (impl AsyncWrite + Unpin),
    parser: &mut Parser,
) -> io::Result<i32> {
    let streams = (child.stdin.take(), child.stdout.take(), child.stderr.take(), child.id());
    let (Some(mut stdin), Some(mut stdout), Some(mut stderr), Some(id)) = streams else {
        return Err(io::ErrorKind::BrokenPipe.into());
    };
    let feed = async {
        let mut input = io::BufReader::with_capacity(BUFFER_BYTES, input);
        let _ = io::copy_buf(&mut input, &mut stdin).await;
        drop(stdin);
        std::future::pending().await
    };
    let relay = async {
        let (mut data, mut text, mut heartbeat) = (vec![0; BUFFER_BYTES], vec![0; 4096], interval(HEARTBEAT));
        let mut has_text = true;
        loop {
            tokio::select! {
                count = stdout.read(&mut data) => match count? {
                    0 => return io::Result::Ok(()),
                    count => send_frame(output, DATA_FRAME, &data[..count]).await?,
                },
                count = stderr.read(&mut text), if has_text => match count? {
                    0 => has_text = false,
                    count => parser.feed(&text[..count]),
                },
                _ = heartbeat.tick() => send_progress(output, &parser.progress).await?,
            }
        }
    };
    let relayed = tokio::select! {
        () = token.cancelled() => Err(io::Error::other("a later operation replaced this one")),
        () = feed => Ok(()),
        relayed = relay => relayed,
    };
    // The standard output closes when rsync has exited. Only the `cat` that feeds it can be left then. The child is not
    // reaped yet, so no other process has its ID.
    let _ = killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL);
    let mut rest = Vec::new();
    stderr.read_to_end(&mut rest).await?;
    parser.feed(&rest);
    parser.feed(b"\n");
    let status = child.wait().await?;
    relayed.map(|()| status.code().unwrap_or(-1))
}

async fn send_progress(output: &mut (impl AsyncWrite + Unpin), progress: &Progress) -> io::Result<()> {
    send_frame(output, PROGRESS_FRAME, json!(progress).to_string().as_bytes()).await
}

async fn send_frame(output: &mut (impl AsyncWrite + Unpin), kind: u8, payload: &[u8]) -> io::Result<()> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?.to_be_bytes();
    output.write_all(&[&[kind][..], &length, payload].concat()).await?;
    output.flush().await
}
