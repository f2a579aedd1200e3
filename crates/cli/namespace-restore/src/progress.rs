//! The command's output, and its waits.

use std::io::Write;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub struct Log<'a>(pub &'a mut dyn Write);

impl Log<'_> {
    /// Prints a line, with control characters escaped. A terminal that has gone away must not end the restore.
    pub fn line(&mut self, text: &str) {
        let _ = writeln!(self.0, "{}", inspect::escape(text));
    }

    /// Polls until `is_done`, and returns whether that was within `timeout`. Says so if it has to wait.
    pub fn wait(
        &mut self,
        what: &str,
        timeout: Duration,
        mut is_done: impl FnMut() -> anyhow::Result<bool>,
    ) -> anyhow::Result<bool> {
        if is_done()? {
            return Ok(true);
        }
        self.line(&format!("Waiting up to {} s for {what}", timeout.as_secs()));
        let began = Instant::now();
        while began.elapsed() < timeout {
            std::thread::sleep(POLL_INTERVAL.max(began.elapsed() / 10));
            if is_done()? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
