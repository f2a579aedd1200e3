//! Merges the configuration layers: `--config`, then the files in `--config-dir`, then the flags that override fields.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use serde_json::{Map, Value, json};

use crate::feature_gates;
use crate::fields::{API_VERSION, KIND, KubeletConfiguration};
use crate::flags::Flags;
use crate::overrides::{FLAGS, ValueSyntax};
use crate::unsupported::{self, FieldSupport};

/// The fields whose paths are relative to the file that contains them.
const RELATIVE_PATH_FIELDS: [&str; 6] = [
    "/staticPodPath",
    "/podLogsDir",
    "/resolvConf",
    "/tlsCertFile",
    "/tlsPrivateKeyFile",
    "/authentication/x509/clientCAFile",
];

/// Numeric fields for which 0 in a configuration file selects a non-zero default.
const ZERO_MEANS_DEFAULT: [&str; 3] = ["maxPods", "nodeLeaseDurationSeconds", "port"];

#[derive(Default)]
struct Layers {
    fields: Map<String, Value>,
    ignored: Vec<String>,
    /// Unsupported values in files, by field. A later layer can still override them.
    refused: BTreeMap<String, anyhow::Error>,
}

pub struct MergedConfig {
    pub config: KubeletConfiguration,
    /// The fields that were given but are ignored.
    pub ignored: Vec<String>,
}

/// Reads and merges all layers.
pub fn read(flags: &Flags) -> anyhow::Result<MergedConfig> {
    let mut all = Layers::default();
    let drop_ins = flags.config_dir.as_deref().map(drop_ins).transpose().context("--config-dir")?.unwrap_or_default();
    flags.config.iter().chain(&drop_ins).try_for_each(|path| all.add_file(path))?;
    apply_flags(all, flags)
}

/// Like [`read`], with `document` in the place of `--config`. `--config-dir` may be missing on this host.
pub fn read_document(document: &Value, flags: &Flags) -> anyhow::Result<MergedConfig> {
    anyhow::ensure!(document["apiVersion"] == API_VERSION, "apiVersion must be {API_VERSION}");
    let mut all = Layers::default();
    all.add_document(document, &str::to_owned)?;
    let drop_ins = flags.config_dir.as_deref().and_then(|dir| drop_ins(dir).ok()).unwrap_or_default();
    drop_ins.iter().try_for_each(|path| all.add_file(path))?;
    apply_flags(all, flags)
}

fn apply_flags(mut all: Layers, flags: &Flags) -> anyhow::Result<MergedConfig> {
    for (flag, path, syntax, _) in FLAGS {
        let Some(given) = flags.fields.0.get_many::<String>(flag) else { continue };
        let mut names = path.split('.');
        let field = names.next().unwrap_or(path);
        if !matches!(syntax, ValueSyntax::Switches) {
            all.fields.remove(*path);
        }
        let value = syntax
            .parse_value(given.map(String::as_str).collect())
            .map(|value| names.rfold(value, |inner, name| json!({name: inner})));
        value.and_then(|value| all.add(field, value)).with_context(|| format!("--{flag}"))?;
    }
    if let Some((_, error)) = all.refused.pop_first() {
        return Err(error);
    }
    let mut config: KubeletConfiguration = serde_json::from_value(all.fields.into())?;
    feature_gates::remove_unsupported(&mut config, &mut all.ignored)?;
    if config.node_status_update_frequency.is_zero() {
        config.node_status_update_frequency = KubeletConfiguration::default().node_status_update_frequency;
        all.ignored.push("nodeStatusUpdateFrequency (must be positive)".to_owned());
    }
    Ok(MergedConfig { config, ignored: all.ignored })
}

