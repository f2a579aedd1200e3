//! The iptables commands: every change is one `iptables-restore --noflush`, which the kernel applies per table as a whole.

pub use crate::command::Error;
use crate::command::{finished, run, run_until};

/// Seconds that a command waits for the lock others may hold.
const LOCK_SECONDS: &str = "5";

/// The kernel interface of the iptables commands. Each has its own rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backend {
    /// nf_tables.
    Nft,
    /// x_tables.
    Legacy,
}

/// The rules of one IP family.
#[derive(Debug, Clone, Copy)]
pub struct Iptables {
    command: &'static str,
    save: &'static str,
    restore: &'static str,
}

impl Iptables {
    pub const V4: Self = Self { command: "iptables", save: "iptables-save", restore: "iptables-restore" };
    pub const V6: Self = Self { command: "ip6tables", save: "ip6tables-save", restore: "ip6tables-restore" };

    /// Returns the commands of this family for one backend, whichever the plain commands use.
    #[must_use]
    pub fn with_backend(self, backend: Backend) -> Self {
        macro_rules! named {
            ($name:literal) => {
                Self { command: $name, save: concat!($name, "-save"), restore: concat!($name, "-restore") }
            };
        }
        match (backend, self.command.starts_with("ip6")) {
            (Backend::Nft, false) => named!("iptables-nft"),
            (Backend::Nft, true) => named!("ip6tables-nft"),
            (Backend::Legacy, false) => named!("iptables-legacy"),
            (Backend::Legacy, true) => named!("ip6tables-legacy"),
        }
    }

    /// Returns all rules, from `iptables-save`.
    pub async fn save(self) -> Result<String, Error> {
        let output = finished(self.save, run(self.save, &[], None).await?)?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Applies rules, and returns once they are in effect, which the command signals by echoing a trailing comment.
    /// Waiting for its exit would take 10 to 20 ms more, while the kernel frees the old rules.
    pub async fn restore(self, text: &str) -> Result<(), Error> {
        const COMMITTED: &str = "# committed\n";
        let args = ["-w", LOCK_SECONDS, "--noflush", "--verbose"];
        let last_words = text.ends_with("COMMIT\n").then_some(COMMITTED);
        let text = [text, last_words.unwrap_or_default()].concat();
        finished(self.restore, run_until(self.restore, &args, Some(&text), last_words).await?).map(drop)
    }

    /// One chain and its rules; empty when there is no such chain. Its cost does not grow with other chains (nf_tables).
    pub async fn list(self, table: &str, chain: &str) -> Result<String, Error> {
        let args = ["-w", LOCK_SECONDS, "-t", table, "-S", chain];
        let output = run(self.command, &args, None).await?;
        if output.status.code() == Some(1) {
            return Ok(String::new());
        }
        let listing = finished(self.command, output)?.stdout;
        Ok(String::from_utf8_lossy(&listing).into_owned())
    }

    pub async fn abilities(self) -> Result<Abilities, Error> {
        let output = finished(self.command, run(self.command, &["--version"], None).await?)?;
        let version = version(&String::from_utf8_lossy(&output.stdout));
        Ok(Abilities { random_fully: version >= Some([1, 6, 2]), any_mask: version != Some([1, 8, 7]) })
    }
}

/// The features that depend on the iptables version.
#[derive(Debug, Clone, Copy)]
pub struct Abilities {
    /// `MASQUERADE --random-fully`, which came with 1.6.2.
    pub random_fully: bool,
    /// Address masks that are not prefixes, which 1.8.7 handles incorrectly.
    pub any_mask: bool,
}

impl Abilities {
    pub const ALL: Self = Self { random_fully: true, any_mask: true };
}

/// From `iptables v1.8.9 (nf_tables)`.
fn version(output: &str) -> Option<[u32; 3]> {
    let number = output.split_whitespace().find_map(|word| word.strip_prefix('v'))?;
    let mut parts = number.split('.').map(|part| part.parse::<u32>().ok());
    Some([parts.next()??, parts.next()??, parts.next().flatten().unwrap_or(0)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare() {
        let check = |text: &str, expected| assert_eq!(version(text), expected, "{text}");
        check("iptables v1.8.9 (nf_tables)", Some([1, 8, 9]));
        check("iptables v1.6", Some([1, 6, 0]));
        check("what", None);
        assert!(version("iptables v1.10.0") > Some([1, 6, 2]));
    }
}
