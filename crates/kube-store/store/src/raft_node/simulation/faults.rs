//! Injects random faults: killed, terminated and paused processes, slow and full disks, and network partitions.

use super::cluster::Cluster;
use crate::raft_node::input::Input;

/// The longest interval between two faults, in milliseconds.
const MAX_FAULT_INTERVAL: u64 = 350;

impl Cluster {
    pub fn inject_fault(&mut self) -> Result<(), String> {
        self.next_fault = self.now + self.rng.within(1..MAX_FAULT_INTERVAL);
        let ids: Vec<u64> = self.members.iter().map(|m| m.id).collect();
        let n = self.rng.index(ids.len());
        let now = self.now;
        match self.rng.within(0..18) {
            0..=2 if self.members[n].core.is_some() => {
                self.stats.count("killed");
                self.crash(n);
            }
            3 => {
                self.stats.count("all killed");
                (0..ids.len())
                    .filter(|n| self.members[*n].core.is_some())
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|n| self.crash(n));
            }
            4 | 5 => {
                self.stats.count("partitions");
                self.network.partition(&ids, &mut self.rng);
            }
            6 => {
                self.stats.count("isolated");
                self.network.isolate(ids[n], &ids);
            }
            7..=9 => self.network.heal(),
            10..=12 => {
                self.stats.count("stopped");
                self.members[n].paused_until = now + self.rng.within(20..1_500);
            }
            13 | 14 => {
                self.stats.count("slow disks");
                self.members[n].slow_until = now + self.rng.within(100..1_500);
            }
            15 | 16 => return self.terminate(n),
            _ => self.members[n].full_until = now + self.rng.within(10..400),
        }
        Ok(())
    }

    /// Simulates SIGTERM: the member drains its clients for a while, and then its node stops.
    fn terminate(&mut self, n: usize) -> Result<(), String> {
        let member = &mut self.members[n];
        if !member.is_running(self.now) || member.stop_at.is_some() {
            return Ok(());
        }
        self.stats.count("told to end");
        member.stop_at = Some(self.now + self.rng.within(1..400));
        self.send_input(n, Input::Drain)
    }

    /// Ends a member after a graceful shutdown. Only WAL truncations may still be unsynced.
    pub fn finish_shutdown(&mut self, n: usize) -> Result<(), String> {
        let member = &self.members[n];
        if member.core.is_none() {
            return Ok(());
        }
        if self.checks_internals && member.disk.newest_unsynced().is_some() {
            return Err(format!("member {} ends before its disk has everything", member.id));
        }
        self.stats.count("ended");
        self.crash(n);
        Ok(())
    }
}
