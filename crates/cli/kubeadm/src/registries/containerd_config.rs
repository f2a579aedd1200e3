//! Adds `config_path` and credentials to containerd's `config.toml`, in marked blocks that can be removed again.
//!
//! A file in `imports` cannot hold them: in containerd 1.x it would replace all other settings of the CRI plugin.

use anyhow::{Context as _, anyhow};
use host_setup::registry_syntax::{self as syntax, CRI_PLUGIN, quote};
use serde_json::{Value, json};

const BEGIN_MARKER: &str = "# Begin of kubeadm's registry settings. Change them with `kubeadm registries apply`.";
const END_MARKER: &str = "# End of kubeadm's registry settings.";
/// Starts a comment in a block that keeps the line that the block replaced.
const REPLACED_LINE_PREFIX: &str = "# Replaced: ";
/// The text that a missing file is created with.
pub const NEW_FILE_TEXT: &str = "version = 2 # kubeadm created this file.\n";
const VERSION_LINE: &str = "version = 2 # kubeadm added this line.\n";

/// Parses a configuration. The error has only a line number, because the line may hold a password.
pub fn parse(text: &str) -> anyhow::Result<Value> {
    toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        anyhow!("invalid TOML in line {}", before.split('\n').count())
    })
}

/// The plugin that has the registry settings in the configuration's version.
fn registry_plugin(config: &Value) -> &'static str {
    match config["version"].as_u64() {
        None | Some(..=1) => "cri",
        Some(2) => CRI_PLUGIN,
        Some(_) => "io.containerd.cri.v1.images",
    }
}

/// Whether a file has no version and means the same in version 2, like that of Docker's package once CRI is enabled.
fn is_version_neutral(text: &str) -> bool {
    let is_unset = |value: &Value| value.is_null() || *value == json!([]);
    let keys = ["version", "plugins", "disabled_plugins", "required_plugins", "imports"];
    parse(text).is_ok_and(|config| keys.iter().all(|key| is_unset(&config[key])))
}

/// Adds a version where that changes nothing else. `containerd config dump` of 2.x omits version 1 registry settings.
pub fn with_version(text: String) -> String {
    if is_version_neutral(&text) { format!("{VERSION_LINE}{text}") } else { text }
}

/// Undoes [`with_version`], unless the administrator has since added settings that depend on the version.
pub fn without_version(text: &str) -> &str {
    text.strip_prefix(VERSION_LINE).filter(|rest| is_version_neutral(rest)).unwrap_or(text)
}

/// The registry settings in the output of `containerd config dump`.
pub fn registry(dump: &Value) -> &Value {
    let of = |plugin: &str| Some(&dump["plugins"][plugin]["registry"]).filter(|table| table.is_object());
    of("io.containerd.cri.v1.images").or_else(|| of(CRI_PLUGIN)).unwrap_or(&Value::Null)
}

/// Whether the settings have one that keeps the CRI plugin from starting if `config_path` is set.
pub fn conflicts_with_config_path(registry: &Value) -> bool {
    let tables = |key: &str| registry[key].as_object().into_iter().flat_map(|all| all.values());
    tables("mirrors").next().is_some() || tables("configs").any(|host| host["tls"].is_object())
}

/// Returns the text without kubeadm's blocks. A block whose end marker was deleted stays.
pub fn remove_managed_blocks(text: &str) -> String {
    let (mut kept, mut block) = (String::new(), Vec::new());
    for line in text.split_inclusive('\n') {
        if line.trim() == BEGIN_MARKER {
            kept.extend(block.drain(..));
            block.push(line);
        } else if block.is_empty() {
            kept += line;
        } else if line.trim() == END_MARKER {
            kept.extend(block.drain(..).filter_map(|line| line.strip_prefix(REPLACED_LINE_PREFIX)));
        } else {
            block.push(line);
        }
    }
    kept.extend(block);
    kept
}

fn managed_block(body: &str) -> String {
    if body.is_empty() { String::new() } else { format!("{BEGIN_MARKER}\n{body}{END_MARKER}\n") }
}

/// Returns `base` with the directory as `config_path`, and with the credentials of these hosts.
///
/// The result is parsed and compared with `base`, so that no other setting can change.
pub fn edit(base: &str, config_path: Option<&str>, logins: &[(&str, &str, &str)]) -> anyhow::Result<String> {
    let base = if base.ends_with('\n') { base.to_owned() } else { format!("{base}\n") };
    let mut expected = parse(&base)?;
    let plugin = registry_plugin(&expected);
    let table = format!("[plugins.{}.registry]", quote(plugin));
    let mut candidates = vec![base.clone()];
    if let Some(dir) = config_path {
        set_at_path(&mut expected, &["plugins", plugin, "registry", "config_path"], dir.into())?;
        candidates = config_path_candidates(&base, &table, &format!("  config_path = {}\n", quote(dir)));
    }
    for (host, username, password) in logins {
        let path = ["plugins", plugin, "registry", "configs", syntax::endpoint(host), "auth"];
        set_at_path(&mut expected, &path, json!({"username": username, "password": password}))?;
    }
    let credentials = managed_block(&syntax::auth_toml(plugin, logins.iter().copied()));
    let mut candidates = candidates.into_iter().map(|text| text + &credentials);
    candidates
        .find(|text| parse(text).is_ok_and(|parsed| parsed == expected))
        .with_context(|| format!("write its registry settings under a {table} header, without inline tables"))
}

