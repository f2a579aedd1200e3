//! Translates kind's `kubeadmConfigPatches` into flags, node labels and kubelet configuration.

use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use clap::Parser as _;
use host_setup::rest::each;
use kubelet_config::flags::Flags;
use kubelet_config::settings::Settings;
use serde_json::{Map, Value, json};

use super::translation::{
    NOT_MOUNTED_WARNING, Translation, append_to_flag, mount_source_of, scalar_text, set_flag, take_field,
};
use crate::config::BuiltIn;
use crate::config::node_settings::NodeOverrides;

const CONTROL_PLANE_COMPONENTS: [(&str, &str); 3] = [
    ("apiServer", "kube-apiserver"),
    ("controllerManager", "kube-controller-manager"),
    ("scheduler", "kube-scheduler"),
];
/// The flags and kubelet fields that connect the parts of a local cluster, or keep it off the host's other addresses.
const MANAGED: &str = "address advertise-address allocate-node-cidrs bind-address cgroup-driver cgroup-root \
    cluster-cidr cluster-domain container-runtime-endpoint etcd-servers hostname-override kubeconfig node-ip root-dir \
    rotate-server-certificates secure-port service-cluster-ip-range \
    authentication cgroupDriver cgroupRoot clusterDomain containerRuntimeEndpoint podLogsDir serverTLSBootstrap \
    tlsCertFile tlsPrivateKeyFile";

/// Applies a patch to a node. Returns false if kubeadm would not read it there.
///
/// The first control-plane node runs `kubeadm init`, which stores the configuration that other nodes join with.
pub fn apply(
    out: &mut Translation,
    path: &str,
    yaml: &str,
    node: &mut NodeOverrides,
    is_first: bool,
) -> anyhow::Result<bool> {
    let mut applies = true;
    for document in host_setup::yaml::documents(yaml) {
        let parsed = daemon::config::yaml::<Value>(&document);
        let mut patch = parsed.map_err(|error| anyhow!("{path}: {}", error.without_snippet()))?;
        ensure!(patch.is_object() || patch.is_null(), "{path} must be a YAML object");
        let [kind, ..] =
            ["/kind", "/apiVersion", "/metadata"].map(|pointer| scalar_text(&take_field(&mut patch, pointer)));
        if is_first == (kind == "JoinConfiguration") {
            applies = false;
            continue;
        }
        match kind.as_str() {
            "InitConfiguration" | "JoinConfiguration" => {
                translate_registration(out, &format!("{path}.nodeRegistration"), &mut patch, node);
                skip_phases(out, path, &take_field(&mut patch, "/skipPhases"));
            }
            "ClusterConfiguration" => translate_control_plane(out, path, &mut patch),
            "KubeletConfiguration" => translate_kubelet(out, path, patch.take()),
            "KubeProxyConfiguration" => {
                out.proxy_mode(&format!("{path}.mode"), &scalar_text(&take_field(&mut patch, "/mode")))?
            }
            _ => {}
        }
        out.report_remaining_fields(path, &patch);
    }
    Ok(applies)
}

