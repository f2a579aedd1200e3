//! Runs exec credential plugins. Errors never quote a plugin's arguments, environment or output.

use std::io::{ErrorKind, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use super::file::{Cluster, Exec, Text};
use super::sources::parse_client_cert;
use crate::outbound::{Credential, CredentialSource};

const VERSIONS: [&str; 2] = ["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"];
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// Long enough to sign in with a browser.
const TIMEOUT: Duration = Duration::from_secs(300);

pub struct Plugin {
    config: Exec,
    program: PathBuf,
    cluster: Option<Value>,
}

impl Plugin {
    /// Validates the configuration without running the plugin. `cluster` comes from [`cluster_info`].
    pub fn new(config: Exec, base: &Path, cluster: Option<Value>) -> anyhow::Result<Self> {
        let (version, mode) = (config.api_version.as_str(), config.interactive_mode.as_str());
        ensure!(VERSIONS.contains(&version), "invalid apiVersion {version:?}: use {}", VERSIONS.join(" or "));
        ensure!(matches!(mode, "" | "Never" | "IfAvailable" | "Always"), "invalid interactiveMode {mode:?}");
        ensure!(config.env.iter().flatten().all(|var| var.name.get().is_some()), "env variable name must be specified");
        let command = config.command.get().context("command must be specified")?;
        let program = if command.contains('/') { base.join(command) } else { command.into() };
        Ok(Self { program, cluster: cluster.filter(|_| config.provide_cluster_info == Some(true)), config })
    }

    async fn run(&self) -> anyhow::Result<Credential> {
        let (version, mode) = (self.config.api_version.as_str(), self.config.interactive_mode.as_str());
        let interactive = mode != "Never" && std::io::stdin().is_terminal();
        ensure!(interactive || mode != "Always", "interactiveMode is Always, but standard input is not a terminal");
        let mut info = json!({"apiVersion": version, "kind": "ExecCredential", "spec": {"interactive": interactive}});
        if let Some(cluster) = &self.cluster {
            info["spec"]["cluster"] = cluster.clone();
        }
        let mut child = tokio::process::Command::new(&self.program)
            .args(self.config.args.iter().flatten())
            .env_remove("NOTIFY_SOCKET")
            .envs(self.config.env.iter().flatten().map(|var| (var.name.as_str(), var.value.as_str())))
            .env("KUBERNETES_EXEC_INFO", info.to_string())
            .stdin(if interactive { Stdio::inherit() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| match (error.kind(), self.config.install_hint.get()) {
                (ErrorKind::NotFound, Some(hint)) => {
                    anyhow!("executable not found: {}", hint.replace(char::is_control, " "))
                }
                (ErrorKind::NotFound, None) => anyhow!("executable not found"),
                _ => error.into(),
            })?;
        let mut stdout = child.stdout.take().context("no standard output")?.take(MAX_OUTPUT_BYTES);
        let mut output = Vec::new();
        stdout.read_to_end(&mut output).await?;
        ensure!(stdout.limit() > 0, "its output exceeds {MAX_OUTPUT_BYTES} bytes");
        let status = child.wait().await?;
        ensure!(status.success(), "failed with {status}");
        parse(&output, version)
    }
}

impl CredentialSource for Plugin {
    fn fetch(&mut self) -> BoxFuture<'_, anyhow::Result<Credential>> {
        Box::pin(async move {
            let result = tokio::time::timeout(TIMEOUT, self.run()).await;
            let result = result.unwrap_or_else(|_| Err(anyhow!("did not exit within {TIMEOUT:?}")));
            result.with_context(|| format!("exec credential plugin {}", self.program.display()))
        })
    }
}

/// Returns `spec.cluster` of an ExecCredential.
pub fn cluster_info(cluster: &Cluster, ca: Option<&[u8]>) -> Value {
    let fields = [
        ("server", json!(cluster.server.get())),
        ("tls-server-name", json!(cluster.tls_server_name.get())),
        ("insecure-skip-tls-verify", json!(cluster.insecure_skip_tls_verify)),
        ("certificate-authority-data", json!(ca.map(|pem| base64::prelude::BASE64_STANDARD.encode(pem)))),
        ("proxy-url", json!(cluster.proxy_url.get())),
        ("disable-compression", json!(cluster.disable_compression)),
        ("config", json!(cluster.extension("client.authentication.k8s.io/exec"))),
    ];
    fields.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Output {
    api_version: Text,
    status: Option<Status>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    token: Text,
    client_certificate_data: Text,
    client_key_data: Text,
    expiration_timestamp: Text,
}

fn parse(output: &[u8], version: &str) -> anyhow::Result<Credential> {
    let output = serde_json::from_slice(output).or_else(|_| daemon::config::yaml(&String::from_utf8_lossy(output)));
    let output: Output = output.ok().context("did not print a valid ExecCredential")?;
    let returned = output.api_version.get().unwrap_or(version);
    ensure!(returned == version, "is configured to use API version {version}, but returned {returned:?}");
    let status = output.status.context("did not return a status field")?;
    let identity = match (status.client_certificate_data.get(), status.client_key_data.get()) {
        (Some(cert), Some(key)) => Some(parse_client_cert(cert.as_bytes(), key.as_bytes())?),
        (None, None) if status.token.get().is_some() => None,
        (None, None) => bail!("did not return a token or a certificate and key"),
        _ => bail!("returned only a certificate or a key, not both"),
    };
    let expires = status.expiration_timestamp.get().map(str::parse::<jiff::Timestamp>).transpose();
    // Go's zero time means that there is no expiry.
    let expires = expires.context("invalid expirationTimestamp")?.filter(|at| at.as_second() >= 0);
    Ok(Credential { expires, ..Credential::new(identity, status.token.get())? })
}
