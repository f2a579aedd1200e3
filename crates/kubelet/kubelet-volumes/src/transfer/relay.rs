//! Runs rsync or restic on a volume, and relays its protocol over an upgraded connection.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use daemon::CancellationToken;
use kubelet_common::blocking;
use local_volumes::backups::NO_ROOM;
use local_volumes::moves::{CLIENT_SCRIPT, DATA_FRAME, MAX_FRAME_BYTES, PROGRESS_FRAME, Progress};
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::json;
use tokio::io::{self, AsyncBufRead, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::{interval, timeout};

use super::private_mount::PrivateMount;
use super::progress::Parser;
use super::rsync::{self, Pass};
use super::staging::StagingDir;
use super::{inventory, restic};
use crate::provisioned::receivers::ReceiverGuard;

const BUFFER_BYTES: usize = MAX_FRAME_BYTES;
const PIPE_BYTES: i32 = 1 << 20;
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long the last frame may take to send.
const LAST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// The data that a backup reads.
pub(super) enum Origin {
    /// A temporary copy of the volume.
    Staged(StagingDir),
    /// The volume itself, with its fingerprint at the capture. `None` if it was changing then.
    InPlace(Option<u64>),
}

impl Origin {
    fn token(&self) -> CancellationToken {
        match self {
            Self::Staged(dir) => dir.out_of_room.clone(),
            Self::InPlace(_) => CancellationToken::new(),
        }
    }
}

pub(super) enum Program {
    Send,
    Receive(Pass, ReceiverGuard),
    Backup(Origin),
    /// With the path of the repository, if this node stores it.
    Restore(ReceiverGuard, Option<PathBuf>),
}

/// The state of the data after the program has exited.
#[derive(PartialEq)]
enum Ending {
    Normal,
    /// A volume changed while it was backed up in place.
    Changed,
    /// The temporary copy was given up, because its disk filled.
    OutOfRoom,
}

/// One side of a copy that is ready to run.
pub struct Copy {
    view: PrivateMount,
    program: Program,
}

impl Copy {
    pub(super) fn new(view: PrivateMount, program: Program) -> Self {
        Self { view, program }
    }

    /// Runs the program until it exits, the connection ends, or a later operation replaces this one.
    pub async fn run(self, connection: impl AsyncRead + AsyncWrite) {
        let (input, mut output) = io::split(connection);
        let mut input = io::BufReader::with_capacity(BUFFER_BYTES, input);
        let token = match &self.program {
            Program::Send => CancellationToken::new(),
            Program::Receive(_, receiver) | Program::Restore(receiver, _) => receiver.token.clone(),
            Program::Backup(origin) => origin.token(),
        };
        let mut parser = Parser::default();
        let code = match token.run_until_cancelled(self.spawn(&mut input)).await {
            Some(Ok(child)) => relay_until_exit(child, &token, &mut input, &mut output, &mut parser).await,
            Some(Err(error)) => Err(error),
            None => Err(io::ErrorKind::Interrupted.into()),
        };
        // Unmounting may write much to disk. The client sees the end only after the volume is free again.
        let (mut release, mut last) = (Box::pin(blocking::spawn(move || self.finish())), parser.progress);
        let ending = loop {
            if let Ok(ending) = timeout(HEARTBEAT, &mut release).await {
                break ending.unwrap_or(Ending::Changed);
            }
            let _ = timeout(LAST_FRAME_TIMEOUT, send_progress(&mut output, &last)).await;
        };
        last.changes += u64::from(ending == Ending::Changed);
        last.messages.extend(match &code {
            Err(_) if ending == Ending::OutOfRoom => Some(format!("{NO_ROOM} beside the volume")),
            code => code.as_ref().err().map(|error| format!("the copy was stopped: {error}")),
        });
        last.exit_code = Some(code.unwrap_or(-1));
        let finish = async {
            send_progress(&mut output, &last).await?;
            output.shutdown().await?;
            // Closing with unread input would reset the connection, and could discard the last frame.
            io::copy(&mut input, &mut io::sink()).await
        };
        let _ = timeout(LAST_FRAME_TIMEOUT, finish).await;
    }

    async fn spawn(&self, input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Child> {
        let (mut command, dir) = (Command::new("sh"), self.view.work_dir());
        // Variables such as RSYNC_PROXY must not apply.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let script = if matches!(self.program, Program::Send) { r#"exec "$@""# } else { CLIENT_SCRIPT };
        command.args(["-c", script, "sh"]);
        match &self.program {
            Program::Send => rsync::send(&mut command, dir).await?,
            Program::Receive(pass, _) => rsync::receive(&mut command, dir, *pass, input).await?,
            Program::Backup(origin) => {
                let snapshot = restic::configure(&mut command, dir, input).await?;
                restic::backup(&mut command, snapshot.filter(|_| matches!(origin, Origin::InPlace(_))));
            }
            Program::Restore(_, repository) => {
                let snapshot = restic::configure(&mut command, dir, input).await?;
                restic::restore(&mut command, &snapshot.ok_or(io::ErrorKind::InvalidInput)?, repository.as_deref())
                    .await;
            }
        }
        command.current_dir(dir).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    }

    /// Releases the volume. It blocks.
    fn finish(self) -> Ending {
        match &self.program {
            Program::Backup(Origin::Staged(dir)) if dir.out_of_room.is_cancelled() => Ending::OutOfRoom,
            Program::Backup(Origin::InPlace(before)) => {
                let now = inventory::scan(&self.view.data_dir(), jiff::Timestamp::now(), |_, _, _| Ok(()));
                if now.is_ok_and(|it| Some(it.contents.fingerprint) == *before) {
                    Ending::Normal
                } else {
                    Ending::Changed
                }
            }
            _ => Ending::Normal,
        }
    }
}

/// Relays the child's streams, and returns its exit code after all its processes have ended.
async fn relay_until_exit(
    mut child: Child,
    token: &CancellationToken,
    input: &mut (impl AsyncBufRead + Unpin),
    output: &mut (impl AsyncWrite + Unpin),
    parser: &mut Parser,
) -> io::Result<i32> {
    let streams = (child.stdin.take(), child.stdout.take(), child.stderr.take(), child.id());
    let (Some(mut stdin), Some(mut stdout), Some(mut stderr), Some(id)) = streams else {
        return Err(io::ErrorKind::BrokenPipe.into());
    };
    // Larger pipes save context switches. The default size works too.
    let size = || FcntlArg::F_SETPIPE_SZ(PIPE_BYTES);
    let _ = (fcntl(&stdin, size()), fcntl(&stdout, size()));
    let feed = async {
        let _ = io::copy_buf(input, &mut stdin).await;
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
    // The standard output closes when the program has exited. Only the `cat` that feeds it can be left then. The child is not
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
