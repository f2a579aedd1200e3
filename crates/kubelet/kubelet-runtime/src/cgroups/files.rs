//! Manages cgroups through the file system, on v1 and v2. Paths are relative to a hierarchy's root.

use std::path::{Path, PathBuf};

use anyhow::Context;
use podsync::resources::{self, Limits};

use super::NO_QUOTA;

const ROOT: &str = "/sys/fs/cgroup";
/// The v1 controllers that account for and limit pods. Those that are not mounted are skipped.
const CONTROLLERS: [&str; 8] = ["cpu", "cpuacct", "cpuset", "memory", "pids", "blkio", "devices", "freezer"];

#[derive(Debug, Clone)]
pub enum Hierarchy {
    V2,
    V1(Vec<&'static str>),
}

impl Hierarchy {
    pub fn detect() -> Self {
        let root = Path::new(ROOT);
        if root.join("cgroup.controllers").exists() {
            return Self::V2;
        }
        Self::V1(CONTROLLERS.into_iter().filter(|name| root.join(name).is_dir()).collect())
    }

    fn dir(&self, controller: &str, path: &str) -> PathBuf {
        let below = if matches!(self, Self::V2) { "" } else { controller };
        Path::new(ROOT).join(below).join(path.trim_start_matches('/'))
    }

    /// Creates a cgroup, or updates its limits.
    pub fn create(&self, path: &str, limits: Limits, pids: Option<i64>) -> anyhow::Result<()> {
        match self {
            Self::V2 => create_v2(ROOT.as_ref(), path, limits)?,
            Self::V1(controllers) => {
                // A CPU limit that cannot shrink yet must not keep the memory limit from growing.
                let mut outcome = Ok(());
                for name in controllers {
                    let dir = self.dir(name, path);
                    let set = create_v1(name, &self.dir(name, ""), &dir, limits);
                    outcome = outcome.and(set.with_context(|| format!("failed to set up cgroup {}", dir.display())));
                }
                outcome?;
            }
        }
        let file = self.dir("pids", path).join("pids.max");
        let set = pids.map_or(Ok(()), |limit| std::fs::write(&file, limit.to_string()));
        set.with_context(|| format!("failed to write cgroup file {}", file.display()))
    }

    /// Limits huge pages of one size, such as `2MB`. Does nothing without the hugetlb controller.
    pub fn limit_huge_pages(&self, path: &str, size: &str, bytes: u64) -> anyhow::Result<()> {
        limit_huge_pages(&self.dir("hugetlb", ""), path, size, bytes)
            .with_context(|| format!("failed to limit {size} huge pages of cgroup {path}"))
    }

    /// Fails if the cgroup's working set is larger than `limit`.
    pub fn check_memory_limit(&self, path: &str, limit: i64) -> anyhow::Result<()> {
        check_memory_limit(&self.dir("memory", path), limit)
    }

    /// Returns the working set in bytes, or 0 if the cgroup does not exist.
    pub fn working_set(&self, path: &str) -> u64 {
        working_set(&self.dir("memory", path)).unsigned_abs()
    }

    /// Returns whether swap accounting is on. The v2 root has no swap files, so this process's own cgroup is checked.
    pub fn has_swap_accounting(&self) -> bool {
        if !matches!(self, Self::V2) {
            return self.dir("memory", "memory.memsw.limit_in_bytes").exists();
        }
        let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        own.lines()
            .filter_map(|line| line.strip_prefix("0::"))
            .any(|path| self.dir("", path).join("memory.swap.max").exists())
    }

    pub fn process_count(&self, path: &str) -> u64 {
        let text = std::fs::read_to_string(self.dir("pids", path).join("pids.current"));
        text.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }

    /// Returns the location of a file of the cgroup at `path`.
    pub fn file(&self, controller: &str, path: &str, name: &str) -> PathBuf {
        self.dir(controller, path).join(name)
    }

    /// Reads a file of the cgroup that the runtime created in `path` for a container or sandbox.
    pub fn read_container_file(&self, controller: &str, path: &str, id: &str, file: &str) -> Option<String> {
        let mut children = std::fs::read_dir(self.dir(controller, path)).ok()?.flatten();
        let child = children.find(|child| is_container_cgroup(&child.file_name().to_string_lossy(), id))?;
        std::fs::read_to_string(child.path().join(file)).ok()
    }

    pub fn exists(&self, path: &str) -> bool {
        self.dirs(path).iter().any(|dir| dir.exists())
    }

    /// Removes a cgroup from all hierarchies. Returns whether it is gone.
    pub fn remove(&self, path: &str) -> bool {
        self.dirs(path).iter().filter(|dir| !remove_tree(dir)).count() == 0
    }

