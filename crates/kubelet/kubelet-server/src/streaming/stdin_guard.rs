//! Works around two faults in how containerd copies the stdin of an exec process, which it does through FIFOs.
//!
//! It stops copying when stdout or stderr ends, which is at once for `dd of=FILE` or `sh -c 'cat >FILE'` (containerd
//! issue 13934). The kubelet holds both open until the process exits. containerd also never sends the exit status if the
//! process has left more input unread than the FIFO and its pipe hold, so the kubelet then discards that input.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::OFlag;
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, sleep};

/// How often to look for new FIFOs. They must be found before containerd first reads them, and this is much shorter
/// than the process start that precedes that read.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// containerd's limit on the time until a client has opened its streams. It then creates the FIFOs and the process.
const CREATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits how long unread input is discarded, in case the runtime never closes stdin.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// The execs whose FIFOs are held. Nothing links a request to its FIFOs, so concurrent guards may hold each other's.
static GUARDED_EXECS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Guards the next exec with stdin in one container.
pub(crate) struct StdinGuard {
    io_dir: PathBuf,
    earlier: BTreeSet<PathBuf>,
}

/// The open output FIFOs of one exec.
struct OpenFifos {
    /// The path of its FIFOs, without their suffixes.
    prefix: PathBuf,
    _fifos: [File; 2],
}

impl Drop for OpenFifos {
    fn drop(&mut self) {
        GUARDED_EXECS.lock().remove(&self.prefix);
    }
}

/// Returns the path prefix of each exec that has stdin. The FIFOs are `IO_DIR/RANDOM/EXEC_ID-stdin` and so on.
fn execs_with_stdin(io_dir: &Path) -> BTreeSet<PathBuf> {
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let fifos = entries(io_dir).flat_map(|dir| entries(&dir));
    fifos.filter_map(|path| Some(path.to_str()?.strip_suffix("-stdin")?.into())).collect()
}

fn fifo(prefix: &Path, stream: &str) -> PathBuf {
    format!("{}-{stream}", prefix.display()).into()
}

fn open_reader(prefix: &Path, stream: &str) -> io::Result<File> {
    File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(fifo(prefix, stream))
}

