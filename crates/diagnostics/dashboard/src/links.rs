//! Prints the one-time links of local mode.

use std::io::{self, IsTerminal as _, Write as _};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use nix::sys::signal::{SigSet, Signal};
use tokio::signal::unix::{SignalKind, signal};

use crate::flags::Flags;
use crate::sessions::{LINK_LIFETIME, Sessions};

#[derive(Clone)]
struct LinkPrinter {
    base_url: String,
    json: bool,
    sessions: Arc<Sessions>,
}

impl LinkPrinter {
    fn print(&self) -> io::Result<String> {
        // Browsers never send the fragment, so a link preview cannot use the token up.
        let url = format!("{}#token={}", self.base_url, self.sessions.issue_link(Instant::now()));
        let line = if self.json { serde_json::json!({"url": url}).to_string() } else { url.clone() };
        writeln!(io::stdout(), "{line}").map(|()| url)
    }

    fn print_on_enter(&self) -> io::Result<()> {
        // In a background job, the read now fails instead of stopping the process.
        SigSet::from(Signal::SIGTTIN).thread_block()?;
        io::stdin().lines().try_for_each(|line| line.and_then(|_| self.print()).map(drop))
    }
}

/// Prints a link now, and another on each SIGUSR1 or Enter.
pub fn start(base_url: String, flags: &Flags, sessions: Arc<Sessions>) -> anyhow::Result<()> {
    let printer = LinkPrinter { base_url, json: flags.json, sessions };
    let mut requests = signal(SignalKind::user_defined1())?;
    eprintln!("Open this link in a browser. It works once, within {} minutes.", LINK_LIFETIME.as_secs() / 60);
    let url = printer.print().context("failed to write to standard output")?;
    if io::stdin().is_terminal() {
        eprintln!("Press Enter for a new link, or Ctrl-C to stop.");
        let printer = printer.clone();
        std::thread::spawn(move || printer.print_on_enter());
    } else {
        eprintln!("For a new link, run: kill -USR1 {}", std::process::id());
    }
    tokio::spawn(async move { while requests.recv().await.is_some() && printer.print().is_ok() {} });
    if flags.open {
        let mut command = tokio::process::Command::new("xdg-open");
        // In its own process group, the browser survives Ctrl-C.
        if let Err(error) = command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).spawn() {
            eprintln!("warning: failed to run xdg-open: {error}");
        }
    }
    Ok(())
}
