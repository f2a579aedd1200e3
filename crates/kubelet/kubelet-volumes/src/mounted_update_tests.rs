//! Updates of a projected volume while containers have mounts of it or within it.

use std::io::Read as _;
use std::path::PathBuf;

use crate::atomic_writer::tests::{files, names};
use crate::atomic_writer::{Files, write};
use crate::scratch::Scratch;

fn text(path: PathBuf) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| error.kind().to_string())
}

#[tokio::test]
async fn as_root_a_sub_path_keeps_its_files_until_it_is_mounted_again() {
    for (in_memory, points) in [(false, vec![]), (true, vec![]), (false, vec!["d/nested".to_owned()])] {
        let scratch = Scratch::new();
        let (dir, parts) = (scratch.dir("kubernetes.io~projected/v"), scratch.dir("parts"));
        if in_memory {
            crate::directory::ensure_tmpfs(&dir, None).expect("the test runs as root");
        }
        let update = |data| write(&dir, &files(&[("d/a", data)]), None, &points).expect("written");
        let sets = || names(&dir).iter().filter(|name| name.starts_with("..2")).count();
        update("1");
        let part = crate::sub_path::bind(&dir, "d", parts.join("0")).await.expect("mounted");
        let file = crate::sub_path::bind(&dir, "d/a", parts.join("1")).await.expect("mounted");
        assert!(update("2") && update("3"));
        assert_eq!([part.join("a"), dir.join("d/a")].map(text), ["1", "3"]);
        assert_eq!(sets(), 2);
        crate::sub_path::bind(&dir, "d", part.clone()).await.expect("mounted");
        assert!(!update("3"));
        assert_eq!([part.join("a"), file].map(text), ["3", "1"]);
        assert_eq!(sets(), 1);
    }
}

#[test]
fn as_root_a_file_mounted_over_a_published_file_survives_updates() {
    use std::process::{Command, Stdio};
    let points = ["a", "d/b"].map(str::to_owned);
    // Without points, the first write has the layout of earlier releases.
    for first in [&points[..], &[]] {
        let scratch = Scratch::new();
        let (dir, all) = (scratch.dir("v"), |data| files(&[("a", data), ("d/b", data), ("d/c", data)]));
        write(&dir, &all("1"), None, first).expect("written");
        let script = "printf x >../x; mount --bind ../x a; mount --bind ../x d/b; echo; cat - a d/b d/c";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", script]).current_dir(&dir);
        let mut container = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("started");
        container.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the test runs as root");
        write(&dir, &Files::new(), None, &points).expect("written");
        assert_eq!((text(dir.join("a")), names(&dir.join("d"))), (String::new(), vec!["b".to_owned()]));
        write(&dir, &all("2"), None, &points).expect("written");
        assert_eq!(container.wait_with_output().expect("exited").stdout, b"xx2");
        assert_eq!(["a", "d/b", "d/c"].map(|path| text(dir.join(path))), ["2"; 3]);
    }
}

#[tokio::test]
async fn as_root_an_update_leaves_a_propagated_mount_alone() {
    let scratch = Scratch::new();
    let (dir, other, points) = (scratch.dir("v"), scratch.dir("other"), ["a".to_owned()]);
    std::fs::write(other.join("data"), "kept").expect("writable");
    write(&dir, &files(&[("a", "1"), ("d/b", "1")]), None, &points).expect("written");
    for (sub, point) in [("data", "a"), (".", "d/nested")] {
        crate::sub_path::bind(&other, sub, dir.join(point)).await.expect("the test runs as root");
    }
    write(&dir, &files(&[("a", "2")]), None, &points).expect("written");
    assert_eq!(text(other.join("data")), "kept");
}
