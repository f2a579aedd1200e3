//! Reads a configuration file, in Coxswain's format or in kind's.

use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use features::Version;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{BuiltIn, Config, NodeSettings, kind};
use crate::switches::RequestedSwitches;

const API_VERSION: &str = "coxswain.io/v1alpha1";
const KIND: &str = "Cluster";

/// Everything that a configuration file asks for.
#[derive(Debug, Default)]
pub struct File {
    pub config: Config,
    pub switches: RequestedSwitches,
    pub nodes: NodeSettings,
    pub name: Option<String>,
    /// The oldest supported version among a kind config's node images. It applies only to a new cluster.
    pub image_version: Option<Version>,
    /// The settings that cannot be honored, each as `PATH: REASON`.
    pub ignored: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TypeMeta {
    api_version: Option<String>,
}

impl File {
    /// Reads a file, or standard input for `-`, and warns about each setting that cannot be honored. Relative paths
    /// in it start at its directory, except in a kind config.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = super::read_text(if path == "-" && !path.exists() { "/dev/stdin".as_ref() } else { path })?;
        let file = Self::parse(&text, &std::path::absolute(path)?)
            .with_context(|| format!("invalid configuration file {}", path.display()))?;
        for setting in &file.ignored {
            eprintln!("warning: cannot honor {}", inspect::escape(setting));
        }
        Ok(file)
    }

    pub(super) fn parse(text: &str, path: &Path) -> anyhow::Result<Self> {
        let version = parse_single_document::<TypeMeta>(text)?.and_then(|header| header.api_version);
        let file = if version.is_some_and(|version| version.starts_with("kind.")) {
            kind::translate(parse_single_document(text)?.unwrap_or_default(), &std::env::current_dir()?, check_flag)?
        } else {
            parse_single_document::<Config>(text)?.unwrap_or_default().into_file(path)?
        };
        file.config.validate()?;
        Ok(file)
    }
}

impl Config {
    /// Resolves paths relative to `file`, and takes out the settings that `cluster.json` does not record.
    fn into_file(mut self, file: &Path) -> anyhow::Result<File> {
        let is_known = self.api_version.take().is_none_or(|given| given == API_VERSION);
        ensure!(is_known, "apiVersion must be {API_VERSION} or {}", kind::API_VERSION);
        ensure!(self.kind.take().is_none_or(|given| given == KIND), "kind must be {KIND}");
        let sources = self.mounts.iter_mut().map(|mount| &mut mount.source);
        for path in sources.chain(self.registries.values_mut().filter_map(|registry| registry.ca_file.as_mut())) {
            *path = std::path::absolute(file.with_file_name(&*path))?;
        }
        let no_proxy = Some(self.disable.remove(&BuiltIn::Proxy));
        let image = self.ingress_image.take().as_deref().map(host_setup::ingress::parse_image).transpose();
        let ingress_image = image.map_err(|rule| anyhow!("ingressImage {rule}"))?;
        let version = self.kubernetes_version.take().map(|version| version.parse::<Version>()).transpose();
        let switches = RequestedSwitches {
            no_proxy,
            dns_pods: None,
            ingress: Some(self.ingress.take() == Some(true)),
            ingress_image,
            kubeadm_security: self.kubeadm_security.take(),
            kubernetes_version: version.map_err(|error| anyhow!("kubernetesVersion: {error}"))?,
        };
        Ok(File { config: self, switches, ..File::default() })
    }
}

/// Parses the only YAML document that is not empty, if there is one.
fn parse_single_document<T: DeserializeOwned>(text: &str) -> anyhow::Result<Option<T>> {
    let mut documents = Vec::new();
    for document in host_setup::yaml::documents(text) {
        // The parser's snippet is left out, because it could show a password.
        let parsed = daemon::config::yaml::<Option<T>>(&document);
        let pasted = document.lines().position(|line| line.contains(":\u{a0}") || line.contains("-\u{a0}"));
        let hint = pasted.map(|at| format!("; line {} has a non-breaking space (U+00A0), use an ordinary one", at + 1));
        documents.extend(parsed.map_err(|error| anyhow!("{}{}", error.without_snippet(), hint.unwrap_or_default()))?);
    }
    ensure!(documents.len() <= 1, "it has {} YAML documents; describe one cluster per file", documents.len());
    Ok(documents.pop())
}

/// Runs a daemon to parse one flag, without starting it. Preflight reports a daemon that is missing.
fn check_flag(program: &str, flag: &str) -> Result<(), String> {
    let run =
        |dir: std::path::PathBuf| std::process::Command::new(dir.join(program)).args([flag, "--version"]).output();
    match crate::host::bin_dir().map(run) {
        Ok(Ok(output)) if !output.status.success() => {
            let error = String::from_utf8_lossy(&output.stderr);
            Err(format!("{program}: {}", error.lines().next().unwrap_or_default().trim_start_matches("error: ")))
        }
        _ => Ok(()),
    }
}
