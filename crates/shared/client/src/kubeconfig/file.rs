//! The kubeconfig file format. As in Go, a null or empty value is the same as an absent one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

/// A kubeconfig that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read kubeconfig {}", .0.display())]
    Read(PathBuf, #[source] std::io::Error),
    #[error("{} is not a valid kubeconfig: {}", .0.display(), .1)]
    Parse(PathBuf, String),
    #[error("{}: {}", .0.display(), .1)]
    Invalid(PathBuf, String),
}

/// An optional string.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(transparent)]
pub struct Text(Option<String>);

impl Text {
    pub fn get(&self) -> Option<&str> {
        self.0.as_deref().filter(|text| !text.is_empty())
    }

    pub fn as_str(&self) -> &str {
        self.get().unwrap_or_default()
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct File {
    pub current_context: Text,
    pub contexts: Option<Vec<NamedContext>>,
    pub clusters: Option<Vec<NamedCluster>>,
    pub users: Option<Vec<NamedUser>>,
}

impl File {
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = daemon::text::read(path).map_err(|e| Error::Read(path.to_owned(), e))?;
        // The message omits the lines around the error, which may contain a token.
        daemon::config::yaml(&text).map_err(|e| Error::Parse(path.to_owned(), daemon::config::yaml_error_message(&e)))
    }

    pub fn context(&self, name: &str) -> Option<Context> {
        let entry = self.contexts.iter().flatten().find(|entry| entry.name.as_str() == name)?;
        Some(entry.context.clone().unwrap_or_default())
    }

    pub fn cluster(&self, name: &str) -> Option<Cluster> {
        let entry = self.clusters.iter().flatten().find(|entry| entry.name.as_str() == name)?;
        Some(entry.cluster.clone().unwrap_or_default())
    }

    pub fn user(&self, name: &str) -> Option<AuthInfo> {
        let entry = self.users.iter().flatten().find(|entry| entry.name.as_str() == name)?;
        Some(entry.user.clone().unwrap_or_default())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct NamedContext {
    pub name: Text,
    pub context: Option<Context>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct NamedCluster {
    pub name: Text,
    pub cluster: Option<Cluster>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NamedUser {
    pub name: Text,
    pub user: Option<AuthInfo>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Context {
    pub cluster: Text,
    pub user: Text,
    pub namespace: Text,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Cluster {
    pub server: Text,
    pub tls_server_name: Text,
    pub insecure_skip_tls_verify: Option<bool>,
    pub certificate_authority: Text,
    pub certificate_authority_data: Text,
    pub proxy_url: Text,
    pub disable_compression: Option<bool>,
    extensions: Option<Vec<Extension>>,
}

impl Cluster {
    pub fn extension(&self, name: &str) -> Option<&Value> {
        self.extensions.iter().flatten().find(|entry| entry.name == name).map(|entry| &entry.extension)
    }
}

#[derive(Clone, PartialEq, Deserialize)]
struct Extension {
    name: String,
    #[serde(default)]
    extension: Value,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct AuthInfo {
    pub client_certificate: Text,
    pub client_certificate_data: Text,
    pub client_key: Text,
    pub client_key_data: Text,
    pub token: Text,
    #[serde(rename = "tokenFile")]
    pub token_file: Text,
    pub username: Text,
    pub password: Text,
    #[serde(rename = "as")]
    pub as_user: Text,
    pub as_uid: Text,
    pub as_groups: Option<Vec<String>>,
    pub as_user_extra: Option<BTreeMap<String, Vec<String>>>,
    pub auth_provider: Option<AuthProvider>,
    pub exec: Option<Exec>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct AuthProvider {
    pub name: Text,
    pub config: Option<OidcConfig>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct OidcConfig {
    pub idp_issuer_url: Text,
    pub idp_certificate_authority: Text,
    pub idp_certificate_authority_data: Text,
    pub client_id: Text,
    pub client_secret: Text,
    pub id_token: Text,
    pub refresh_token: Text,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Exec {
    pub api_version: Text,
    pub command: Text,
    pub args: Option<Vec<String>>,
    pub env: Option<Vec<EnvVar>>,
    pub install_hint: Text,
    pub provide_cluster_info: Option<bool>,
    pub interactive_mode: Text,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct EnvVar {
    pub name: Text,
    pub value: Text,
}
