//! Rules about the tree that the compiler does not check.

mod groups;
mod layers;

use std::path::{Path, PathBuf};
use std::process::Command;

/// The crates without IO, which must not depend on a runtime, sockets or HTTP.
const PURE: &[&str] = &[
    "api",
    "bolt",
    "codec",
    "controllers",
    "csi-translation",
    "diagnosis",
    "features",
    "gosyntax",
    "local-volumes",
    "mvcc",
    "netpolicy",
    "packed",
    "pki",
    "podsync",
    concat!("protobuf@", env!("CARGO_PKG_VERSION")),
    "proxyrules",
    "registry",
    "schema",
    "scheduling",
    "skim",
];
const IMPURE: [&str; 7] = ["tokio", "hyper", "kube-client", "nix", "socket2", "rtnetlink", "tonic"];
/// Longer files are split.
const LINES: usize = 600;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

fn metadata() -> serde_json::Value {
    let args = ["metadata", "--offline", "--no-deps", "--format-version=1"];
    let output = Command::new(env!("CARGO")).args(args).current_dir(root()).output().expect("cargo runs");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
fn pure_crates_depend_on_nothing_that_does_io() {
    for krate in PURE {
        let args = ["tree", "--offline", "-p", krate, "-e", "normal", "--prefix", "none", "--format", "{p}"];
        let output = Command::new(env!("CARGO")).args(args).current_dir(root()).output().expect("cargo runs");
        assert!(output.status.success(), "{krate}: {}", String::from_utf8_lossy(&output.stderr));
        let tree = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(tree.split(' ').next(), krate.split('@').next(), "not the tree of {krate}:\n{tree}");
        for name in tree.lines().filter_map(|line| line.split(' ').next()) {
            assert!(!IMPURE.contains(&name), "{krate} is pure, but depends on {name}");
        }
    }
}

/// Clippy checks a crate's code against the minimum Rust version only if the crate declares one.
#[test]
fn every_crate_declares_the_minimum_rust_version() {
    for package in metadata()["packages"].as_array().expect("a list") {
        assert_eq!(package["rust_version"], env!("CARGO_PKG_RUST_VERSION"), "{}", package["name"]);
    }
}

#[test]
fn files_are_short() {
    let mut pending = vec![root().join("crates"), root().join("tests")];
    let mut seen = 0;
    while let Some(directory) = pending.pop() {
        for path in std::fs::read_dir(&directory).expect("readable").flatten().map(|e| e.path()) {
            if path.is_dir() && !path.ends_with("node_modules") {
                pending.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                let lines = std::fs::read_to_string(&path).expect("UTF-8").lines().count();
                assert!(lines <= LINES, "{} has {lines} lines", path.display());
                seen += 1;
            }
        }
    }
    assert!(seen > 100, "the tree was found");
}