impl OpenFifos {
    /// Lets the output of an exited process end, and then discards its unread input.
    async fn close_and_drain(self) -> io::Result<()> {
        let prefix = self.prefix.clone();
        // A FIFO reports a hang-up only to readers that have seen a writer.
        let stdout = Receiver::from_file(open_reader(&prefix, "stdout")?)?;
        drop(self);
        // While a child process keeps stdout open, it may still read the input.
        while !stdout.ready(Interest::READABLE).await?.is_read_closed() {
            // Clears the readiness, but leaves the output to containerd.
            let _ = stdout.try_io(|| Err::<(), _>(ErrorKind::WouldBlock.into()));
        }
        let (stdin, deadline) = (open_reader(&prefix, "stdin")?, Instant::now() + DISCARD_TIMEOUT);
        // The limit keeps a fast writer from blocking this thread.
        let discard = || io::copy(&mut io::Read::take(&stdin, 1 << 20), &mut io::sink());
        while Instant::now() < deadline {
            match discard() {
                Ok(0) => break,
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        Ok(())
    }
}

impl StdinGuard {
    /// Call this before connecting to the exec's URL. Returns `None` unless the runtime is containerd.
    pub(crate) async fn prepare(cri: &cri::Client, container_id: &str) -> Option<Self> {
        let config = kubelet_runtime::containerd::config(cri).await.ok()?;
        let dir = Path::new(config["stateDir"].as_str()?).join("containers").join(container_id);
        dir.is_dir().then(|| Self::new(dir.join("io")))
    }

    fn new(io_dir: PathBuf) -> Self {
        Self { earlier: execs_with_stdin(&io_dir), io_dir }
    }

    fn try_open(&self) -> Option<OpenFifos> {
        let execs = execs_with_stdin(&self.io_dir);
        let mut held = GUARDED_EXECS.lock();
        let prefix = execs.difference(&self.earlier).find(|prefix| !held.contains(*prefix))?;
        // Opening a FIFO for both reading and writing does not block.
        let open = |stream| File::options().read(true).write(true).open(fifo(prefix, stream)).ok();
        let fifos = [open("stdout")?, open("stderr")?];
        held.insert(prefix.clone());
        Some(OpenFifos { prefix: prefix.clone(), _fifos: fifos })
    }

    /// Holds the FIFOs until `wait`, given the exec's ID, reports its exit or fails. containerd sends the exit status
    /// only after that.
    pub(crate) async fn run<F: Future<Output = cri::Result<()>>>(self, wait: impl Fn(String) -> F) {
        let deadline = Instant::now() + CREATION_TIMEOUT;
        let fifos_guard = loop {
            match self.try_open() {
                Some(fifos_guard) => break fifos_guard,
                None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                None => return,
            }
        };
        let id = fifos_guard.prefix.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let may_be_created = || Instant::now() < deadline && fifo(&fifos_guard.prefix, "stdin").exists();
        loop {
            match wait(id.clone()).await {
                Ok(()) => break,
                Err(error) if error.is_not_found() && may_be_created() => sleep(POLL_INTERVAL).await,
                Err(error) => return tracing::debug!(%error, "failed to wait for an exec process"),
            }
        }
        // The FIFOs are missing if containerd has already finished.
        if let Err(error) = fifos_guard.close_and_drain().await {
            tracing::debug!(%error, "did not discard the unread input of an exec process");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use nix::sys::stat::Mode;

    use super::*;

    fn create_exec(io_dir: &Path, id: &str, streams: &[&str]) -> PathBuf {
        let prefix = io_dir.join(format!("dir-{id}")).join(id);
        std::fs::create_dir_all(prefix.parent().expect("a parent")).expect("a directory");
        streams.iter().for_each(|name| nix::unistd::mkfifo(&fifo(&prefix, name), Mode::S_IRWXU).expect("a FIFO"));
        prefix
    }

    fn has_ended(prefix: &Path) -> [bool; 2] {
        ["stdout", "stderr"].map(|name| matches!(open_reader(prefix, name).expect("a FIFO").read(&mut [0]), Ok(0)))
    }

    #[tokio::test(start_paused = true)]
    async fn the_output_of_each_new_exec_with_stdin_ends_with_its_process() {
        let (dir, all) = (tempfile::tempdir().expect("a directory"), ["stdin", "stdout", "stderr"]);
        let earlier = create_exec(dir.path(), "earlier", &all);
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let wait = async |id: String| {
            if start.elapsed() < 2 * second {
                return Err(cri::rpc_error("wait", tonic::Status::not_found(id)));
            }
            tokio::time::sleep_until(start + if id == "a" { 4 * second } else { 100 * second }).await;
            Ok(())
        };
        let guards = [(); 2].map(|()| StdinGuard::new(dir.path().to_owned()).run(wait));
        let runtime = async {
            sleep(second).await;
            let probe = create_exec(dir.path(), "0-probe", &all[1..]);
            let [a, b] = ["a", "b"].map(|id| create_exec(dir.path(), id, &all));
            for expected in [[true, true, false, false], [true, true, true, false]] {
                sleep(2 * second).await;
                assert_eq!([&earlier, &probe, &a, &b].map(|it| has_ended(it)), expected.map(|it| [it; 2]));
            }
            b
        };
        let (_, b) = tokio::join!(futures::future::join_all(guards), runtime);
        assert_eq!(has_ended(&b), [true; 2]);
    }

    #[tokio::test]
    async fn unread_input_is_discarded_once_the_output_has_ended() {
        let dir = tempfile::tempdir().expect("a directory");
        let guard = StdinGuard::new(dir.path().to_owned());
        let exec = create_exec(dir.path(), "a", &["stdin", "stdout", "stderr"]);
        let open = |name| File::options().read(true).write(true).open(fifo(&exec, name)).expect("a FIFO");
        let (mut stdin, stdout_of_child) = (open("stdin"), open("stdout"));
        let writer = tokio::task::spawn_blocking(move || stdin.write_all(&vec![0; 200_000]));
        let runtime = async {
            sleep(Duration::from_millis(100)).await;
            assert!(!writer.is_finished(), "the input of a child process was discarded");
            drop(stdout_of_child);
            writer.await.expect("no panic").expect("written");
        };
        tokio::join!(guard.run(async |_| Ok(())), runtime);
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_releases_the_output() {
        let dir = tempfile::tempdir().expect("a directory");
        let guard = StdinGuard::new(dir.path().to_owned());
        let (exec, start) = (create_exec(dir.path(), "a", &["stdin", "stdout", "stderr"]), Instant::now());
        guard.run(async |id| Err(cri::rpc_error("wait", tonic::Status::unavailable(id)))).await;
        assert_eq!((has_ended(&exec), start.elapsed()), ([true; 2], Duration::ZERO));
    }
}
