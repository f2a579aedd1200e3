//! A soft limit on the process's memory, which sheds load before the kernel kills the server. Above it, lists are
//! rejected with 429, because they take the most memory and clients can retry them. Writes continue, except that those
//! with large bodies are rejected once half of the headroom above the limit is used too.

use std::fs;
use std::path::{Path, PathBuf};

use api::ApiError;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::http::query::Query;

const RETRY_SECONDS: i32 = 5;
const LARGE_BODY_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub struct MemoryLimit(Option<u64>);

impl MemoryLimit {
    /// Uses the given limit in MiB, or else 90% of the cgroup's memory limit, if there is one.
    pub fn new(given: Option<u64>) -> Self {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let allowed = || limits(&groups).filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min();
        Self(given.map(|mib| mib << 20).or_else(|| allowed().map(|bytes: u64| bytes / 10 * 9)))
    }

    /// Rejects a request that the limit does not allow. `body_bytes` is `None` if the client sent no length.
    pub fn check(&self, info: &RequestInfo, query: &Query, body_bytes: Option<u64>) -> Result<(), ApiError> {
        let from_start = query.non_empty("resourceVersion").is_none_or(|version| version == "0");
        let with_state = query.get("sendInitialEvents").map_or(from_start, |_| query.boolean("sendInitialEvents"));
        let lists = info.name.is_empty() && (info.verb == "list" || info.verb == "watch" && with_state);
        let writes = matches!(&*info.verb, "create" | "update" | "patch") && !info.is_long_running();
        let ceiling = match self.0 {
            Some(ceiling) if lists => ceiling,
            Some(ceiling) if writes && body_bytes.is_none_or(|bytes| bytes > LARGE_BODY_BYTES) => {
                ceiling.saturating_add(ceiling / 18)
            }
            _ => return Ok(()),
        };
        let used = fs::read_to_string("/proc/self/status").ok().and_then(|text| resident_bytes(&text));
        if used.is_none_or(|used| used <= ceiling) {
            return Ok(());
        }
        Err(ApiError::too_many_requests("The server is low on memory, please try again later.", RETRY_SECONDS))
    }
}

/// Returns the resident memory in bytes. `statm` would give pages, whose size differs between kernels.
fn resident_bytes(status: &str) -> Option<u64> {
    let amount = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(amount.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// Returns the memory limit files of the process's cgroup and its ancestors, for cgroup v1 and v2.
fn limits(groups: &str) -> impl Iterator<Item = PathBuf> {
    groups.lines().flat_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (root, file) = match parts.next() {
            Some("") => ("/sys/fs/cgroup", "memory.max"),
            Some(kinds) if kinds.split(',').any(|kind| kind == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return Vec::new(),
        };
        let own = Path::new(root).join(parts.next().unwrap_or_default().trim_start_matches('/'));
        own.ancestors().take_while(|group| group.starts_with(root)).map(|group| group.join(file)).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_wait_above_the_ceiling() {
        let check = |ceiling: Option<u64>, asked: &str| {
            let (verb, query) = asked.split_once('?').unwrap_or((asked, ""));
            let info = RequestInfo { verb: verb.to_owned(), ..RequestInfo::default() };
            MemoryLimit(ceiling).check(&info, &Query::parse(query), Some(0)).err().map(|error| error.code())
        };
        assert_eq!(check(Some(1), "list"), Some(429));
        assert_eq!((check(Some(1), "watch?sendInitialEvents=true"), check(Some(1), "watch")), (Some(429), Some(429)));
        assert_eq!(check(Some(1), "watch?resourceVersion=5"), None);
        assert_eq!((check(Some(1), "update"), check(Some(u64::MAX), "list"), check(None, "list")), (None, None, None));
    }

    #[test]
    fn large_bodies_wait_when_lists_do_already() {
        let info = RequestInfo { verb: "create".to_owned(), ..RequestInfo::default() };
        let passes = |ceiling: u64, bytes| MemoryLimit(Some(ceiling)).check(&info, &Query::parse(""), bytes).is_ok();
        assert_eq!([Some(100), Some(1 << 20), None].map(|bytes| passes(1, bytes)), [true, false, false]);
        assert!(passes(u64::MAX, None));
    }

    #[test]
    fn limits_of_all_groups_around() {
        let files = |groups: &str| limits(groups).map(|path| path.display().to_string()).collect::<Vec<_>>();
        let own = "/sys/fs/cgroup/system.slice/a.service/memory.max";
        assert_eq!(
            files("0::/system.slice/a.service\n"),
            [own, "/sys/fs/cgroup/system.slice/memory.max", "/sys/fs/cgroup/memory.max"]
        );
        assert_eq!(files("3:cpu,cpuacct:/a\n2:memory:/\n"), ["/sys/fs/cgroup/memory/memory.limit_in_bytes"]);
        assert_eq!(resident_bytes("VmHWM:\t 900 kB\nVmRSS:\t  25 kB\n"), Some(25 * 1024));
    }
}
