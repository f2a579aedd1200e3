//! The configuration from its layers: `--config`, then the files of `--config-dir`, then the flags that stand for fields.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{Arg, ArgAction, ArgMatches, Command};
use serde_json::{Map, Value, json};

use super::foreign::{self, Field};
use super::{API_VERSION, KIND, KubeletConfiguration};
use crate::flags::Flags;
use Shape::{List, Number, Pairs, Switch, Text};

#[derive(Clone, Copy, Debug)]
enum Shape {
    Text,
    Number,
    Switch,
    List,
    /// With what stands between a key and its value.
    Pairs(char),
}

/// Each with its field.
const FLAGS: &[(&str, &str, Shape)] = &[
    ("address", "address", Text),
    ("allowed-unsafe-sysctls", "allowedUnsafeSysctls", List),
    ("anonymous-auth", "authentication.anonymous.enabled", Switch),
    ("authentication-token-webhook", "authentication.webhook.enabled", Switch),
    ("authentication-token-webhook-cache-ttl", "authentication.webhook.cacheTTL", Text),
    ("authorization-mode", "authorization.mode", Text),
    ("authorization-webhook-cache-authorized-ttl", "authorization.webhook.cacheAuthorizedTTL", Text),
    ("authorization-webhook-cache-unauthorized-ttl", "authorization.webhook.cacheUnauthorizedTTL", Text),
    ("cgroup-driver", "cgroupDriver", Text),
    ("cgroup-root", "cgroupRoot", Text),
    ("cgroups-per-qos", "cgroupsPerQOS", Switch),
    ("client-ca-file", "authentication.x509.clientCAFile", Text),
    ("cluster-dns", "clusterDNS", List),
    ("cluster-domain", "clusterDomain", Text),
    ("container-log-max-files", "containerLogMaxFiles", Number),
    ("container-log-max-size", "containerLogMaxSize", Text),
    ("container-runtime-endpoint", "containerRuntimeEndpoint", Text),
    ("cpu-cfs-quota", "cpuCFSQuota", Switch),
    ("cpu-manager-policy", "cpuManagerPolicy", Text),
    ("enable-debugging-handlers", "enableDebuggingHandlers", Switch),
    ("enforce-node-allocatable", "enforceNodeAllocatable", List),
    ("event-qps", "eventRecordQPS", Number),
    ("eviction-hard", "evictionHard", Pairs('<')),
    ("eviction-max-pod-grace-period", "evictionMaxPodGracePeriod", Number),
    ("eviction-minimum-reclaim", "evictionMinimumReclaim", Pairs('=')),
    ("eviction-pressure-transition-period", "evictionPressureTransitionPeriod", Text),
    ("eviction-soft", "evictionSoft", Pairs('<')),
    ("eviction-soft-grace-period", "evictionSoftGracePeriod", Pairs('=')),
    ("fail-cgroupv1", "failCgroupV1", Switch),
    ("fail-swap-on", "failSwapOn", Switch),
    ("feature-gates", "featureGates", Pairs('=')),
    ("hairpin-mode", "hairpinMode", Text),
    ("healthz-bind-address", "healthzBindAddress", Text),
    ("healthz-port", "healthzPort", Number),
    ("image-gc-high-threshold", "imageGCHighThresholdPercent", Number),
    ("image-gc-low-threshold", "imageGCLowThresholdPercent", Number),
    ("kube-api-burst", "kubeAPIBurst", Number),
    ("kube-api-qps", "kubeAPIQPS", Number),
    ("kube-reserved", "kubeReserved", Pairs('=')),
    ("kubelet-cgroups", "kubeletCgroups", Text),
    ("make-iptables-util-chains", "makeIPTablesUtilChains", Switch),
    ("max-pods", "maxPods", Number),
    ("node-status-max-images", "nodeStatusMaxImages", Number),
    ("node-status-update-frequency", "nodeStatusUpdateFrequency", Text),
    ("oom-score-adj", "oomScoreAdj", Number),
    ("pod-infra-container-image", "podInfraContainerImage", Text),
    ("pod-manifest-path", "staticPodPath", Text),
    ("pod-max-pids", "podPidsLimit", Number),
    ("pods-per-core", "podsPerCore", Number),
    ("port", "port", Number),
    ("protect-kernel-defaults", "protectKernelDefaults", Switch),
    ("provider-id", "providerID", Text),
    ("read-only-port", "readOnlyPort", Number),
    ("register-node", "registerNode", Switch),
    ("reserved-cpus", "reservedSystemCPUs", Text),
    ("resolv-conf", "resolvConf", Text),
    ("rotate-certificates", "rotateCertificates", Switch),
    ("rotate-server-certificates", "serverTLSBootstrap", Switch),
    ("runtime-cgroups", "runtimeCgroups", Text),
    ("runtime-request-timeout", "runtimeRequestTimeout", Text),
    ("seccomp-default", "seccompDefault", Switch),
    ("serialize-image-pulls", "serializeImagePulls", Switch),
    ("streaming-connection-idle-timeout", "streamingConnectionIdleTimeout", Text),
    ("system-reserved", "systemReserved", Pairs('=')),
    ("tls-cert-file", "tlsCertFile", Text),
    ("tls-cipher-suites", "tlsCipherSuites", List),
    ("tls-min-version", "tlsMinVersion", Text),
    ("tls-private-key-file", "tlsPrivateKeyFile", Text),
    ("volume-plugin-dir", "volumePluginDir", Text),
];