/// Takes extra arguments out of a patch: a map in kubeadm's v1beta3, or a list in v1beta4.
fn take_args(patch: &mut Value, pointer: &str) -> Vec<(String, String)> {
    match patch.pointer_mut(pointer).filter(|args| args.is_object() || args.is_array()).map(Value::take) {
        Some(Value::Object(map)) => map.iter().map(|(name, value)| (name.clone(), scalar_text(value))).collect(),
        list => list.iter().flat_map(each).map(|arg| (scalar_text(&arg["name"]), scalar_text(&arg["value"]))).collect(),
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn check_unmanaged(name: &str) -> Result<(), String> {
    if MANAGED.split(' ').any(|managed| managed == name) { Err("coxswain manages this setting".into()) } else { Ok(()) }
}

fn accepts(out: &mut Translation, path: &str, program: &str, name: &str, value: &str) -> bool {
    let checked = check_unmanaged(name).and_then(|()| (out.check_flag)(program, &format!("--{name}={value}")));
    checked.inspect_err(|reason| out.ignore(path, reason)).is_ok()
}

fn translate_registration(out: &mut Translation, path: &str, patch: &mut Value, node: &mut NodeOverrides) {
    const TAINTS: &str = "register-with-taints";
    if let Some(Value::Array(taints)) =
        patch.pointer_mut("/nodeRegistration/taints").filter(|taints| taints.is_array()).map(Value::take)
    {
        node.kubelet_args.retain(|arg| !arg.starts_with(&format!("--{TAINTS}=")));
        for taint in taints {
            let [key, value, effect] = ["key", "value", "effect"].map(|field| scalar_text(&taint[field]));
            let equals = if value.is_empty() { "" } else { "=" };
            append_to_flag(&mut node.kubelet_args, TAINTS, &format!("{key}{equals}{value}:{effect}"));
        }
    }
    for (name, value) in take_args(patch, "/nodeRegistration/kubeletExtraArgs") {
        let path = format!("{path}.kubeletExtraArgs.{name}");
        match name.as_str() {
            "node-labels" => {
                let pairs = items(&value).map(|label| label.split_once('=').unwrap_or((label, "")));
                node.labels.extend(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
            }
            "feature-gates" => items(&value).for_each(|gate| match out.check_gate("kubelet", gate) {
                Ok(()) => append_to_flag(&mut node.kubelet_args, &name, gate),
                Err(reason) => out.ignore(&format!("{path} {gate}"), &reason),
            }),
            _ if accepts(out, &path, "kubelet", &name, &value) => set_flag(&mut node.kubelet_args, &name, &value),
            _ => {}
        }
    }
}

fn skip_phases(out: &mut Translation, path: &str, phases: &Value) {
    for phase in each(phases).map(scalar_text) {
        match phase.as_str() {
            "addon/kube-proxy" => out.file.switches.no_proxy = Some(true),
            "addon/coredns" => out.file.config.disable.extend([BuiltIn::Dns]),
            _ => out.ignore(&format!("{path}.skipPhases {phase}"), "a local cluster does not run kubeadm"),
        }
    }
}

fn translate_control_plane(out: &mut Translation, path: &str, patch: &mut Value) {
    for (field, program) in CONTROL_PLANE_COMPONENTS {
        let volume =
            |volume: &Value| (scalar_text(&volume["mountPath"]).into(), scalar_text(&volume["hostPath"]).into());
        let volumes: Vec<_> = each(&take_field(patch, &format!("/{field}/extraVolumes"))).map(volume).collect();
        for (name, value) in take_args(patch, &format!("/{field}/extraArgs")) {
            let path = format!("{path}.{field}.extraArgs.{name}");
            match name.as_str() {
                "feature-gates" => {
                    items(&value).for_each(|gate| out.add_feature_gate(&format!("{path} {gate}"), &[program], gate))
                }
                "runtime-config" => items(&value).for_each(|api| out.runtime_config(&format!("{path} {api}"), api)),
                _ => match translate_host_path(out, &value, &volumes) {
                    Some(value) if accepts(out, &path, program, &name, &value) => {
                        set_flag(out.args(program), &name, &value)
                    }
                    Some(_) => {}
                    None if name == "audit-log-path" => {
                        set_flag(out.args(program), &name, "-");
                        out.ignore(&path, "it is not in extraMounts, so events go to `coxswain logs kube-apiserver`");
                    }
                    None => out.ignore(&path, NOT_MOUNTED_WARNING),
                },
            }
        }
    }
}

/// Translates a flag's value for a program on the host. Returns `None` for a path that exists only in kind's node.
fn translate_host_path(out: &Translation, value: &str, volumes: &[(PathBuf, PathBuf)]) -> Option<String> {
    if !value.starts_with('/') {
        return Some(value.to_owned());
    }
    let in_node = mount_source_of(value.as_ref(), volumes).unwrap_or_else(|| value.into());
    Some(mount_source_of(&in_node, &out.control_plane_mounts)?.display().to_string())
}

fn translate_kubelet(out: &mut Translation, path: &str, mut patch: Value) {
    for (name, value) in take_args(&mut patch, "/featureGates") {
        out.add_feature_gate(&format!("{path}.featureGates.{name}"), &["kubelet"], &format!("{name}={value}"));
    }
    // A field may be valid only together with a later one, so the second pass decides.
    for is_final in [false, true] {
        for (name, value) in patch.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
            let mut fields = out.file.nodes.kubelet_config.clone();
            fields.insert(name.clone(), value.clone());
            match check_unmanaged(name).and_then(|()| check_kubelet(&fields)) {
                Ok(()) => out.file.nodes.kubelet_config = fields,
                Err(reason) => out.ignore_if(is_final, &format!("{path}.{name}"), &reason),
            }
        }
    }
}

fn check_kubelet(fields: &Map<String, Value>) -> Result<(), String> {
    let mut document = json!(fields);
    document["apiVersion"] = "kubelet.config.k8s.io/v1beta1".into();
    let ignored = Settings::check(&document, &Flags::parse_from(["kubelet"])).map_err(|error| format!("{error:#}"))?;
    if ignored.is_empty() { Ok(()) } else { Err(format!("the kubelet ignores {}", ignored.join(", "))) }
}
