//! Reads and writes the configuration files that `--config` accepts.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use host_setup::files;
use host_setup::yaml::{self, documents};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use version_move::parse_kubeadm_version;

use super::{API_VERSION, Cluster, ConfigCommand, Host, RunOptions, ignored_fields};

const OLD_VERSION: &str = "kubeadm.k8s.io/v1beta3";
const EXTRA_ARGS_FIELDS: [&str; 5] = [
    "/apiServer/extraArgs",
    "/controllerManager/extraArgs",
    "/scheduler/extraArgs",
    "/etcd/local/extraArgs",
    "/nodeRegistration/kubeletExtraArgs",
];

/// An unquoted version as it was written. As a number, 1.40 would be 1.4.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct VersionText {
    kubernetes_version: String,
}

impl Host {
    /// Replaces the host's settings with the documents of a configuration file, if one is given.
    pub fn load_config_file(&mut self, path: Option<&Path>, purpose: ConfigCommand) -> anyhow::Result<RunOptions> {
        let Some(path) = path else { return Ok(RunOptions::default()) };
        self.load_config_text(&files::text(path)?, purpose)
            .with_context(|| format!("invalid configuration file {}", path.display()))
    }

    pub fn load_config_text(&mut self, text: &str, purpose: ConfigCommand) -> anyhow::Result<RunOptions> {
        let (mut run, mut joining, mut resetting) = (RunOptions::default(), None, Default::default());
        let (mut upgrading, mut configures_podnet, mut kubernetes_version) = (Default::default(), false, None);
        let mut kinds = BTreeSet::new();
        for document in migrate(text)? {
            let any = parse_untyped(&document)?;
            let kind = any["kind"].as_str().unwrap_or_default();
            ensure!(
                any.is_null() || kinds.insert(kind.to_owned()),
                "there are two documents of kind {kind}: merge them"
            );
            if any["apiVersion"] == API_VERSION {
                check_flag_names(&any)?;
            }
            match (any["apiVersion"] == API_VERSION, kind) {
                (true, "ClusterConfiguration") => self.cluster = decode::<Cluster>(&document)?.inherit(&self.cluster),
                (true, "InitConfiguration") => {
                    let before = std::mem::replace(&mut self.local, decode(&document)?);
                    // A node keeps its runtime, even if another one is installed too.
                    if any["nodeRegistration"]["criSocket"].as_str().is_none_or(str::is_empty) {
                        self.local.node_registration.cri_socket = before.node_registration.cri_socket;
                    }
                }
                (true, "UpgradeConfiguration") => upgrading = decode(&document)?,
                (true, "JoinConfiguration") => joining = Some(decode(&document)?),
                (true, "ResetConfiguration") => resetting = decode(&document)?,
                (false, "KubeletConfiguration") => self.kubelet = any.clone(),
                (false, "KubeProxyConfiguration") => self.proxy = any.clone(),
                _ if any.is_null() => {}
                _ => bail!(
                    "expected InitConfiguration, JoinConfiguration, ResetConfiguration, UpgradeConfiguration or \
                     ClusterConfiguration of {API_VERSION}, a KubeletConfiguration or a KubeProxyConfiguration"
                ),
            }
            if any["apiVersion"] == API_VERSION {
                ignored_fields::check_fields(&any)?.iter().for_each(|warning| eprintln!("warning: {warning}"));
            }
            kubernetes_version =
                any["kubernetesVersion"].as_str().and_then(|it| parse_kubeadm_version(it).ok()?).or(kubernetes_version);
            configures_podnet |= !any["podnet"].is_null();
            if kind == purpose.kind() {
                run = decode(&document)?;
            }
        }
        self.local.node_registration.name.make_ascii_lowercase();
        Ok(RunOptions { joining, resetting, upgrading, configures_podnet, kubernetes_version, ..run })
    }

    /// Renders the configuration as a file that `--config` accepts.
    pub fn yaml(&self) -> String {
        let all = [json!(self.local), json!(self.cluster), self.kubelet.clone(), self.proxy.clone()];
        Vec::from_iter(all.iter().filter(|document| !document.is_null()).map(yaml::render)).join("---\n")
    }
}

