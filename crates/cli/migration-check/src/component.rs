//! Reads how a pod starts a daemon, with the paths of its volumes translated to those of this host.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use host_setup::rest::each;
use serde_json::Value;

/// The container of one daemon.
pub struct Component {
    pub name: &'static str,
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// Programs that the container or its probes run, and that Coxswain's image lacks.
    pub missing_programs: Vec<String>,
}

impl Component {
    /// Reads a pod spec. Each ConfigMap volume is expected in a directory of its name under `config_maps`.
    pub fn read(name: &'static str, spec: &Value, config_maps: &Path) -> anyhow::Result<Self> {
        let container = each(&spec["containers"]).find(|container| container["name"] == name);
        let container = container.with_context(|| format!("the pod has no container named {name}"))?;
        let environment = Vec::from_iter(each(&container["env"]).filter_map(env_variable));
        let mounts = Vec::from_iter(each(&container["volumeMounts"]).filter_map(|it| mount(it, spec, config_maps)));
        let mut arguments: Vec<String> = Vec::new();
        for word in each(&container["command"]).skip(1).chain(each(&container["args"])).filter_map(Value::as_str) {
            let expand = |word: String, (name, value): &(String, String)| word.replace(&format!("$({name})"), value);
            let word = environment.iter().fold(word.to_owned(), expand);
            match arguments.last_mut() {
                Some(flag) if !flag.contains('=') && !word.starts_with('-') => flag.extend(["=", word.as_str()]),
                _ => arguments.push(word),
            }
        }
        let probes = ["startupProbe", "livenessProbe", "readinessProbe"].map(|probe| &container[probe]["exec"]);
        let programs = [container].into_iter().chain(probes).filter_map(|it| it["command"][0].as_str());
        let missing = programs.filter(|program| program.trim_start_matches("/usr/local/bin/") != name);
        Ok(Self {
            name,
            arguments: arguments.into_iter().map(|word| translate_host_path(&word, &mounts).unwrap_or(word)).collect(),
            environment,
            missing_programs: missing.map(str::to_owned).collect(),
        })
    }

    /// Returns the last value of a flag such as `--v`, unless it is empty.
    pub fn flag(&self, name: &str) -> Option<&str> {
        let value = self.arguments.iter().rev().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        value.filter(|value| !value.is_empty())
    }
}

/// Downward API values differ between nodes, so an example value is used for them.
fn env_variable(entry: &Value) -> Option<(String, String)> {
    let field = entry["valueFrom"]["fieldRef"]["fieldPath"].as_str();
    let example = field.map(|field| if field.contains("IP") { "192.0.2.1" } else { "example" });
    Some((entry["name"].as_str()?.to_owned(), entry["value"].as_str().or(example)?.to_owned()))
}

/// Returns the paths of a volume mount in the container and on this host.
fn mount<'a>(mount: &'a Value, spec: &Value, config_maps: &Path) -> Option<(&'a str, PathBuf)> {
    let volume = each(&spec["volumes"]).find(|volume| volume["name"] == mount["name"])?;
    let root = match volume["configMap"]["name"].as_str() {
        Some(name) => config_maps.join(name),
        None => volume["hostPath"]["path"].as_str()?.into(),
    };
    Some((mount["mountPath"].as_str()?, root.join(mount["subPath"].as_str().unwrap_or_default())))
}

fn translate_host_path(argument: &str, mounts: &[(&str, PathBuf)]) -> Option<String> {
    let (flag, value) = argument.split_once('=')?;
    let below = mounts.iter().filter_map(|(inside, host)| Some((host, Path::new(value).strip_prefix(inside).ok()?)));
    let (host, rest) = below.min_by_key(|(_, rest)| rest.components().count())?;
    Some(format!("{flag}={}", PathBuf::from_iter(host.join(rest).components()).display()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn arguments_are_expanded_and_point_to_files_on_the_host() {
        let container = json!({
            "name": "kube-proxy",
            "command": ["/usr/local/bin/kube-proxy", "--config", "/etc/p/config.conf", "--a=/etc/p/ca", "--b=/etc/pp"],
            "args": ["--c", "--node=$(NODE)"],
            "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
            "volumeMounts": [{"name": "map", "mountPath": "/etc/p"}, {"name": "ca", "mountPath": "/etc/p/ca"}],
            "livenessProbe": {"exec": {"command": ["curl"]}},
        });
        let volumes = json!([{"name": "map", "configMap": {"name": "m"}}, {"name": "ca", "hostPath": {"path": "/ca"}}]);
        let spec = json!({"containers": [{"name": "sidecar"}, container], "volumes": volumes});
        let component = Component::read("kube-proxy", &spec, "/t".as_ref()).expect("valid");
        assert_eq!(component.arguments.join(" "), "--config=/t/m/config.conf --a=/ca --b=/etc/pp --c --node=example");
        assert_eq!(component.missing_programs, ["curl"]);
        assert_eq!([component.flag("--a"), component.flag("--no")], [Some("/ca"), None]);
        assert!(Component::read("etcd", &spec, "/t".as_ref()).is_err());
    }
}
