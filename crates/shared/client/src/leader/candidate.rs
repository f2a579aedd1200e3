//! Leader election options for a daemon that usually has no standby.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};

/// Hexadecimal digits in the random part of an identity.
const ID_LENGTH: usize = 32;

/// The leader election flags that upstream does not have.
#[derive(Debug, Default, clap::Args)]
#[group(id = "candidate")]
pub struct Args {
    /// Lease duration while no standby is running; the leader then renews six times per duration. Set it on all
    /// instances, because only standbys with this flag announce themselves. 0 disables it
    #[arg(long, value_name = "DURATION", value_parser = gosyntax::duration::parse, default_value = "0s")]
    leader_elect_solo_lease_duration: Duration,
    /// File on a local disk that keeps this instance's identity, so that it resumes leading immediately after a crash
    #[arg(long, value_name = "FILE")]
    leader_elect_identity_file: Option<PathBuf>,
}

/// This process as a candidate. Keep it for as long as its identity is in use.
#[derive(Debug)]
pub struct Candidate {
    /// The holder identity, which no other running process has.
    pub identity: String,
    /// See [`run`](super::run).
    pub solo_lease_duration: Duration,
    _lock: Option<File>,
}

impl Args {
    /// If `--leader-elect-solo-lease-duration` is set, shortens a default renew deadline and retry period that do not
    /// fit the other values.
    ///
    /// Stored `extraArgs` may override only one of the three, because earlier releases set short values for the others.
    pub fn fit_defaults(&self, lease_duration: Duration, renew_deadline: &mut Duration, retry_period: &mut Duration) {
        if self.leader_elect_solo_lease_duration.is_zero() {
            return;
        }
        if *renew_deadline == super::RENEW_DEADLINE && *renew_deadline >= lease_duration {
            *renew_deadline = lease_duration * 3 / 4;
        }
        if *retry_period == super::RETRY_PERIOD {
            *retry_period = super::RETRY_PERIOD.min(*renew_deadline / 3);
        }
    }

    /// Chooses an identity. If the identity file is locked or unusable, logs a warning and uses a new identity.
    pub fn candidate(&self) -> Candidate {
        let mut id = format!("{:0ID_LENGTH$x}", rand::random::<u128>());
        let lock = self.leader_elect_identity_file.as_deref().and_then(|path| {
            let warn = |error: &anyhow::Error| {
                let (path, error) = (path.display(), format!("{error:#}"));
                tracing::warn!(%path, error, "cannot use --leader-elect-identity-file; using a new identity");
            };
            lock_identity_file(path, &mut id).inspect_err(warn).ok()
        });
        Candidate {
            identity: format!("{}_{id}", daemon::flags::host_name()),
            solo_lease_duration: self.leader_elect_solo_lease_duration,
            _lock: lock,
        }
    }
}

/// Returns the locked file. Getting the lock proves that the previous user of the identity has exited.
fn lock_identity_file(path: &Path, id: &mut String) -> anyhow::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.try_lock().context("cannot lock the file")?;
    let mut saved = String::new();
    (&file).take(ID_LENGTH as u64 + 1).read_to_string(&mut saved)?;
    if saved.is_empty() {
        file.write_all_at(id.as_bytes(), 0)?;
        file.sync_all()?;
    } else {
        let is_valid = saved.len() == ID_LENGTH && saved.bytes().all(|digit| digit.is_ascii_hexdigit());
        ensure!(is_valid, "the file does not contain an identity");
        *id = saved;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_reused_only_after_its_user_is_gone() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("identity");
        let args = Args { leader_elect_identity_file: Some(path.clone()), ..Args::default() };
        let first = args.candidate();
        let identity = first.identity.clone();
        assert_ne!(args.candidate().identity, identity);
        drop(first);
        assert_eq!(args.candidate().identity, identity);

        std::fs::write(&path, "unrelated").expect("writable");
        assert_ne!(args.candidate().identity, identity);
        assert_eq!(std::fs::read(&path).expect("readable"), b"unrelated");
    }

    #[test]
    fn defaults_shrink_to_fit_a_partial_override() {
        let args = Args { leader_elect_solo_lease_duration: Duration::from_secs(60), ..Args::default() };
        for (given, expected) in [
            ([15_000, 10_000, 2_000], [10_000, 2_000]),
            ([2_000, 10_000, 2_000], [1_500, 500]),
            ([15_000, 1_200, 2_000], [1_200, 400]),
            ([2_000, 9_000, 5_000], [9_000, 5_000]),
        ] {
            let [lease, mut deadline, mut period] = given.map(Duration::from_millis);
            args.fit_defaults(lease, &mut deadline, &mut period);
            assert_eq!([deadline, period], expected.map(Duration::from_millis), "{given:?}");
        }
    }
}
