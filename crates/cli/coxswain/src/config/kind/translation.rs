//! The result of a translation so far, and the rules for the flags that are added to it.

use std::path::{Path, PathBuf};

use anyhow::bail;
use daemon::gates::{self, Gates};
use features::{Features, Version};
use serde_json::Value;

use crate::config::File;

/// Returns the reason for which a program refuses a flag.
pub type CheckFlag = fn(program: &str, flag: &str) -> Result<(), String>;

pub const GATED: [&str; 5] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy"];
/// The API versions that the API server can enable.
const OPTIONAL_APIS: [&str; 4] = [
    "certificates.k8s.io/v1beta1",
    "resource.k8s.io/v1beta2",
    "scheduling.k8s.io/v1alpha2",
    "storagemigration.k8s.io/v1beta1",
];
pub const NOT_MOUNTED_WARNING: &str = "the file must come from the extraMounts of the first control-plane node";

pub struct Translation {
    pub file: File,
    pub check_flag: CheckFlag,
    /// The mounts of the first control-plane node, as a path in the node and one on the host.
    pub control_plane_mounts: Vec<(PathBuf, PathBuf)>,
}

impl Translation {
    pub fn new(check_flag: CheckFlag) -> Self {
        Self { file: File::default(), check_flag, control_plane_mounts: Vec::new() }
    }

    /// Reports a setting once, even if it applies to several nodes.
    pub fn ignore(&mut self, path: &str, reason: &str) {
        let line = format!("{path}: {reason}");
        if !self.file.ignored.contains(&line) {
            self.file.ignored.push(line);
        }
    }

    pub fn ignore_if(&mut self, condition: bool, path: &str, reason: &str) {
        if condition {
            self.ignore(path, reason);
        }
    }

    /// Reports each value that remains in a patch after the supported ones were taken out.
    pub fn report_remaining_fields(&mut self, path: &str, rest: &Value) {
        match rest {
            Value::Null => {}
            Value::Object(fields) => {
                fields.iter().for_each(|(name, value)| self.report_remaining_fields(&format!("{path}.{name}"), value));
            }
            _ => self.ignore(path, "a local cluster has no such setting"),
        }
    }

    pub fn args(&mut self, program: &str) -> &mut Vec<String> {
        self.file.config.extra_args.entry(program.to_owned()).or_default()
    }

    /// Passes `Name=value` to those of the programs that can honor it.
    pub fn add_feature_gate(&mut self, path: &str, programs: &[&str], gate: &str) {
        let results = Vec::from_iter(programs.iter().map(|program| (program, self.check_gate(program, gate))));
        for (program, _) in results.iter().filter(|(_, result)| result.is_ok()) {
            append_to_flag(self.args(program), "feature-gates", gate);
        }
        if let Some((_, Err(reason))) = results.last().filter(|_| results.iter().all(|(_, result)| result.is_err())) {
            self.ignore(path, reason);
        }
    }

    pub fn check_gate(&self, program: &str, gate: &str) -> Result<(), String> {
        if gate.split('=').next().is_some_and(gates::has_no_effect) {
            return Err("the feature gate has no effect".to_owned());
        }
        // Control-plane programs can switch further gates, and check them while they parse their flags.
        Gates::parse_kubernetes_gates(gate, &[]).map(drop).or_else(|reason| match program {
            "kubelet" | "kube-proxy" => Err(reason),
            _ => (self.check_flag)(program, &format!("--feature-gates={gate}")).or(Err(reason)),
        })
    }

    /// Applies one entry of `--runtime-config`.
    pub fn runtime_config(&mut self, path: &str, entry: &str) {
        let (name, value) = entry.split_once('=').unwrap_or((entry, "true"));
        let is_on = gosyntax::boolean(value).unwrap_or(true);
        let is_part_of = |version: &str| Path::new(name).starts_with(version);
        let stable = [api::resources::all(), api::resources::gated(Features::of(Version::LATEST))].concat();
        let is_served = matches!(name, "api/all" | "api/ga" | "api/v1")
            || stable.iter().any(|resource| is_part_of(&resource.api_version()));
        let is_optional = OPTIONAL_APIS.into_iter().any(is_part_of);
        let enables_many = is_on && matches!(name, "api/all" | "api/alpha" | "api/beta");
        if is_optional || enables_many {
            append_to_flag(self.args("kube-apiserver"), "runtime-config", entry);
        }
        let reason = format!("the only optional APIs are {}", OPTIONAL_APIS.join(", "));
        self.ignore_if(enables_many || !is_optional && is_on != is_served, path, &reason);
    }

    pub fn proxy_mode(&mut self, path: &str, mode: &str) -> anyhow::Result<()> {
        match mode {
            "" => {}
            "none" => self.file.switches.no_proxy = Some(true),
            "iptables" | "nftables" | "ipvs" => set_flag(self.args("kube-proxy"), "proxy-mode", mode),
            _ => bail!("{path} must be iptables, nftables, ipvs or none"),
        }
        self.ignore_if(mode == "ipvs", path, "kube-proxy uses nftables in place of IPVS");
        Ok(())
    }
}

/// Sets a flag, and replaces any earlier value.
pub fn set_flag(args: &mut Vec<String>, flag: &str, value: &str) {
    let prefix = format!("--{flag}=");
    args.retain(|arg| !arg.starts_with(&prefix));
    args.push(prefix + value);
}

/// Adds an item to the comma-separated value of a flag.
pub fn append_to_flag(args: &mut Vec<String>, flag: &str, item: &str) {
    let prefix = format!("--{flag}=");
    match args.iter_mut().find(|arg| arg.starts_with(&prefix)) {
        Some(arg) => arg.extend([",", item]),
        None => args.push(prefix + item),
    }
}

/// Takes the value at a JSON pointer out of a patch.
pub fn take_field(patch: &mut Value, pointer: &str) -> Value {
    patch.pointer_mut(pointer).map(Value::take).unwrap_or_default()
}

/// A scalar as text, without quotes.
pub fn scalar_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Maps a path through the innermost of the mounts that contains it. Each mount is a target and its source.
pub fn mount_source_of(path: &Path, mounts: &[(PathBuf, PathBuf)]) -> Option<PathBuf> {
    let containing = mounts.iter().filter(|(target, _)| target.is_absolute() && path.starts_with(target));
    let (target, source) = containing.max_by_key(|(target, _)| target.components().count())?;
    Some(source.components().chain(path.strip_prefix(target).ok()?.components()).collect())
}
