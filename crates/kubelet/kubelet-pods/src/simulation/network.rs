//! A fake CNI plugin.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::json;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Plugin {
    #[default]
    HostLocal,
    /// Keeps its allocations in the API.
    Whereabouts,
    /// Also annotates each pod with the ID of its sandbox.
    Calico,
}

#[derive(Default)]
pub struct Network {
    pub plugin: Plugin,
    pub conf_dir: PathBuf,
    /// The plugin's records: sandbox IDs by address.
    pub allocations: BTreeMap<String, String>,
    /// The address that each sandbox was given, by ID.
    pub addresses: BTreeMap<String, String>,
    /// Hides the addresses while a sandbox is being created, which cri-dockerd already lists as ready.
    pub reports_addresses_late: bool,
}

impl Network {
    /// Writes the plugin's configuration below `root`.
    pub fn install(&mut self, root: &Path) {
        let (plugin, ipam) = match self.plugin {
            Plugin::HostLocal => ("bridge", "host-local"),
            Plugin::Whereabouts => ("bridge", "whereabouts"),
            Plugin::Calico => ("calico", "calico-ipam"),
        };
        let config = json!({"plugins": [{"type": plugin, "datastore_type": "kubernetes", "ipam": {"type": ipam}}]});
        self.conf_dir = root.join("net.d");
        std::fs::create_dir_all(&self.conf_dir).expect("created");
        std::fs::write(self.conf_dir.join("10-test.conflist"), config.to_string()).expect("written");
    }

    /// Allocates the lowest free address, so that addresses are reused at once.
    pub fn add(&mut self, sandbox: &str) {
        let mut all = (2..255).map(|host| format!("198.51.100.{host}"));
        let address = all.find(|it| !self.allocations.contains_key(it)).expect("a free address");
        self.allocations.insert(address.clone(), sandbox.to_owned());
        self.addresses.insert(sandbox.to_owned(), address);
    }

    pub fn delete(&mut self, sandbox: &str) {
        self.allocations.retain(|_, owner| owner != sandbox);
    }

    pub fn knows(&self, sandbox: &str) -> bool {
        self.allocations.values().any(|owner| owner == sandbox)
    }
}