/// Relative to the file that names them.
const PATHS: [&str; 6] = [
    "/staticPodPath",
    "/podLogsDir",
    "/resolvConf",
    "/tlsCertFile",
    "/tlsPrivateKeyFile",
    "/authentication/x509/clientCAFile",
];

/// Those of [`FLAGS`] that were given.
#[derive(Debug)]
pub struct Overrides(ArgMatches);

impl clap::FromArgMatches for Overrides {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

impl clap::Args for Overrides {
    fn augment_args(command: Command) -> Command {
        command.args(FLAGS.iter().map(|(flag, field, shape)| {
            let arg = Arg::new(flag).long(flag).value_name("VALUE").help(field).help_heading("In the place of a field");
            match shape {
                Switch => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
                List | Pairs(_) => arg.action(ArgAction::Append).value_delimiter(','),
                Text | Number => arg.allow_negative_numbers(true),
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl Shape {
    fn value(self, given: Vec<&str>) -> anyhow::Result<Value> {
        let items = given.iter().map(|item| item.trim()).filter(|item| !item.is_empty());
        match self {
            Text => Ok(given.concat().into()),
            Number => Ok(given.concat().parse::<i64>()?.into()),
            Switch => Ok(given.concat().parse::<bool>()?.into()),
            List => Ok(items.collect()),
            Pairs(sign) => items
                .map(|item| item.split_once(sign).with_context(|| format!("{item:?} is not key{sign}value")))
                .collect(),
        }
    }
}

#[derive(Default)]
struct Layers {
    fields: Map<String, Value>,
    idle: Vec<String>,
}

/// With the fields that were given and change nothing.
pub fn read(flags: &Flags) -> anyhow::Result<(KubeletConfiguration, Vec<String>)> {
    let mut all = Layers::default();
    let drop_ins = flags.config_dir.as_deref().map(drop_ins).transpose().context("--config-dir")?.unwrap_or_default();
    flags.config.iter().chain(&drop_ins).try_for_each(|path| all.add_file(path))?;
    for (flag, path, shape) in FLAGS {
        let Some(given) = flags.fields.0.get_many::<String>(flag) else { continue };
        let mut names = path.split('.');
        let field = names.next().unwrap_or(path);
        all.fields.remove(*path);
        let value = shape
            .value(given.map(String::as_str).collect())
            .map(|value| names.rfold(value, |inner, name| json!({name: inner})));
        value.and_then(|value| all.add(field, value)).with_context(|| format!("--{flag}"))?;
    }
    Ok((serde_json::from_value(all.fields.into())?, all.idle))
}

/// In the order of their paths, from directories below as well.
fn drop_ins(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        match entry? {
            entry if entry.file_type()?.is_dir() => all.extend(drop_ins(&entry.path())?),
            entry => all.extend(Some(entry.path()).filter(|path| path.extension().is_some_and(|end| end == "conf"))),
        }
    }
    all.sort();
    Ok(all)
}

impl Layers {
    fn add_file(&mut self, path: &Path) -> anyhow::Result<()> {
        let (mut file, text): (Value, _) =
            (daemon::config::load(path, API_VERSION, KIND)?, std::fs::read_to_string(path)?);
        for pointer in PATHS {
            if let Some(Value::String(named)) = file.pointer_mut(pointer).filter(|named| *named != "") {
                *named = std::path::absolute(path)?.with_file_name(&*named).display().to_string();
            }
        }
        for (field, value) in file.as_object().into_iter().flatten() {
            let names_it = |line: &str| line.split(':').next().is_some_and(|key| key.trim().trim_matches('"') == field);
            let place = || format!("{}:{}: {field}", path.display(), text.lines().position(names_it).unwrap_or(0) + 1);
            self.add(field, value.clone()).with_context(place)?;
        }
        Ok(())
    }

    fn add(&mut self, field: &str, mut value: Value) -> anyhow::Result<()> {
        match foreign::judge(field, &value)? {
            Field::Met => {}
            Field::Idle => self.idle.push(field.to_owned()),
            Field::Ours => {
                quote_amounts(field, &mut value);
                merge(&mut self.fields, field, value);
                if let Err(error) = serde_json::from_value::<KubeletConfiguration>(self.fields.clone().into()) {
                    // The list of all fields helps nobody.
                    bail!("{}", error.to_string().split(", expected one of").next().unwrap_or_default());
                }
            }
        }
        Ok(())
    }
}

/// `cpu: 1` is a number to YAML.
fn quote_amounts(field: &str, value: &mut Value) {
    let is_text = field.ends_with("Reserved")
        || matches!(
            field,
            "evictionHard" | "evictionSoft" | "evictionMinimumReclaim" | "reservedSystemCPUs" | "containerLogMaxSize"
        );
    match value {
        Value::Number(number) if is_text => *value = number.to_string().into(),
        Value::Object(amounts) => amounts.values_mut().for_each(|amount| quote_amounts(field, amount)),
        _ => {}
    }
}

/// As a merge patch. Go writes what is not set as an empty text or a duration of zero, and reads that as the default.
fn merge(fields: &mut Map<String, Value>, field: &str, value: Value) {
    let may_be_nothing = field == "resolvConf" || field.contains('.');
    match value {
        Value::Object(members) => {
            if let Value::Object(within) = fields.entry(field).or_insert_with(|| json!({})) {
                members.into_iter().for_each(|(name, member)| merge(within, &name, member));
            }
        }
        _ if value.is_null() || ((value == "" || value == "0s") && !may_be_nothing) => drop(fields.remove(field)),
        _ => drop(fields.insert(field.to_owned(), value)),
    }
}