/// Lists the `*.conf` files in `dir` and its subdirectories, sorted by path.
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
        let (mut file, text): (Value, _) = (daemon::config::load(path, API_VERSION, KIND)?, daemon::text::read(path)?);
        for pointer in RELATIVE_PATH_FIELDS {
            if let Some(Value::String(named)) = file.pointer_mut(pointer).filter(|named| *named != "") {
                *named = std::path::absolute(path)?.with_file_name(&*named).display().to_string();
            }
        }
        self.add_document(&file, &|field| {
            let has_field =
                |line: &str| line.split(':').next().is_some_and(|key| key.trim().trim_matches('"') == field);
            format!("{}:{}: {field}", path.display(), daemon::config::lines(&text).position(has_field).unwrap_or(0) + 1)
        })
    }

    /// Adds the fields of a document. `locate` describes a field for error messages.
    fn add_document(&mut self, document: &Value, locate: &dyn Fn(&str) -> String) -> anyhow::Result<()> {
        for (field, value) in document.as_object().into_iter().flatten() {
            let place = || locate(field);
            match unsupported::classify(field, value) {
                Ok(_) => self.add(field, unset_zeros(field, value)).with_context(place)?,
                Err(error) => drop(self.refused.insert(field.clone(), error.context(place()))),
            }
        }
        Ok(())
    }

    fn add(&mut self, field: &str, mut value: Value) -> anyhow::Result<()> {
        self.refused.remove(field);
        match unsupported::classify(field, &value)? {
            FieldSupport::NoOp => {}
            FieldSupport::Ignored if self.ignored.iter().any(|known| known == field) => {}
            FieldSupport::Ignored => self.ignored.push(field.to_owned()),
            FieldSupport::Supported => {
                stringify_quantities(field, &mut value);
                merge(&mut self.fields, field, value);
                if let Err(error) = serde_json::from_value::<KubeletConfiguration>(self.fields.clone().into()) {
                    // Drops serde's list of all known fields, which is too long to be useful.
                    bail!("{}", error.to_string().split(", expected one of").next().unwrap_or_default());
                }
            }
        }
        Ok(())
    }
}

/// Go writes unset fields as zero, so in a file zero selects the default. In a flag it means zero.
fn unset_zeros(field: &str, value: &Value) -> Value {
    let is_eviction_signal = field.contains('.');
    match value {
        Value::Object(members) => members.iter().map(|(name, member)| (name, unset_zeros(name, member))).collect(),
        _ if value == "0s" && !is_eviction_signal => Value::Null,
        _ if value == 0 && ZERO_MEANS_DEFAULT.contains(&field) => Value::Null,
        _ => value.clone(),
    }
}

/// Converts quantities and options to strings, because YAML parses `cpu: 1` as a number.
fn stringify_quantities(field: &str, value: &mut Value) {
    let is_text = field.ends_with("Reserved")
        || field.ends_with("PolicyOptions")
        || field == "limits"
        || matches!(
            field,
            "evictionHard" | "evictionSoft" | "evictionMinimumReclaim" | "reservedSystemCPUs" | "containerLogMaxSize"
        );
    match value {
        Value::Number(number) if is_text => *value = number.to_string().into(),
        Value::Bool(option) if is_text => *value = option.to_string().into(),
        Value::Array(entries) if field == "reservedMemory" => {
            for limits in entries.iter_mut().filter_map(|entry| entry.get_mut("limits")) {
                stringify_quantities("limits", limits);
            }
        }
        Value::Object(amounts) => amounts.values_mut().for_each(|amount| stringify_quantities(field, amount)),
        _ => {}
    }
}

/// Applies a merge patch. An empty string also selects the default.
fn merge(fields: &mut Map<String, Value>, field: &str, value: Value) {
    let keeps_empty_string = field == "resolvConf" || field.contains('.');
    match value {
        Value::Object(members) => {
            if let Value::Object(within) = fields.entry(field).or_insert_with(|| json!({})) {
                members.into_iter().for_each(|(name, member)| merge(within, &name, member));
            }
        }
        _ if value.is_null() || (value == "" && !keeps_empty_string) => drop(fields.remove(field)),
        _ => drop(fields.insert(field.to_owned(), value)),
    }
}