impl Cluster {
    /// Keeps the choices made at `init`, such as skipped add-ons, that a new file does not mention.
    fn inherit(mut self, before: &Self) -> Self {
        let dir = self.certificates_dir.take().or_else(|| before.certificates_dir.clone());
        self.certificates_dir = dir.filter(|dir| dir != Path::new(crate::paths::PKI));
        self.podnet.mode = self.podnet.mode.or(before.podnet.mode);
        for (new, old) in [
            (&mut self.dns.disabled, before.dns.disabled),
            (&mut self.proxy.disabled, before.proxy.disabled),
            (&mut self.podnet.disabled, before.podnet.disabled),
            (&mut self.metrics.disabled, before.metrics.disabled),
        ] {
            *new = new.or(old).filter(|is_off| *is_off);
        }
        self.encryption_algorithm = self.encryption_algorithm.or_else(|| before.encryption_algorithm.clone());
        self.dns.pods = self.dns.pods.or(before.dns.pods);
        self.cni_bin_dir = self.cni_bin_dir.or_else(|| before.cni_bin_dir.clone());
        self.virtual_ip =
            self.virtual_ip.or_else(|| before.virtual_ip.clone()).filter(|ip| ip != super::virtual_ip::NO_VIRTUAL_IP);
        self.ingress = self.ingress.or(before.ingress).filter(|is_on| *is_on);
        self.monitoring = self.monitoring.or(before.monitoring).filter(|is_on| *is_on);
        self.ingress_image = self.ingress_image.or_else(|| before.ingress_image.clone());
        self.ingress_image.take_if(|image| image == host_setup::ingress::DEFAULT_IMAGE);
        self
    }
}

/// Refuses names in `extraArgs` and `kubeletExtraArgs` that would keep a daemon from starting.
fn check_flag_names(section: &Value) -> anyhow::Result<()> {
    for (field, value) in section.as_object().into_iter().flatten() {
        let is_flags = matches!(&**field, "extraArgs" | "kubeletExtraArgs");
        let flags = value.as_array().filter(|_| is_flags);
        let is_map = is_flags && value.as_object().is_some_and(|by_name| !by_name.is_empty());
        ensure!(
            !is_map && flags.into_iter().flatten().all(Value::is_object),
            "{field} must be a list whose items have `name:` and `value:`"
        );
        for name in flags.into_iter().flatten().map(|flag| flag["name"].as_str().unwrap_or_default()) {
            // What follows the name may be a secret value.
            let shown = name.split(['=', ' ']).next().unwrap_or_default();
            let bare = shown.trim_start_matches('-');
            ensure!(!bare.is_empty(), "{field}: a flag has no name");
            ensure!(
                name == bare,
                "{field}: write {shown} as `name: {bare}`, without dashes, and its value as `value:`"
            );
        }
        check_flag_names(value).with_context(|| format!("in {field}"))?;
    }
    Ok(())
}

/// Errors omit the surrounding lines of the file, which may contain a token.
fn parse<T: DeserializeOwned>(document: &str) -> anyhow::Result<T> {
    daemon::config::yaml(document).map_err(|error| {
        let message = error.without_snippet().to_string();
        let hint = if message.contains("unknown anchor") { ": quote a value that starts with `*`" } else { "" };
        anyhow::anyhow!("{message}{hint}")
    })
}

fn parse_untyped(document: &str) -> anyhow::Result<Value> {
    let mut any: Value = parse(document)?;
    if !matches!(any["kubernetesVersion"], Value::Null | Value::String(_)) {
        let text = parse::<VersionText>(document).context("kubernetesVersion must be a version, such as v1.37.0")?;
        any["kubernetesVersion"] = text.kubernetes_version.into();
    }
    Ok(any)
}

/// Decodes a document as Go does, where an empty value counts as unset. An error names its line in the file.
fn decode<T: DeserializeOwned>(document: &str) -> anyhow::Result<T> {
    let (given, mut pruned): (Value, Value) = (parse(document)?, parse(document)?);
    remove_empty_values(&mut pruned);
    if pruned == given {
        return parse(document);
    }
    let message = |error: &anyhow::Error| error.to_string().split(" at line").next().unwrap_or_default().to_owned();
    parse(&yaml::render(&pruned)).map_err(|error| {
        parse::<T>(document)
            .err()
            .filter(|located| message(located) == message(&error))
            .unwrap_or_else(|| anyhow::anyhow!(message(&error)))
    })
}

