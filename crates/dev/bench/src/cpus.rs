//! Measures CPU steal time, and pins processes to one CPU.

use std::path::Path;

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// CPU times since boot, in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuTimes {
    all: u64,
    stolen: u64,
}

/// The index of `steal` among the `cpu` fields of `/proc/stat`. The later fields, for guests, are already counted in
/// others.
const STEAL: usize = 7;

impl CpuTimes {
    pub fn now() -> Result<CpuTimes> {
        let file = Path::new("/proc/stat");
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        CpuTimes::parse(&text).context("/proc/stat does not start with the total cpu line")
    }

    fn parse(text: &str) -> Option<CpuTimes> {
        let line = text.lines().next()?.strip_prefix("cpu ")?;
        let ticks: Vec<u64> = line.split_whitespace().take(STEAL + 1).map_while(|word| word.parse().ok()).collect();
        Some(CpuTimes { all: ticks.iter().sum(), stolen: *ticks.get(STEAL)? })
    }

    /// Returns the share of steal time since `before`.
    pub fn stolen_since(self, before: CpuTimes) -> f64 {
        let all = self.all.saturating_sub(before.all);
        if all == 0 { 0.0 } else { self.stolen.saturating_sub(before.stolen) as f64 / all as f64 }
    }
}

/// Pins this process and its new children to one CPU, until it is dropped.
///
/// Single-client rows use this because, in a VM, waking an idle CPU costs several times as much as a request.
/// kube-store does not avoid that cost by spinning before it sleeps: that gives no consistent gain and takes CPU from
/// pods.
#[derive(Debug)]
pub struct CpuPin {
    before: CpuSet,
}

impl CpuPin {
    pub fn start() -> Result<CpuPin> {
        let before = sched_getaffinity(Pid::from_raw(0))?;
        let is_allowed = |&number: &usize| before.is_set(number).unwrap_or(false);
        let number = (0..CpuSet::count()).find(is_allowed).context("the CPU affinity mask is empty")?;
        let mut one = CpuSet::new();
        one.set(number)?;
        set_affinity(&one)?;
        Ok(CpuPin { before })
    }
}

impl Drop for CpuPin {
    fn drop(&mut self) {
        // This cannot fail, because the same threads had this affinity a moment ago.
        let _ = set_affinity(&self.before);
    }
}

/// Sets the affinity of every thread of this process. New threads and children inherit it.
fn set_affinity(cpus: &CpuSet) -> Result<()> {
    for thread in std::fs::read_dir("/proc/self/task")? {
        let number = thread?.file_name().to_string_lossy().parse().context("invalid thread ID")?;
        match sched_setaffinity(Pid::from_raw(number), cpus) {
            // The thread has exited meanwhile.
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error).context("cannot set CPU affinity"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_is_a_fraction_of_total_time() {
        let before = CpuTimes::parse("cpu  10 0 10 70 0 0 5 5 9 9\ncpu0 1 2 3\n").expect("all fields");
        let after = CpuTimes::parse("cpu  20 0 20 120 0 0 15 25 99 99\n").expect("all fields");
        assert_eq!(after.stolen_since(before), 0.2);
        assert_eq!(after.stolen_since(after), 0.0);
        assert_eq!(CpuTimes::parse("cpu  1 2 3 4\n"), None);
        assert_eq!(CpuTimes::parse("cpu0 1 2 3 4 5 6 7 8 9\n"), None);
    }

    #[test]
    fn this_machine_tells() {
        assert!(CpuTimes::now().expect("Linux").all > 0);
    }

    #[test]
    fn a_child_started_while_pinned_runs_on_one_cpu() {
        let allowed = || {
            let mut command = std::process::Command::new("nproc");
            String::from_utf8(command.output().expect("nproc exists").stdout).expect("a number")
        };
        let before = allowed();
        let one = CpuPin::start().expect("Linux");
        assert_eq!(allowed(), "1\n");
        drop(one);
        assert_eq!(allowed(), before);
    }
}
