//! Moves backups from a host that leaves its cluster to one that stays.
//!
//! The sender listens, and passes a [`TransferTicket`] to the receiver in some secure way. Then, over TCP:
//!
//! 1. The receiver sends the ticket's `request`.
//! 2. The sender answers with one tar stream, encrypted with age for the ticket's `identity`.
//! 3. The receiver syncs the files to its disk, and only then sends the ticket's `receipt`, followed by its name.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use host_setup::files;
use host_setup::system::retry;
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

use crate::encryption;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// This is long enough for the receiver to fsync a large file.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_REPLY_BYTES: u64 = 512;
/// The receiver's directory of unfinished files.
const INCOMING_DIR: &str = ".incoming";

/// The address and credentials of one transfer. They allow reading the backups, and making the sender delete them.
#[derive(Clone, Deserialize, Serialize)]
pub struct TransferTicket {
    /// The name of the sending node.
    pub node: String,
    /// The total size of the files.
    pub bytes: u64,
    address: SocketAddr,
    identity: String,
    request: String,
    receipt: String,
}

/// Files and directories that wait for a receiver.
pub struct BackupOffer<'a> {
    /// The address and credentials that the receiver needs to fetch the files.
    pub ticket: TransferTicket,
    listener: TcpListener,
    recipient: String,
    paths: &'a [PathBuf],
}

/// Lists a path and everything below it, without following links.
pub fn walk(path: &Path) -> Vec<PathBuf> {
    let entries = (!path.is_symlink()).then(|| fs::read_dir(path).ok()).flatten().into_iter().flatten().flatten();
    std::iter::once(path.to_owned()).chain(entries.flat_map(|entry| walk(&entry.path()))).collect()
}

fn random_token() -> anyhow::Result<String> {
    let bytes = ring::rand::generate::<[u8; 32]>(&SystemRandom::new()).map_err(|_| anyhow!("no random numbers"))?;
    Ok(hex::encode(bytes.expose()))
}

fn set_timeouts(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    stream.set_read_timeout(Some(timeout)).and(stream.set_write_timeout(Some(timeout)))
}

impl<'a> BackupOffer<'a> {
    /// Offers the `paths` of `node` at the address of `listener`.
    pub fn new(node: &str, listener: TcpListener, paths: &'a [PathBuf]) -> anyhow::Result<Self> {
        listener.set_nonblocking(true)?;
        let sizes = paths.iter().flat_map(|path| walk(path)).filter_map(|path| Some(path.metadata().ok()?.len()));
        let (identity, recipient) = encryption::generate_identity();
        let (address, request, receipt) = (listener.local_addr()?, random_token()?, random_token()?);
        let ticket = TransferTicket { node: node.to_owned(), bytes: sizes.sum(), address, identity, request, receipt };
        Ok(Self { ticket, listener, recipient, paths })
    }

    /// Sends the files to the first receiver that asks in time. Returns its name once it has them on its disk.
    pub fn serve(self, timeout: Duration) -> anyhow::Result<String> {
        let mut stream = retry(timeout, || self.accept()).context("no node asked for them")?;
        set_timeouts(&stream, IDLE_TIMEOUT)?;
        encryption::encrypt_with(&encryption::recipients(&[self.recipient])?, &mut stream, |plain| {
            let mut archive = tar::Builder::new(plain);
            archive.follow_symlinks(false);
            for (index, path) in self.paths.iter().enumerate() {
                // Each path gets a numbered directory, because two may have the same file name.
                let name = Path::new(&index.to_string()).join(path.file_name().unwrap_or_default());
                for one in walk(path) {
                    let name = PathBuf::from_iter(name.iter().chain(one.strip_prefix(path)?));
                    archive.append_path_with_name(&one, name).with_context(|| one.display().to_string())?;
                }
            }
            Ok(archive.finish()?)
        })?;
        stream.shutdown(Shutdown::Write)?;
        let mut reply = String::new();
        stream.take(MAX_REPLY_BYTES).read_to_string(&mut reply)?;
        Ok(reply.strip_prefix(&self.ticket.receipt).context("the receiver did not confirm them")?.to_owned())
    }

    /// Skips the connections of other clients, such as those of the daemon that had the port before.
    fn accept(&self) -> anyhow::Result<TcpStream> {
        let (mut stream, _) = self.listener.accept()?;
        set_timeouts(&stream, REQUEST_TIMEOUT)?;
        let mut request = vec![0; self.ticket.request.len()];
        stream.read_exact(&mut request)?;
        ensure!(request == self.ticket.request.as_bytes(), "a client sent an invalid request");
        Ok(stream)
    }
}