    /// Returns the names of the entries in a cgroup's directories.
    pub fn children(&self, path: &str) -> Vec<String> {
        let entries = self.dirs(path).into_iter().filter_map(|dir| std::fs::read_dir(dir).ok()).flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    fn dirs(&self, path: &str) -> Vec<PathBuf> {
        if matches!(self, Self::V2) {
            return vec![self.dir("", path)];
        }
        // The runtime creates its cgroups in every hierarchy, including those in which the kubelet sets nothing.
        let mounted = std::fs::read_dir(ROOT).into_iter().flatten().flatten().map(|entry| entry.path());
        mounted
            .filter(|root| root.is_dir() && !root.is_symlink())
            .map(|root| root.join(path.trim_start_matches('/')))
            .collect()
    }
}

/// CRI-O creates a second cgroup with the container's ID, for its monitor process.
fn is_container_cgroup(name: &str, id: &str) -> bool {
    name.contains(id) && !name.starts_with("crio-conmon")
}

/// The wanted controllers that a cgroup has, but does not yet delegate to its children. None on cgroups v1.
fn disabled_controllers<'a>(dir: &Path, wanted: &[&'a str]) -> Vec<&'a str> {
    let [available, enabled] = ["cgroup.controllers", "cgroup.subtree_control"]
        .map(|file| std::fs::read_to_string(dir.join(file)).unwrap_or_default());
    let has = |list: &str, name: &str| list.split_whitespace().any(|listed| listed == name);
    wanted.iter().copied().filter(|name| has(&available, name) && !has(&enabled, name)).collect()
}

fn enable_controller(dir: &Path, controller: &str) -> std::io::Result<()> {
    std::fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}"))
}

fn create_v2(root: &Path, path: &str, limits: Limits) -> anyhow::Result<()> {
    let mut dir = root.to_owned();
    for part in path.split('/').filter(|part| !part.is_empty()) {
        // A controller must be enabled at every level above a cgroup before that can use it.
        for controller in disabled_controllers(&dir, &["memory", "cpu", "pids", "cpuset", "io", "hugetlb"]) {
            // A pod that sets no limit for this controller can still run.
            if let Err(error) = enable_controller(&dir, controller) {
                tracing::warn!(controller, cgroup = %dir.display(), %error, "failed to enable cgroup controller");
            }
        }
        dir.push(part);
        std::fs::create_dir_all(&dir).with_context(|| format!("failed to create directory {}", dir.display()))?;
    }
    let set = |file: &str, value: String| {
        std::fs::write(dir.join(file), value)
            .with_context(|| format!("failed to set {} of cgroup {}", file, dir.display()))
    };
    if limits.cpu_shares > 0 {
        set("cpu.weight", resources::cpu_weight(limits.cpu_shares).to_string())?;
    }
    if limits.cpu_quota == NO_QUOTA {
        set("cpu.max", "max".to_owned())?;
    } else if limits.cpu_quota > 0 {
        set("cpu.max", format!("{} {}", limits.cpu_quota, limits.cpu_period))?;
    }
    if limits.memory_bytes > 0 {
        check_memory_limit(&dir, limits.memory_bytes)?;
        set("memory.max", limits.memory_bytes.to_string())?;
    }
    Ok(())
}

fn limit_huge_pages(root: &Path, path: &str, size: &str, bytes: u64) -> std::io::Result<()> {
    if !root.exists() {
        return Ok(());
    }
    let mut dir = root.to_owned();
    for part in path.split('/').filter(|part| !part.is_empty()) {
        disabled_controllers(&dir, &["hugetlb"]).into_iter().try_for_each(|name| enable_controller(&dir, name))?;
        dir.push(part);
        std::fs::create_dir_all(&dir)?;
    }
    // With a reservation limit, mmap fails instead of a later page fault.
    let names = ["max", "rsvd.max", "limit_in_bytes", "rsvd.limit_in_bytes"];
    let files = names.map(|name| dir.join(format!("hugetlb.{size}.{name}")));
    files.iter().filter(|file| file.exists()).try_for_each(|file| std::fs::write(file, bytes.to_string()))
}

/// Fails if the working set is above `limit`. On cgroups v1 the kernel refuses such a limit, but on v2 it kills a
/// process.
fn check_memory_limit(dir: &Path, limit: i64) -> anyhow::Result<()> {
    let used = working_set(dir);
    anyhow::ensure!(used <= limit, "attempting to set pod memory limit ({limit}) below current usage ({used})");
    Ok(())
}