/// Returns each way to add a `config_path` line: in a new table, in place of another, or below a table's header.
fn config_path_candidates(base: &str, table: &str, setting: &str) -> Vec<String> {
    let lines = Vec::from_iter(base.split_inclusive('\n'));
    let mut all = vec![format!("{base}{}", managed_block(&format!("{table}\n{setting}")))];
    for (at, line) in lines.iter().enumerate() {
        let changed = match line.trim_start() {
            code if code.starts_with("config_path") => managed_block(&format!("{REPLACED_LINE_PREFIX}{line}{setting}")),
            code if code.starts_with('[') && code.contains("registry") => format!("{line}{}", managed_block(setting)),
            _ => continue,
        };
        all.push([lines[..at].concat(), changed, lines[at + 1..].concat()].concat());
    }
    all
}

fn set_at_path(mut config: &mut Value, path: &[&str], value: Value) -> anyhow::Result<()> {
    for key in path {
        let table = config.as_object_mut().with_context(|| format!("the parent of {key} is not a table"))?;
        config = table.entry(*key).or_insert_with(|| json!({}));
    }
    *config = value;
    Ok(())
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;
    use crate::registries::settings::tests::awkward_text;

    const BASES: [(&str, &str); 6] = [
        (NEW_FILE_TEXT, CRI_PLUGIN),
        ("disabled_plugins = []\n", "cri"),
        ("version = 2\n[plugins]\n  [plugins.\"io.containerd.grpc.v1.cri\".cni]\n    bin_dir = \"/a\"\n", CRI_PLUGIN),
        ("version = 2\r\n[plugins.\"io.containerd.grpc.v1.cri\".registry] # mine\r\n[debug]\r\n", CRI_PLUGIN),
        (
            "version = 2\n[plugins.other]\n  config_path = \"\"\n[plugins.\"io.containerd.grpc.v1.cri\".registry]\n  \
             config_path = \"\"\n  [plugins.\"io.containerd.grpc.v1.cri\".registry.configs]\n",
            CRI_PLUGIN,
        ),
        (
            "version = 3\n[plugins.'io.containerd.cri.v1.images'.registry]\n  config_path = ''\n",
            "io.containerd.cri.v1.images",
        ),
    ];

    #[test]
    fn any_password_is_added_to_any_layout_and_removed_without_a_trace() -> anyhow::Result<()> {
        for seed in 0..600 {
            let (base, plugin) = BASES[usize::try_from(seed)? % BASES.len()];
            let text = awkward_text(&mut StdRng::seed_from_u64(seed)).replace('\u{7f}', "");
            let password = format!("{text}\n{END_MARKER}\n{text}");
            let edited = edit(base, Some("/certs"), &[("docker.io", "me", &password)])?;
            let registry = &parse(&edited)?["plugins"][plugin]["registry"];
            assert_eq!(registry["config_path"], "/certs", "seed {seed}");
            assert_eq!(registry["configs"]["registry-1.docker.io"]["auth"]["password"], password, "seed {seed}");
            assert_eq!(remove_managed_blocks(&edited), base, "seed {seed}");
        }
        Ok(())
    }

    #[test]
    fn the_administrators_lines_stay() -> anyhow::Result<()> {
        let (edited, added) = (edit(NEW_FILE_TEXT, Some("/certs"), &[])?, "[debug]\nlevel = 'info'\n");
        assert_eq!(remove_managed_blocks(&format!("{edited}{added}")), format!("{NEW_FILE_TEXT}{added}"));
        let unfinished = format!("{}{added}", edited.replace(END_MARKER, ""));
        assert_eq!(remove_managed_blocks(&format!("{unfinished}{}", managed_block("a = 1\n"))), unfinished);
        Ok(())
    }

    #[test]
    fn a_version_is_added_and_removed_only_if_no_setting_depends_on_it() {
        let neutral = "# Docker's\ndisabled_plugins = []\n";
        let versioned = with_version(neutral.to_owned());
        assert_eq!(parse(&versioned).expect("valid")["version"], 2);
        assert_eq!(without_version(&versioned), neutral);
        let extended = format!("{versioned}[plugins.'a.b']\n");
        assert_eq!(without_version(&extended), extended);
        for text in ["version = 3\n", "[plugins.cri]\n", "disabled_plugins = ['zfs']\n"] {
            assert_eq!(with_version(text.to_owned()), text);
        }
    }

    #[test]
    fn errors_say_what_to_change_and_quote_no_line() {
        for (base, expected) in [
            ("[plugins.cri]\nregistry = { config_path = 'sesame' }", "under a [plugins.\"cri\".registry] header"),
            ("version = 2\npassword = sesame", "invalid TOML in line 2"),
            ("plugins = 'sesame'", "is not a table"),
        ] {
            let error = format!("{:#}", edit(base, None, &[("a.test", "me", "sesame")]).expect_err(base));
            assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
        }
    }

    #[test]
    fn only_legacy_mirrors_and_tls_tables_exclude_config_path() {
        let registries = [
            json!({"mirrors": {"a": {}}}),
            json!({"configs": {"a": {"tls": {}}}}),
            json!({"mirrors": {}, "configs": {"a": {"auth": {}}}}),
        ];
        assert_eq!(registries.map(|registry| conflicts_with_config_path(&registry)), [true, true, false]);
    }
}