/// Fetches the offered files into `directory`, as the node `name`. No file there is replaced.
pub fn receive(ticket: &TransferTicket, directory: &Path, name: &str) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect_timeout(&ticket.address, REQUEST_TIMEOUT)
        .with_context(|| format!("cannot connect to {}", ticket.address))?;
    set_timeouts(&stream, IDLE_TIMEOUT)?;
    stream.write_all(ticket.request.as_bytes())?;
    let work = directory.join(INCOMING_DIR);
    files::remove(&work).and_then(|()| files::private_dir(&work))?;
    let stored = unpack(ticket, &mut stream, &work).and_then(|()| move_into_place(&work, directory, &ticket.node));
    stored.and(files::remove(&work))?;
    Ok(stream.write_all(format!("{}{name}", ticket.receipt).as_bytes())?)
}

fn unpack(ticket: &TransferTicket, stream: &mut TcpStream, work: &Path) -> anyhow::Result<()> {
    encryption::decrypt_with(&ticket.identity, stream, |plain| {
        tar::Archive::new(&mut *plain).unpack(work)?;
        // Only the end of the stream proves that nothing was cut off.
        Ok(io::copy(plain, &mut io::sink()).map(drop)?)
    })?;
    walk(work).iter().filter(|path| !path.is_symlink()).try_for_each(|path| Ok(File::open(path)?.sync_all()?))
}

fn move_into_place(work: &Path, directory: &Path, node: &str) -> anyhow::Result<()> {
    for numbered in fs::read_dir(work)? {
        for entry in fs::read_dir(numbered?.path())? {
            let entry = entry?;
            // Strip leading dots, because hidden names are reserved for work directories and status files.
            let mut name = entry.file_name().to_string_lossy().trim_start_matches('.').to_owned();
            while directory.join(&name).symlink_metadata().is_ok() {
                name = format!("{node}-{name}");
            }
            fs::rename(entry.path(), directory.join(name))?;
        }
    }
    Ok(File::open(directory)?.sync_all()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;
    use std::time::UNIX_EPOCH;

    use super::*;

    /// Offers two files of the same name and a directory, and returns what the sender concludes.
    fn transfer(receiver: impl FnOnce(TransferTicket) + Send) -> anyhow::Result<String> {
        let from = tempfile::tempdir()?;
        for name in ["a/x.tar", "b/x.tar", "b/.set/pki/ca.key"] {
            files::write(&from.path().join(name), name, files::PRIVATE)?;
            File::open(from.path().join(name))?.set_modified(UNIX_EPOCH + Duration::from_secs(1000))?;
        }
        let paths = ["a/x.tar", "b/x.tar", "b/.set"].map(|name| from.path().join(name));
        let offer = BackupOffer::new("old", TcpListener::bind("127.0.0.1:0")?, &paths)?;
        let ticket = offer.ticket.clone();
        std::thread::scope(|scope| {
            scope.spawn(|| receiver(ticket));
            offer.serve(Duration::from_secs(30))
        })
    }

    #[test]
    fn files_arrive_with_their_mode_and_time_and_replace_nothing() -> anyhow::Result<()> {
        let to = tempfile::tempdir()?;
        files::write(&to.path().join("x.tar"), "own", files::PRIVATE)?;
        let receiver = transfer(|ticket| {
            let guessed = TransferTicket { request: "0".repeat(64), ..ticket.clone() };
            assert!(receive(&guessed, to.path(), "other").is_err());
            receive(&ticket, to.path(), "new").expect("received");
        });
        assert_eq!(receiver?, "new");
        let text = |name: &str| files::text(to.path().join(name)).expect(name);
        let mut renamed = ["old-x.tar", "old-old-x.tar"].map(text);
        renamed.sort();
        assert_eq!(renamed, ["a/x.tar", "b/x.tar"]);
        assert_eq!(["x.tar", "set/pki/ca.key"].map(text), ["own", "b/.set/pki/ca.key"]);
        let found = to.path().join("old-x.tar").metadata()?;
        assert_eq!((found.mode() & 0o777, found.mtime(), fs::read_dir(to.path())?.count()), (0o600, 1000, 4));
        Ok(())
    }

    #[test]
    fn a_transfer_counts_only_with_the_receipt() -> anyhow::Result<()> {
        let to = tempfile::tempdir()?;
        let undecryptable = transfer(|ticket| {
            let ticket = TransferTicket { identity: encryption::generate_identity().0, ..ticket };
            assert!(receive(&ticket, to.path(), "new").is_err() && files::is_empty(to.path()));
        });
        let unconfirmed = transfer(|ticket| {
            receive(&TransferTicket { receipt: "0".repeat(64), ..ticket }, to.path(), "new").expect("received");
        });
        assert!(undecryptable.is_err() && unconfirmed.is_err());
        Ok(())
    }
}
