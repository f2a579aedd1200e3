//! Remembers the `init` or `join` command that set up this host, so that running it again changes nothing, even after
//! its token has expired or the cluster's configuration has changed.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use host_setup::files;
use ring::digest::{Context, SHA256};

use crate::config::Host;
use crate::plan::Plan;
use crate::release::{self, Release};
use crate::step::Step;
use crate::{daemons, doctor, paths};

/// The digest of this process's arguments and of the files that they name.
pub struct SetupCommand(String);

impl SetupCommand {
    pub fn with_files<'a>(named: impl IntoIterator<Item = &'a Path>) -> Self {
        let arguments = std::env::args_os().skip(1).map(|argument| argument.as_bytes().to_vec());
        // Reading a pipe here would leave nothing for the command.
        let contents = named.into_iter().filter(|path| path.is_file()).flat_map(std::fs::read);
        let mut digest = Context::new(&SHA256);
        for part in arguments.chain(contents) {
            digest.update(&part.len().to_be_bytes());
            digest.update(&part);
        }
        Self(hex::encode(digest.finish()))
    }

    /// Returns `None` if no command has finished here, or only one of a release that kept no record.
    pub fn is_recorded(&self) -> anyhow::Result<Option<bool>> {
        Ok(files::read(paths::SETUP_COMMAND.as_ref())?.map(|recorded| recorded == self.0))
    }

    pub fn record(&self) -> anyhow::Result<()> {
        files::write_if_changed(paths::SETUP_COMMAND.as_ref(), &self.0, files::PRIVATE).map(drop)
    }
}

/// Starts those units of a node that are stopped or disabled. Returns false if the cluster no longer has this node.
pub fn keep_running(host: &Host) -> anyhow::Result<bool> {
    release::check_unchanged(&Release::of(host)?.name)?;
    let api = host.api()?;
    let node = api.find(&format!("/api/v1/nodes/{}", host.name()));
    if matches!(node, Ok(None)) || (node.is_err() && api.is_unauthorized()) {
        return Ok(false);
    }
    if node.is_ok() && doctor::check_units(host).and_then(|_| doctor::check_units_enabled(host)).is_ok() {
        println!("This host is already a node of the cluster, so kubeadm changed nothing.");
    } else {
        Plan::default().then("kubelet-start", [Step::Start(daemons::names(host)), Step::AwaitNode]).run(host, false)?;
    }
    Ok(true)
}
