//! kubectl's flags that replace parts of the kubeconfig.

use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use kube::client::Body;
use kube::config::{AuthInfo, Cluster, Kubeconfig, NamedAuthInfo, NamedCluster, NamedContext};

use crate::transport::{BoxError, Error, Transport};

// A doc comment would replace the command's help.
#[derive(Clone, Default, clap::Args)]
#[command(next_help_heading = "Connection options")]
pub struct Overrides {
    /// Kubeconfig cluster [default: the cluster of the context]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Kubeconfig user [default: the user of the context]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// URL of the API server. With it, no kubeconfig is needed
    #[arg(short, long, value_name = "URL")]
    server: Option<String>,
    /// Bearer token. Suggested commands leave it out
    #[arg(long)]
    token: Option<String>,
    /// User to impersonate
    #[arg(long = "as", value_name = "USER")]
    as_user: Option<String>,
    /// Group to impersonate; repeatable
    #[arg(long, value_name = "GROUP")]
    as_group: Vec<String>,
    /// UID to impersonate
    #[arg(long, value_name = "UID")]
    as_uid: Option<String>,
    /// CA certificate of the API server
    #[arg(long, value_name = "FILE")]
    certificate_authority: Option<String>,
    /// Client certificate
    #[arg(long, value_name = "FILE")]
    client_certificate: Option<String>,
    /// Key of the client certificate
    #[arg(long, value_name = "FILE")]
    client_key: Option<String>,
    /// Do not verify the API server's certificate
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_skip_tls_verify: Option<bool>,
    /// Name to expect in the API server's certificate
    #[arg(long, value_name = "NAME")]
    tls_server_name: Option<String>,
    /// Time limit of each request, such as 5s. 0 selects the default [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    request_timeout: Option<Duration>,
}

/// Leaves out the token.
impl fmt::Debug for Overrides {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.flags()).finish()
    }
}

/// As in kubectl, a number without a unit is in seconds.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    text.parse()
        .map(Duration::from_secs)
        .or_else(|_| gosyntax::duration::parse(text).map_err(|error| error.to_string()))
}

/// As in kubectl, an empty value is the same as no flag.
fn non_empty(flag: Option<&String>) -> Option<String> {
    flag.filter(|value| !value.is_empty()).cloned()
}

impl Overrides {
    /// The flags with which another command reaches the same cluster as the same user, except the token.
    pub fn flags(&self) -> Vec<String> {
        let insecure = self.insecure_skip_tls_verify.map(|is_insecure| is_insecure.to_string());
        let single = [
            ("cluster", &self.cluster),
            ("user", &self.user),
            ("server", &self.server),
            ("certificate-authority", &self.certificate_authority),
            ("client-certificate", &self.client_certificate),
            ("client-key", &self.client_key),
            ("insecure-skip-tls-verify", &insecure),
            ("tls-server-name", &self.tls_server_name),
            ("as", &self.as_user),
            ("as-uid", &self.as_uid),
        ];
        let single =
            single.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", non_empty(value.as_ref())?)));
        single.chain(self.as_group.iter().map(|group| format!("--as-group={group}"))).collect()
    }

    /// Whether the flags choose the API server, so that no context is needed.
    pub(crate) fn selects_cluster(&self) -> bool {
        non_empty(self.server.as_ref()).or(non_empty(self.cluster.as_ref())).is_some()
    }

    /// Whether the flags replace the credentials of the context.
    pub fn selects_user(&self) -> bool {
        [&self.user, &self.token, &self.client_certificate].iter().any(|flag| non_empty(flag.as_ref()).is_some())
    }

    /// Applies `--request-timeout` to a client.
    pub fn transport(&self, client: kube::Client) -> impl Transport {
        ClientWithTimeout { client, timeout: self.request_timeout.filter(|timeout| !timeout.is_zero()) }
    }

    /// Returns a kubeconfig with only the current context, its cluster and its user, as the flags change them.
    pub(crate) fn apply(&self, config: Kubeconfig) -> Result<Kubeconfig, Error> {
        let name = config.current_context.clone().unwrap_or_default();
        let context = config.contexts.into_iter().find(|it| it.name == name).and_then(|it| it.context);
        let mut context = context.unwrap_or_default();
        context.cluster = non_empty(self.cluster.as_ref()).unwrap_or(context.cluster);
        let user = non_empty(self.user.as_ref()).or(context.user).unwrap_or_default();
        let missing = |what: &str, name: &str| Error::Invalid(format!("the kubeconfig has no {what} {name:?}"));

        let mut cluster = match config.clusters.into_iter().find(|it| it.name == context.cluster) {
            Some(entry) => entry.cluster.unwrap_or_default(),
            None if context.cluster.is_empty() => Cluster::default(),
            None => return Err(missing("cluster", &context.cluster)),
        };
        let mut info = match config.auth_infos.into_iter().find(|it| it.name == user) {
            Some(entry) => entry.auth_info.unwrap_or_default(),
            None if user.is_empty() => AuthInfo::default(),
            None => return Err(missing("user", &user)),
        };
        self.change_cluster(&mut cluster)?;
        self.change_user(&mut info);
        context.user = Some(user.clone());
        Ok(Kubeconfig {
            clusters: vec![NamedCluster {
                name: context.cluster.clone(),
                cluster: Some(cluster),
                ..Default::default()
            }],
            auth_infos: vec![NamedAuthInfo { name: user, auth_info: Some(info), ..Default::default() }],
            contexts: vec![NamedContext { name, context: Some(context), ..Default::default() }],
            ..config
        })
    }

