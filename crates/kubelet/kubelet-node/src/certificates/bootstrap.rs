//! Connects to the API server with `--kubeconfig`, which is first created with `--bootstrap-kubeconfig` if necessary.
//! <https://kubernetes.io/docs/reference/access-authn-authz/kubelet-tls-bootstrapping/>

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use kubelet_config::settings::Settings;
use serde_json::{Value, json};

use super::{Role, renew, write_private};

const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Returns the API client, which reloads its credential files, or `None` in standalone mode.
pub async fn connect(settings: &Settings) -> anyhow::Result<Option<kube::Client>> {
    let Some(kubeconfig_path) = &settings.kubeconfig else { return Ok(None) };
    let (rotates, renewed) = (settings.config.rotate_certificates, Role::Client.file(settings));
    let known = Role::Client.certificate_info(settings).filter(|facts| rotates && !facts.expired(Timestamp::now()));
    let is_usable = CurrentContext::read(kubeconfig_path).is_ok_and(|own| own.is_valid() || known.is_some());
    let bootstrap = settings.bootstrap_kubeconfig.as_ref().filter(|path| !is_usable && path.exists());
    if !rotates {
        if let Some(bootstrap) = bootstrap {
            request_certificate(settings, client::connect(bootstrap, "kubelet")?).await;
            write_private(kubeconfig_path, &CurrentContext::read(bootstrap)?.with_certificate(&renewed))?;
        }
        return client::connect(kubeconfig_path, "kubelet").map(Some);
    }
    let own = CurrentContext::read(bootstrap.unwrap_or(kubeconfig_path))?;
    if bootstrap.is_some() || (own.certificate_info().is_none() && known.is_none()) {
        // The first certificate is requested later by the rotation task, because the API server may be reachable only
        // through a static pod.
        let _ = std::fs::remove_file(&renewed);
        write_private(&rotation_kubeconfig(settings), &own.with_user(&own.user))?;
    } else {
        if own.certificate_info().map(|facts| facts.not_before)
            > Role::Client.certificate_info(settings).map(|facts| facts.not_before)
        {
            Role::Client.store(settings, &own.pem)?;
        }
        write_private(&rotation_kubeconfig(settings), &own.with_certificate(&renewed))?;
    }
    client::connect(&rotation_kubeconfig(settings), "kubelet").map(Some)
}

/// Returns the path of the kubeconfig that is used with certificate rotation. The given one may embed a certificate,
/// and the kubelet must not change it then.
fn rotation_kubeconfig(settings: &Settings) -> PathBuf {
    settings.cert_dir.join("kubelet-client.conf")
}

/// Points the kubeconfig at the rotated certificate. Called after every renewal, since it may have been the first.
pub(crate) fn use_rotated_certificate(settings: &Settings) -> anyhow::Result<()> {
    let text = CurrentContext::read(&rotation_kubeconfig(settings))?.with_certificate(&Role::Client.file(settings));
    write_private(&rotation_kubeconfig(settings), &text)?;
    let is_ours = |kubeconfig_path: &&PathBuf| {
        settings.bootstrap_kubeconfig.is_some()
            && !CurrentContext::read(kubeconfig_path).is_ok_and(|own| own.is_valid())
    };
    settings.kubeconfig.iter().filter(is_ours).try_for_each(|kubeconfig_path| write_private(kubeconfig_path, &text))
}

/// Requests a client certificate, and retries forever, because the control plane may not be up yet.
async fn request_certificate(settings: &Settings, client: kube::Client) {
    let mut pause = RETRY_FIRST;
    while let Err(error) = Box::pin(renew(settings, client.clone(), Role::Client, [].into())).await {
        tracing::warn!(error = format!("{error:#}"), "TLS bootstrap failed to obtain a client certificate; retrying");
        tokio::time::sleep(pause).await;
        pause = RETRY_MAX.min(pause * 2);
    }
}

fn non_empty(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

/// The current context of a kubeconfig.
struct CurrentContext {
    cluster: Value,
    user: Value,
    /// The user's certificate and key, if it has any.
    pem: String,
}

impl CurrentContext {
    fn read(path: &Path) -> anyhow::Result<Self> {
        client::kubeconfig::read(path)?;
        let (file, path): (Value, _) = (daemon::config::yaml(&daemon::text::read(path)?)?, std::path::absolute(path)?);
        let find = |what: &str, name: &Value| {
            let mut all = file[format!("{what}s")].as_array().into_iter().flatten();
            all.find(|one| one["name"] == *name).map(|one| one[what].clone()).unwrap_or_default()
        };
        let context = find("context", &file["current-context"]);
        let (mut cluster, mut user) = (find("cluster", &context["cluster"]), find("user", &context["user"]));
        for (field, value) in [&mut cluster, &mut user].into_iter().filter_map(Value::as_object_mut).flatten() {
            if let ("certificate-authority" | "client-certificate" | "client-key" | "tokenFile", Some(named)) =
                (&**field, non_empty(value))
            {
                *value = json!(path.with_file_name(named));
            }
        }
        if let Some(command) = user["exec"]["command"].as_str().filter(|command| command.contains('/')) {
            user["exec"]["command"] = json!(path.with_file_name(command));
        }
        let part = |field: &str| match (non_empty(&user[format!("{field}-data")]), non_empty(&user[field])) {
            (Some(data), _) => Ok(String::from_utf8(gosyntax::base64(data)?)?),
            (None, Some(named)) => daemon::text::read(named).context(named.to_owned()),
            (None, None) => Ok(String::new()),
        };
        let mut parts = vec![part("client-certificate")?, part("client-key")?];
        parts.dedup();
        Ok(Self { cluster, user, pem: parts.join("\n") })
    }

    fn certificate_info(&self) -> Option<pki::CertificateInfo> {
        pki::inspect::facts(&self.pem).ok()
    }

    fn is_valid(&self) -> bool {
        self.certificate_info().is_none_or(|facts| !facts.expired(Timestamp::now()))
    }

    fn with_certificate(&self, file: &Path) -> String {
        self.with_user(&json!({"client-certificate": file, "client-key": file}))
    }

    fn with_user(&self, user: &Value) -> String {
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "node",
            "contexts": [{"name": "node", "context": {"cluster": "own", "user": "node"}}],
            "clusters": [{"name": "own", "cluster": self.cluster}],
            "users": [{"name": "node", "user": user}],
        });
        format!("{kubeconfig:#}\n")
    }
}
