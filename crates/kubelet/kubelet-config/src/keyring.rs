//! Registry credentials in Docker's configuration formats, and the matching of images to them.
//! <https://kubernetes.io/docs/concepts/containers/images/#config-json>

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cri::v1::AuthConfig;
use k8s_openapi::api::core::v1::Secret;
use serde::Deserialize;

/// Credentials by image pattern.
pub(crate) type Keyring = BTreeMap<String, Login>;

type LoginFields = Option<BTreeMap<String, serde_json::Value>>;

#[derive(Clone, Deserialize)]
#[serde(from = "LoginFields")]
pub struct Login {
    username: String,
    password: String,
    auth: String,
    identitytoken: String,
}

/// Decodes as Go does: field names are case-insensitive, and `null` counts as empty.
impl From<LoginFields> for Login {
    fn from(fields: LoginFields) -> Self {
        let text = |name: &str| {
            let mut named = fields.iter().flatten().filter(|(key, _)| key.eq_ignore_ascii_case(name));
            named.find_map(|(_, value)| value.as_str()).unwrap_or_default().to_owned()
        };
        let [username, password, auth, identitytoken] = ["username", "password", "auth", "identitytoken"].map(text);
        Self { username, password, auth, identitytoken }
    }
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Login")
    }
}

fn from_docker_config(json: &[u8]) -> serde_json::Result<Keyring> {
    #[derive(Deserialize)]
    struct File {
        #[serde(alias = "Auths")]
        auths: Option<Keyring>,
    }
    serde_json::from_slice(json).map(|file: File| file.auths.unwrap_or_default())
}

/// Logs where a malformed file is wrong. The decoder's message could quote a password.
fn or_warn(decoded: serde_json::Result<Keyring>, source: &dyn std::fmt::Debug) -> Option<Keyring> {
    let warn = |error: &serde_json::Error| {
        let (line, column) = (error.line(), error.column());
        tracing::warn!(
            ?source,
            line,
            column,
            "ignoring registry credentials that are not a valid Docker configuration"
        );
    };
    decoded.inspect_err(warn).ok()
}

pub fn from_pull_secret(secret: &Secret) -> Keyring {
    let bytes = |key: &str| secret.data.as_ref()?.get(key).map(|bytes| &bytes.0[..]);
    let name = secret.metadata.name.as_deref().unwrap_or_default();
    bytes(".dockerconfigjson")
        .and_then(|json| or_warn(from_docker_config(json), &name))
        .or_else(|| or_warn(serde_json::from_slice(bytes(".dockercfg")?), &name))
        .unwrap_or_default()
}

/// Reads the node's `config.json`, whose credentials apply to all pods.
pub fn read_node_keyring(root_dir: &Path) -> Keyring {
    let home = PathBuf::from(std::env::var_os("HOME").unwrap_or("/".into())).join(".docker");
    [root_dir, &home]
        .iter()
        .map(|dir| dir.join("config.json"))
        .find_map(|file| or_warn(from_docker_config(daemon::text::read(&file).ok()?.as_bytes()), &file))
        .unwrap_or_default()
}

/// Returns the credentials that match an image, most specific pattern first.
pub fn matching_credentials(keyring: &Keyring, image: &str) -> Vec<AuthConfig> {
    let mut found: Vec<_> = keyring.iter().filter(|(pattern, _)| pattern_matches(pattern, image)).collect();
    found.sort_by_key(|(pattern, _)| std::cmp::Reverse(split_host_and_path(pattern)));
    found.into_iter().map(|(_, login)| login.auth_config(image)).collect()
}

impl Login {
    /// Returns `auth` as `USERNAME:PASSWORD`, or nothing if it is not set. Its padding is optional, as upstream.
    fn decode_auth(&self) -> Result<String, &'static str> {
        let text = String::from_iter(self.auth.split_whitespace());
        let padding = "=".repeat(text.len().next_multiple_of(4) - text.len());
        let bytes = gosyntax::base64(&(text + &padding)).map_err(|_| "it is not base64")?;
        let pair = String::from_utf8(bytes).map_err(|_| "it is not UTF-8")?;
        if pair.is_empty() || pair.contains(':') { Ok(pair) } else { Err("it is not USERNAME:PASSWORD") }
    }

    /// Without a server address, containerd would also send the password to the registry's mirrors. It compares the
    /// address literally with the host that it contacts, so that comes from the image and not from the login's pattern.
    fn auth_config(&self, image: &str) -> AuthConfig {
        let host = match registry(image) {
            "docker.io" => "registry-1.docker.io",
            other => other,
        };
        let pair = self.decode_auth().unwrap_or_else(|problem| {
            tracing::warn!(image, "ignoring the auth field of a registry login: {problem}");
            String::new()
        });
        let (username, password) = pair.split_once(':').unwrap_or((&self.username, &self.password));
        AuthConfig {
            username: username.into(),
            password: password.into(),
            identity_token: self.identitytoken.clone(),
            server_address: format!("https://{host}"),
            ..AuthConfig::default()
        }
    }
}

