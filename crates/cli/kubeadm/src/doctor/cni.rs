//! Finds missing or outdated CNI plugins, and conflicting CNI configurations.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use host_setup::cni::{REQUIRED_PLUGINS, STANDARD_DIRS, find_plugin_dir};
use host_setup::rest::each;
use serde_json::Value;

/// The `cniVersion` of kube-podnet's configuration.
const VERSION: &str = "0.4.0";

/// Describes the problem if the runtime, which searches `searched`, will not find the plugins or they are too old.
///
/// `searched` is empty if the runtime does not report its directories. Then any known directory is accepted.
pub fn find_plugin_problem(searched: &[String]) -> Option<String> {
    let has_bridge = |dir: &str| Path::new(dir).join("bridge").is_file();
    if searched.iter().any(|dir| has_bridge(dir)) {
        return REQUIRED_PLUGINS.into_iter().find_map(|plugin| plugin_problem(plugin, searched));
    }
    let found = STANDARD_DIRS.into_iter().find(|dir| has_bridge(dir)).map(PathBuf::from).or_else(find_plugin_dir);
    let Some(found) = found else { return Some("the CNI bridge plugin is missing".to_owned()) };
    let (searched, found) = (searched.first()?, found.display());
    Some(format!(
        "containerd looks for CNI plugins in {searched}, but they are in {found}: run `mkdir -p {searched} && ln -s {found}/* {searched}/`"
    ))
}

fn plugin_problem(plugin: &str, searched: &[String]) -> Option<String> {
    let Some(path) = searched.iter().map(|dir| Path::new(dir).join(plugin)).find(|path| path.is_file()) else {
        // containerd 2 can set up the loopback interface itself.
        return (plugin != "loopback").then(|| format!("the CNI {plugin} plugin is missing"));
    };
    let answer = Command::new(&path).env("CNI_COMMAND", "VERSION").stdin(Stdio::null()).output().ok()?;
    let answer: Value = serde_json::from_slice(&answer.stdout).ok()?;
    let is_too_old = answer["supportedVersions"].as_array()?.iter().all(|version| *version != VERSION);
    is_too_old
        .then(|| format!("{} does not support cniVersion {VERSION}: install CNI plugins 0.8 or later", path.display()))
}

/// Returns the CNI configuration in `dir` that kube-podnet has overridden with a symlink to its own.
pub fn overridden_config(dir: &Path) -> Option<PathBuf> {
    let link = Some(dir.join("+coxswain.conflist")).filter(|link| link.exists())?;
    configurations(dir).filter(|path| *path != link).min().filter(|first| !first.ends_with("10-coxswain.conflist"))
}

/// The CNI configuration files in `dir`. Runtimes use the one whose name sorts first.
pub fn configurations(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let is_config =
        |path: &PathBuf| path.extension().is_some_and(|it| it == "conf" || it == "conflist" || it == "json");
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).filter(is_config)
}

/// The programs that a CNI configuration names and that are in none of the `searched` directories.
pub fn missing_plugins<'a>(config: &'a Value, searched: &[String]) -> Vec<&'a str> {
    let plugins = each(&config["plugins"]).chain([config]);
    let names = plugins.flat_map(|plugin| [&plugin["type"], &plugin["ipam"]["type"]]).filter_map(Value::as_str);
    names.filter(|name| !name.is_empty() && !searched.iter().any(|dir| Path::new(dir).join(name).is_file())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_that_kube_podnet_overrides_is_named() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path();
        for name in ["00-notes.txt", "10-calico.conflist", "10-coxswain.conflist"] {
            std::fs::write(dir.join(name), "{}").expect("written");
        }
        assert_eq!(overridden_config(dir), None);
        std::os::unix::fs::symlink("10-coxswain.conflist", dir.join("+coxswain.conflist")).expect("linked");
        assert_eq!(overridden_config(dir), Some(dir.join("10-calico.conflist")));
    }

    #[test]
    fn every_program_of_a_configuration_must_be_in_a_searched_directory() {
        let list =
            serde_json::json!({"plugins": [{"type": "calico", "ipam": {"type": "calico-ipam"}}, {"type": "env"}]});
        assert_eq!(missing_plugins(&list, &["/usr/bin".to_owned()]), ["calico", "calico-ipam"]);
        assert_eq!(missing_plugins(&list["plugins"][1], &["/nonexistent".to_owned()]), ["env"]);
    }

    #[test]
    fn plugins_that_the_runtime_does_not_search_do_not_count() {
        assert!(find_plugin_problem(&["/nonexistent".to_owned()]).is_some());
    }
}
