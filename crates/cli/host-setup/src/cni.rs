//! Locates the CNI plugins on a host.

use std::path::PathBuf;

/// The plugin directories of Debian, of upstream's archives, and of Fedora and SUSE.
pub const STANDARD_DIRS: [&str; 3] = ["/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni"];
/// The plugins that every pod needs.
pub const REQUIRED_PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];

/// Finds a directory with the required plugins: a standard one, or else one that containerd's configuration names.
pub fn find_plugin_dir() -> Option<PathBuf> {
    let is_complete = |dir: &PathBuf| REQUIRED_PLUGINS.iter().all(|plugin| dir.join(plugin).is_file());
    STANDARD_DIRS.into_iter().map(PathBuf::from).find(is_complete).or_else(|| {
        let dump = crate::system::run("containerd", &["config", "dump"]).ok()?;
        configured_dirs(&dump).into_iter().find(is_complete)
    })
}

/// Reads `bin_dir` and `bin_dirs` from the output of `containerd config dump`.
fn configured_dirs(dump: &str) -> Vec<PathBuf> {
    let settings = dump.lines().filter_map(|line| line.trim().split_once(" = "));
    let values = settings.filter(|(name, _)| matches!(*name, "bin_dir" | "bin_dirs"));
    values
        .flat_map(|(_, value)| value.split(['"', '\'']))
        .filter(|dir| dir.starts_with('/'))
        .map(PathBuf::from)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn both_forms_of_containerds_setting_are_read() {
        assert_eq!(configured_dirs("  bin_dir = \"/srv/cni\"\n  conf_dir = \"/etc\""), [Path::new("/srv/cni")]);
        assert_eq!(configured_dirs("bin_dir = ''\nbin_dirs = ['/a', '/b']"), ["/a", "/b"].map(Path::new));
    }
}