/// Splits a pattern into its host, including the port, and its path.
fn split_host_and_path(pattern: &str) -> (&str, &str) {
    let bare = pattern.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    (canonical_host(host), path.strip_prefix("v1/").or(path.strip_prefix("v2/")).unwrap_or(path))
}

fn canonical_host(host: &str) -> &str {
    if host == "index.docker.io" { "docker.io" } else { host }
}

pub fn registry(image: &str) -> &str {
    canonical_host(podsync::image_name::split_domain(image).0.unwrap_or("docker.io"))
}

/// Returns an image's full repository name, with its registry and without tag or digest.
pub fn repository(image: &str) -> String {
    let path = podsync::image_name::split_domain(image).1.split([':', '@']).next().unwrap_or_default();
    let official = if registry(image) == "docker.io" && !path.contains('/') { "library/" } else { "" };
    format!("{}/{official}{path}", registry(image))
}

/// Matches an image against a pattern. Host labels can contain `*`, the ports must be equal, and the path is a prefix.
pub(crate) fn pattern_matches(pattern: &str, image: &str) -> bool {
    let ((allowed, path_prefix), host) = (split_host_and_path(pattern), registry(image));
    let [(allowed, wanted_port), (name, port)] = [allowed, host].map(|of| of.rsplit_once(':').unwrap_or((of, "")));
    wanted_port == port
        && allowed.split('.').count() == name.split('.').count()
        && allowed.split('.').zip(name.split('.')).all(|(allowed, label)| glob_matches(allowed, label))
        && repository(image)[host.len() + 1..].starts_with(path_prefix)
}

fn glob_matches(glob: &str, text: &str) -> bool {
    let mut pieces = glob.split('*');
    let (Some(first), Some(last)) = (pieces.next(), pieces.next_back()) else { return glob == text };
    let between = text.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    between.and_then(|rest| pieces.try_fold(rest, |rest, piece| Some(rest.split_once(piece)?.1))).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_match_by_host_port_and_path() {
        let config =
            br#"{"auths": {"https://index.docker.io/v1/": {"auth": "dTpw"}, "localhost:5000": {"username": "local"},
        "*.r*g.example": {"username": "any"}, "a.reg.example/team": {"username": "team"}}}"#;
        let keyring = from_docker_config(config).expect("valid");
        let check = |image: &str, expected: &[&str]| {
            assert_eq!(
                Vec::from_iter(matching_credentials(&keyring, image).into_iter().map(|login| login.username)),
                expected,
                "{image}"
            );
        };
        check("nginx", &["u"]);
        check("localhost:5000/app:1", &["local"]);
        check("a.reg.example/team/app", &["team", "any"]);
        check("a.reg.example/other", &["any"]);
        ["localhost/app", "reg.example/app", "a.reg.example.evil/app", "a.reg.example:1/app"]
            .into_iter()
            .for_each(|image| check(image, &[]));
    }

    #[test]
    fn a_login_is_only_for_the_host_of_its_registry() {
        for (pattern, image, host) in [
            ("https://index.docker.io/v1/", "nginx", "registry-1.docker.io"),
            ("docker.io", "index.docker.io/me/app", "registry-1.docker.io"),
            ("index.docker.io", "docker.io/me/app:1", "registry-1.docker.io"),
            ("registry-1.docker.io", "registry-1.docker.io/me/app", "registry-1.docker.io"),
            ("http://localhost:5000/v2/", "localhost:5000/app", "localhost:5000"),
            ("*.example/team", "a.example/team/app", "a.example"),
        ] {
            let keyring = Keyring::from([(pattern.to_owned(), Login::from(None))]);
            assert_eq!(matching_credentials(&keyring, image)[0].server_address, format!("https://{host}"), "{pattern}");
        }
    }

    #[test]
    fn auth_may_be_wrapped_or_unpadded() {
        for auth in ["dTpwdw==", "dTpwdw", "dTpw\\ndw==\\n", "dTpw\\r\\ndx=="] {
            let config = format!(r#"{{"auths": {{"a.example": {{"auth": "{auth}"}}}}}}"#);
            let found = matching_credentials(&from_docker_config(config.as_bytes()).expect("valid"), "a.example/app");
            assert_eq!((found[0].username.as_str(), found[0].password.as_str()), ("u", "pw"), "{auth}");
        }
    }

    #[test]
    fn field_names_are_case_insensitive_and_may_be_null() {
        let config = br#"{"auths": {"a.example": {"Username": "u", "Password": "p", "auth": null}, "b": null}}"#;
        let found = matching_credentials(&from_docker_config(config).expect("valid"), "a.example/app");
        assert_eq!((found[0].username.as_str(), found[0].password.as_str()), ("u", "p"));
    }
}
