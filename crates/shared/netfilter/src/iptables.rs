//! The iptables commands: every change is one `iptables-restore --noflush`, which the kernel applies per table as a whole.

pub use crate::command::Error;
use crate::command::{run, run_until, stdout};

/// How long a command waits for the xtables lock.
const LOCK_SECONDS: &str = "5";

/// The kernel interface of the iptables commands. Each has its own rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
        run(self.save, &[], None).await
    }

    /// Applies rules, and returns once they are in effect, which the command signals by echoing a trailing comment.
    /// Waiting for its exit would take 10 to 20 ms more, while the kernel frees the old rules.
    pub async fn restore(self, text: &str) -> Result<(), Error> {
        const COMMITTED: &str = "# committed\n";
        let args = ["-w", LOCK_SECONDS, "--noflush", "--verbose"];
        let success_marker = text.ends_with("COMMIT\n").then_some(COMMITTED);
        let text = [text, success_marker.unwrap_or_default()].concat();
        stdout(self.restore, run_until(self.restore, &args, Some(&text), success_marker).await?).map(drop)
    }

    /// Lists the rules of one chain, or nothing if it does not exist. With nf_tables, other chains do not slow this down.
    pub async fn list(self, table: &str, chain: &str) -> Result<String, Error> {
        let args = ["-w", LOCK_SECONDS, "-t", table, "-S", chain];
        let output = run_until(self.command, &args, None, None).await?;
        if output.status.code() == Some(1) {
            return Ok(String::new());
        }
        stdout(self.command, output)
    }

    pub async fn capabilities(self) -> Result<Capabilities, Error> {
        let version = version(&run(self.command, &["--version"], None).await?);
        Ok(Capabilities { random_fully: version >= Some([1, 6, 2]), any_mask: version != Some([1, 8, 7]) })
    }
}

/// The features that depend on the iptables version.
#[derive(Debug, Clone, Copy)]
pub struct Capabilities {
    /// `MASQUERADE --random-fully`, which came with 1.6.2.
    pub random_fully: bool,
    /// Address masks that are not prefixes, which 1.8.7 handles incorrectly.
    pub any_mask: bool,
}

impl Capabilities {
    pub const ALL: Self = Self { random_fully: true, any_mask: true };
}

/// Parses output such as `iptables v1.8.9 (nf_tables)`.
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