    fn change_cluster(&self, cluster: &mut Cluster) -> Result<(), Error> {
        if let Some(server) = non_empty(self.server.as_ref()) {
            // The TLS server name and the extensions describe the kubeconfig's server, so they are dropped with it.
            (cluster.server, cluster.tls_server_name, cluster.extensions) = (Some(server), None, None);
        }
        cluster.tls_server_name = non_empty(self.tls_server_name.as_ref()).or(cluster.tls_server_name.take());
        let (ca, is_insecure) =
            (non_empty(self.certificate_authority.as_ref()), self.insecure_skip_tls_verify == Some(true));
        if ca.is_some() && is_insecure {
            let message = "--certificate-authority cannot be combined with --insecure-skip-tls-verify";
            return Err(Error::Invalid(message.to_owned()));
        } else if ca.is_some() || is_insecure {
            (cluster.certificate_authority, cluster.certificate_authority_data) = (ca, None);
            cluster.insecure_skip_tls_verify = Some(is_insecure);
        }
        cluster.insecure_skip_tls_verify = self.insecure_skip_tls_verify.or(cluster.insecure_skip_tls_verify);
        Ok(())
    }

    fn change_user(&self, info: &mut AuthInfo) {
        if let Some(token) = non_empty(self.token.as_ref()) {
            (info.token, info.token_file) = (Some(token.into()), None);
        }
        if let Some(file) = non_empty(self.client_certificate.as_ref()) {
            (info.client_certificate, info.client_certificate_data) = (Some(file), None);
        }
        if let Some(file) = non_empty(self.client_key.as_ref()) {
            (info.client_key, info.client_key_data) = (Some(file), None);
        }
        // Like kubectl, send no credentials over plain HTTP, for example to `kubectl proxy`.
        if self.server.as_ref().is_some_and(|server| server.to_ascii_lowercase().starts_with("http://")) {
            *info = AuthInfo::default();
        }
        info.impersonate = non_empty(self.as_user.as_ref()).or(info.impersonate.take());
        info.impersonate_uid = non_empty(self.as_uid.as_ref()).or(info.impersonate_uid.take());
        if !self.as_group.is_empty() {
            info.impersonate_groups = Some(self.as_group.clone());
        }
    }
}

struct ClientWithTimeout {
    client: kube::Client,
    timeout: Option<Duration>,
}

impl Transport for ClientWithTimeout {
    fn get<'a>(&'a self, path: &'a str, accept: &'a str) -> BoxFuture<'a, Result<http::Response<Body>, BoxError>> {
        Transport::get(&self.client, path, accept)
    }

    fn timeout(&self) -> Duration {
        self.timeout.unwrap_or_else(|| self.client.timeout())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::{Value, json};

    use super::*;

    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        overrides: Overrides,
    }

    fn parse(flags: &str) -> Result<Overrides, clap::Error> {
        Command::try_parse_from(["why"].into_iter().chain(flags.split_whitespace())).map(|it| it.overrides)
    }

    /// Returns the resulting cluster and user.
    fn apply(flags: &str) -> Result<Value, String> {
        let config = json!({
            "current-context": "x",
            "contexts": [{"name": "x", "context": {"cluster": "a", "user": "a"}}],
            "clusters": [
                {"name": "a", "cluster": {"server": "https://a", "certificate-authority-data": "QQ==", "tls-server-name": "n"}},
                {"name": "b", "cluster": {"server": "https://b", "insecure-skip-tls-verify": true}},
            ],
            "users": [{"name": "a", "user": {"tokenFile": "f"}}, {"name": "b", "user": {"client-key-data": "QQ=="}}],
        });
        let config = parse(flags).expect("valid flags").apply(serde_json::from_value(config).expect("a kubeconfig"));
        let config = json!(config.map_err(|error| error.to_string())?);
        Ok(json!([config["clusters"][0]["cluster"], config["users"][0]["user"]]))
    }

    #[test]
    fn flags_replace_the_fields_that_would_override_them() {
        for (flags, expected) in [
            (
                "-s https://c --insecure-skip-tls-verify --token t",
                json!([{"server": "https://c", "insecure-skip-tls-verify": true}, {"token": "t"}]),
            ),
            (
                "--cluster b --certificate-authority ca --user b --client-key k --as u --as-group g --as-group h",
                json!([
                    {"server": "https://b", "certificate-authority": "ca", "insecure-skip-tls-verify": false},
                    {"client-key": "k", "as": "u", "as-groups": ["g", "h"]},
                ]),
            ),
            (
                "--cluster b --server http://c --token t --insecure-skip-tls-verify=false",
                json!([{"server": "http://c", "insecure-skip-tls-verify": false}, {}]),
            ),
        ] {
            assert_eq!(apply(flags), Ok(expected), "{flags}");
        }
        assert_eq!(apply("--server= --token= --user="), apply(""));
    }

    #[test]
    fn bad_flags_are_rejected() {
        for (flags, message) in [
            ("--cluster c", "no cluster \"c\""),
            ("--user c", "no user \"c\""),
            ("--certificate-authority ca --insecure-skip-tls-verify", "cannot be combined"),
        ] {
            assert!(apply(flags).is_err_and(|error| error.contains(message)), "{flags}");
        }
        assert!(["-1s", "soon", ""].iter().all(|value| parse(&format!("--request-timeout={value}")).is_err()));
        assert_eq!(["90", "1m30s"].map(parse_timeout), [Ok(Duration::from_secs(90)), Ok(Duration::from_secs(90))]);
    }

    #[test]
    fn the_token_is_never_shown() {
        let overrides = parse("--token sesame --as u").expect("valid flags");
        assert_eq!(format!("{overrides:?}"), r#"["--as=u"]"#);
    }
}