fn working_set(dir: &Path) -> i64 {
    let read = |file| std::fs::read_to_string(dir.join(file)).ok();
    let text = ["memory.current", "memory.usage_in_bytes"].into_iter().find_map(read).unwrap_or_default();
    // Inactive page cache is subtracted, because the kernel can simply drop it.
    let stat = read("memory.stat").unwrap_or_default();
    let inactive = stat.lines().filter_map(|line| line.split_once("inactive_file ")?.1.parse::<i64>().ok()).max();
    (text.trim().parse::<i64>().unwrap_or(0) - inactive.unwrap_or(0)).max(0)
}

fn create_v1(controller: &str, root: &Path, dir: &Path, limits: Limits) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)?;
    match controller {
        "cpu" => {
            write_if_set(limits.cpu_shares, dir, "cpu.shares")?;
            write_if_set(limits.cpu_period, dir, "cpu.cfs_period_us")?;
            write_if_set(limits.cpu_quota, dir, "cpu.cfs_quota_us")
        }
        "memory" => write_if_set(limits.memory_bytes, dir, "memory.limit_in_bytes")
            .or_else(|error| check_memory_limit(dir, limits.memory_bytes).and(Err(error))),
        "cpuset" => inherit_cpuset(root, dir),
        _ => Ok(()),
    }
}

fn write_if_set(value: i64, dir: &Path, file: &str) -> anyhow::Result<()> {
    let path = dir.join(file);
    // A missing file, as on a kernel without CFS bandwidth control, does not fail the pod.
    if (value > 0 || value == NO_QUOTA) && path.exists() {
        std::fs::write(&path, value.to_string())
            .with_context(|| format!("failed to write cgroup file {}", path.display()))?;
    }
    Ok(())
}

/// Copies each empty cpuset from its parent, because a cgroup with an empty cpuset cannot hold processes.
fn inherit_cpuset(root: &Path, dir: &Path) -> anyhow::Result<()> {
    let mut chain: Vec<&Path> = dir.ancestors().take_while(|d| *d != root).collect();
    chain.reverse();
    for level in chain {
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let own = std::fs::read_to_string(level.join(file)).unwrap_or_default();
            let Some(parent) = level.parent().filter(|_| own.trim().is_empty()) else { continue };
            if let Ok(value) = std::fs::read_to_string(parent.join(file)) {
                std::fs::write(level.join(file), value.trim())?;
            }
        }
    }
    Ok(())
}

/// Removes a cgroup and its children. One that still has a process remains, and is retried later.
fn remove_tree(dir: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(dir) else { return true };
    for entry in entries.flatten().filter(|e| e.file_type().is_ok_and(|t| t.is_dir())) {
        remove_tree(&entry.path());
    }
    let removed = kubelet_common::fs::ignore_not_found(std::fs::remove_dir(dir));
    removed.inspect_err(|error| tracing::debug!(%error, dir = %dir.display(), "failed to remove cgroup")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_available_controllers_are_enabled() {
        let (dir, wanted) = (tempfile::tempdir().expect("a temporary directory"), ["cpu", "cpuset", "hugetlb"]);
        assert!(disabled_controllers(dir.path(), &wanted).is_empty(), "cgroups v1");
        std::fs::write(dir.path().join("cgroup.controllers"), "cpuset cpu io\n").expect("writable");
        std::fs::write(dir.path().join("cgroup.subtree_control"), "cpuset\n").expect("writable");
        assert_eq!(disabled_controllers(dir.path(), &wanted), ["cpu"]);
    }

    #[test]
    fn a_memory_limit_below_the_working_set_is_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert!(check_memory_limit(dir.path(), 1).is_ok(), "a group that is new");
        std::fs::write(dir.path().join("memory.current"), "4096\n").expect("writable");
        assert!(check_memory_limit(dir.path(), 4096).is_ok());
        assert!(
            check_memory_limit(dir.path(), 4095).is_err_and(|error| error.to_string().contains("below current usage"))
        );
        std::fs::write(dir.path().join("memory.stat"), "anon 1024\ninactive_file 3072\n").expect("writable");
        assert!(check_memory_limit(dir.path(), 1024).is_ok() && check_memory_limit(dir.path(), 1023).is_err());
    }

    #[test]
    fn the_cgroup_of_conmon_is_not_the_containers() {
        let names = ["f00", "cri-containerd-f00.scope", "crio-f00", "crio-conmon-f00.scope", "crio-ba5"];
        assert_eq!(names.map(|name| is_container_cgroup(name, "f00")), [true, true, true, false, false]);
    }
}
