//! Decides what a request of restic's REST protocol may do to a repository. Pure.

use http::Method;

/// What a restic process may do. Those on nodes are not trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    /// Also add data, indexes and a snapshot.
    Append,
    Full,
}

/// Files are named by their path in restic's usual directory layout.
#[derive(Debug, PartialEq, Eq)]
pub enum Operation {
    /// Nothing needs to be done.
    Accept,
    List(&'static str),
    Read(String),
    Write(String),
    Delete(String),
    NotFound,
    Forbidden,
}

pub const CONFIG: &str = "config";
pub const SNAPSHOTS: &str = "snapshots";
const KINDS: [&str; 5] = ["data", "index", "keys", "locks", SNAPSHOTS];

/// Whether this can be the name of a file in a repository, which is the SHA-256 of its content.
pub fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

pub fn operation(method: &Method, path: &str, access: Access) -> Operation {
    let (kind, id) = path.strip_prefix('/').map(|rest| rest.split_once('/').unwrap_or((rest, ""))).unwrap_or(("?", ""));
    let name = match (KINDS.into_iter().find(|known| *known == kind), id) {
        (None, "") if kind.is_empty() && method == Method::POST => return Operation::Accept,
        (None, "") if kind == CONFIG => CONFIG.to_owned(),
        (Some(kind), "") if method == Method::GET => return Operation::List(kind),
        // A Lease keeps backups apart. A stored lock would outlive a crash, and block the next run.
        (Some("locks"), _) if matches!(*method, Method::POST | Method::DELETE) => return Operation::Accept,
        (Some("data"), id) if is_id(id) => format!("data/{}/{id}", &id[..2]),
        (Some(kind), id) if is_id(id) => format!("{kind}/{id}"),
        _ => return Operation::NotFound,
    };
    match (method, access) {
        (&Method::GET | &Method::HEAD, _) => Operation::Read(name),
        (&Method::POST, Access::Full) => Operation::Write(name),
        (&Method::POST, Access::Append) if ![CONFIG, "keys"].contains(&kind) => Operation::Write(name),
        (&Method::DELETE, Access::Full) => Operation::Delete(name),
        _ => Operation::Forbidden,
    }
}

/// Returns the bytes of a file of `size` bytes that a `Range` header selects.
pub fn range(header: Option<&str>, size: u64) -> Option<std::ops::Range<u64>> {
    let Some(header) = header else { return Some(0..size) };
    let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
    let end = if last.is_empty() { size } else { last.parse::<u64>().ok()?.checked_add(1)? };
    Some(first.parse().ok()?..end).filter(|range| range.start <= range.end && range.end <= size)
}

#[cfg(test)]
mod tests {
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_node_can_neither_delete_nor_leave_its_repository() {
        let (mut rng, id) = (rand::rngs::StdRng::seed_from_u64(109), "ab".repeat(32));
        let parts = ["/", "/", "/", "..", "config", "data", "keys", "locks", "index", "snapshots", "é", "%2f", &id];
        let mut writes = 0;
        for _ in 0..20_000 {
            let path = String::from_iter((0..rng.random_range(0..6)).map(|_| *parts.choose(&mut rng).expect("a part")));
            for method in [Method::GET, Method::POST, Method::PUT, Method::DELETE] {
                assert!(!matches!(operation(&method, &path, Access::Read), Operation::Write(_) | Operation::Delete(_)));
                match operation(&method, &path, Access::Append) {
                    Operation::Delete(_) => panic!("{method} {path}"),
                    Operation::Write(name) => {
                        assert!(
                            ["data/ab", "index", "snapshots"].iter().any(|dir| name == format!("{dir}/{id}")),
                            "{path}"
                        );
                        writes += 1;
                    }
                    Operation::Read(name) => assert!(local_volumes::backups::is_store_path(&name), "{path}"),
                    _ => {}
                }
            }
        }
        assert!(writes > 0);
    }

    #[test]
    fn a_range_lies_within_its_file() {
        for (header, expected) in
            [("bytes=0-", Some(0..10)), ("bytes=2-4", Some(2..5)), ("bytes=2-10", None), ("bytes=11-", None)]
        {
            assert_eq!(range(Some(header), 10), expected, "{header}");
        }
        assert_eq!((range(None, 10), range(Some(&format!("bytes=0-{}", u64::MAX)), 10)), (Some(0..10), None));
    }
}