fn remove_empty_values(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_empty_values),
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null() && value != "");
            fields.retain(|name, value| name != "bindPort" || value.as_u64() != Some(0));
            fields.values_mut().for_each(remove_empty_values);
        }
        _ => {}
    }
}

impl ConfigCommand {
    fn kind(self) -> &'static str {
        match self {
            Self::Init => "InitConfiguration",
            Self::Join => "JoinConfiguration",
            Self::Reset => "ResetConfiguration",
        }
    }
}

/// Returns the documents of a file, with those of v1beta3 converted to v1beta4.
pub fn migrate(text: &str) -> anyhow::Result<Vec<String>> {
    let mut all = documents(text);
    let mut values: Vec<Value> = all.iter().map(|document| parse_untyped(document)).collect::<Result<_, _>>()?;
    let take = |value: &mut Value, section: &str, field: &str| value.get_mut(section)?.as_object_mut()?.remove(field);
    let health = values.iter_mut().find_map(|value| take(value, "apiServer", "timeoutForControlPlane"));
    for (document, mut old) in all.iter_mut().zip(values).filter(|(_, value)| value["apiVersion"] == OLD_VERSION) {
        old["apiVersion"] = API_VERSION.into();
        for path in EXTRA_ARGS_FIELDS {
            if let Some(flags) = old.pointer_mut(path)
                && let Some(by_name) = flags.as_object()
            {
                *flags = by_name.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
            }
        }
        if let Some(timeout) = take(&mut old, "discovery", "timeout") {
            old["timeouts"] = json!({"discovery": timeout});
        } else if health.is_some() && old["kind"] == "InitConfiguration" {
            old["timeouts"] = json!({"controlPlaneComponentHealthCheck": health});
        }
        *document = yaml::render(&old);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "{apiVersion: kubeadm.k8s.io/v1beta3, kind: InitConfiguration, certificateKey: sesame, skipPhases: [a],
  bootstrapTokens: [{token: sesame, ttl: 1h0m0s}], nodeRegistration: {ignorePreflightErrors: [Swap]}}
---
{apiVersion: kubeadm.k8s.io/v1beta3, kind: ClusterConfiguration, apiServer: {timeoutForControlPlane: 4m0s, extraArgs: {v: '2'}}}
---
{apiVersion: kubeadm.k8s.io/v1beta4, kind: ResetConfiguration, skipPhases: [b]}";

    #[test]
    fn v1beta3_is_read_and_the_settings_of_one_run_are_not_stored() {
        let mut host = Host::default();
        let run = host.load_config_text(OLD, ConfigCommand::Init).expect("valid");
        assert_eq!(json!(host.cluster.api_server.extra_args), json!([{"name": "v", "value": "2"}]));
        assert_eq!(
            [run.timeouts.control_plane_component_health_check, run.bootstrap_tokens[0].ttl].map(|d| d.as_mins()),
            [4, 60]
        );
        assert_eq!([run.skip_phases, run.node_registration.ignore_preflight_errors].concat(), ["a", "Swap"]);
        assert!(!json!(host).to_string().contains("sesame"));
    }

    #[test]
    fn empty_fields_change_nothing_and_errors_quote_no_secret() {
        let (mut host, head) =
            (Host::default(), "--- # one\napiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration");
        host.cluster.proxy.disabled = Some(true);
        host.cluster.encryption_algorithm = Some("RSA-2048".into());
        let before = host.clone();
        host.load_config_text(
            &format!("{head}\ncontrolPlaneEndpoint:\nnetworking: {{podSubnet: '', dnsDomain: ''}}"),
            ConfigCommand::Init,
        )
        .expect("valid");
        assert_eq!(host, before);
        let said = host
            .load_config_text(&format!("{head}\ntypo: 1\nclusterName: sesame\ndns:"), ConfigCommand::Init)
            .err()
            .expect("refused")
            .to_string();
        assert!(said.contains("line 4") && !said.contains("sesame"), "{said}");
    }

    #[test]
    fn common_mistakes_are_named() {
        let head = format!("apiVersion: {API_VERSION}\nkind: ClusterConfiguration\n");
        for (text, expected) in [
            (format!("{head}---\n{head}"), "two documents"),
            (format!("{head}---\n{head}").replace("Cluster", "Join"), "two documents of kind JoinConfiguration"),
            (format!("{head}apiServer: {{extraArgs: {{v: '2'}}}}"), "extraArgs must be a list"),
            (format!("{head}apiServer: {{extraArgs: [--v=2]}}"), "extraArgs must be a list"),
            (format!("{head}apiServer:\n  certSANs:\n  - *.example.com"), "quote"),
            (format!("{head}kubernetesVersion: [1.37]"), "must be a version"),
            (format!("{head}kubernetesVersion: 1.40").replace("beta4", "beta3"), "1.40"),
        ] {
            let error = Host::default().load_config_text(&text, ConfigCommand::Init).err().expect(&text);
            assert!(format!("{error:#}").contains(expected), "{error:#}");
        }
    }

    #[test]
    fn monitoring_and_the_ingress_image_stay_until_a_file_resets_them() {
        let mut host = crate::config::tests::host(true);
        for (fields, is_set) in [
            ("monitoring: true, ingressImage: a.test/traefik:1", true),
            ("clusterName: kubernetes", true),
            ("monitoring: false, ingressImage: default", false),
        ] {
            let text = format!("{{apiVersion: {API_VERSION}, kind: ClusterConfiguration, {fields}}}");
            host.load_config_text(&text, ConfigCommand::Init).expect("valid");
            assert_eq!(host.cluster.monitoring, is_set.then_some(true));
            assert_eq!(host.cluster.ingress_image.as_deref(), is_set.then_some("a.test/traefik:1"));
        }
    }

    #[test]
    fn a_port_of_zero_is_not_set() {
        let text = "{apiVersion: kubeadm.k8s.io/v1beta4, kind: InitConfiguration, localAPIEndpoint: {bindPort: 0}}";
        let mut host = Host::default();
        host.load_config_text(text, ConfigCommand::Init).expect("valid");
        assert_eq!(host.address().port(), 6443);
    }

    #[test]
    fn a_nodes_name_is_taken_in_lower_case() {
        let text = "{apiVersion: kubeadm.k8s.io/v1beta4, kind: InitConfiguration, nodeRegistration: {name: Abc}}";
        let mut host = Host::default();
        host.load_config_text(text, ConfigCommand::Init).expect("valid");
        assert_eq!(host.name(), "abc");
    }

    #[test]
    fn line_ends_do_not_change_the_documents() {
        let text = format!("# a comment\n{OLD}\n");
        for end in ["\r", "\r\n"] {
            assert_eq!(documents(&text.replace('\n', end)), documents(&text), "{end:?}");
        }
    }

    #[test]
    fn an_upgrade_configuration_has_options_for_each_subcommand() {
        let read = |body: &str| {
            let text = format!("apiVersion: {API_VERSION}\nkind: UpgradeConfiguration\n{body}");
            Host::default().load_config_text(&text, ConfigCommand::Init).map(|run| run.upgrading)
        };
        let all = read("apply: {dryRun: true, forceUpgrade: true}\nnode: {skipPhases: [addon]}").expect("valid");
        assert!(all.apply.dry_run && !all.node.dry_run && all.node.skip_phases == ["addon"]);
        assert!(read("apply: {dryRn: true}").is_err() && read("node: {patches: {directory: /p}}").is_err());
    }

    #[test]
    fn a_node_keeps_its_runtime_unless_a_file_names_one() {
        let mut host = Host::default();
        for node in ["{criSocket: /crio.sock}", "{}"] {
            let text = format!("{{apiVersion: {API_VERSION}, kind: InitConfiguration, nodeRegistration: {node}}}");
            host.load_config_text(&text, ConfigCommand::Init).expect("valid");
            assert_eq!(host.local.node_registration.cri_socket, "/crio.sock");
        }
    }
}
