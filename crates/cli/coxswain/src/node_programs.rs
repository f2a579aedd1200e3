//! Locates the host's programs that run inside nodes.

use std::path::PathBuf;
use std::process::Command;

use crate::cluster::Node;
use crate::host;

/// The host's programs that run inside nodes.
const PROGRAMS: [&str; 7] = ["containerd", "containerd-shim-runc-v2", "ctr", "runc", "crun", "iptables", "nft"];

/// The directory with the node's own containerd and shim, if it has one.
///
/// `COXSWAIN_RUNTIMES` lists one directory per node, separated by commas. An empty entry selects the host's runtime.
pub fn runtime_dir(node: &Node) -> Option<PathBuf> {
    let dirs = std::env::var("COXSWAIN_RUNTIMES").ok()?;
    dirs.split(',').nth(node.number().checked_sub(1)?.into()).filter(|dir| !dir.is_empty()).map(PathBuf::from)
}

/// Replaces the environment variables that refer to the host's filesystem.
pub fn set_environment(node: &Node, command: &mut Command) {
    let dirs = program_dirs(node).into_iter().chain(std::env::split_paths(host::SYSTEM_PATH));
    command.env("PATH", std::env::join_paths(dirs).unwrap_or_else(|_| host::SYSTEM_PATH.into())).env("HOME", "/root");
    command.env_remove("TMPDIR").env_remove("XDG_RUNTIME_DIR").env_remove("DBUS_SESSION_BUS_ADDRESS");
}

/// The directories outside the system's that hold programs which the node runs.
pub fn program_dirs(node: &Node) -> Vec<PathBuf> {
    let found = PROGRAMS.into_iter().filter_map(host::which).flat_map(|file| [file.canonicalize().ok(), Some(file)]);
    let found = found.flatten().filter_map(|file| Some(file.parent()?.to_owned()));
    let mut dirs = Vec::from_iter(runtime_dir(node).into_iter().chain(found));
    dirs.retain(|dir| !std::env::split_paths(host::SYSTEM_PATH).any(|standard| standard == *dir));
    dirs.dedup();
    dirs
}
