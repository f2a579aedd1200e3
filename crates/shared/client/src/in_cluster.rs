//! In-cluster configuration: the API server address and ServiceAccount that the kubelet gives to a pod.

use std::path::Path;

use anyhow::{Context as _, ensure};

use crate::kubeconfig::{self, Kubeconfig};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Reads the kubeconfig at `path`, or the in-cluster configuration if `path` is empty.
pub fn kubeconfig_or_in_cluster(path: &Path) -> anyhow::Result<Kubeconfig> {
    if !path.as_os_str().is_empty() {
        return Ok(kubeconfig::read(path)?);
    }
    let variable = |name| std::env::var(name).unwrap_or_default();
    server(&variable("KUBERNETES_SERVICE_HOST"), &variable("KUBERNETES_SERVICE_PORT"))
        .and_then(|server| load(Path::new(SERVICE_ACCOUNT), server))
        .context("no kubeconfig is set (--kubeconfig), and the in-cluster configuration is unavailable")
}

fn server(host: &str, port: &str) -> anyhow::Result<http::Uri> {
    ensure!(!host.is_empty() && !port.is_empty(), "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT must be set");
    let port: u16 = port.parse().context("invalid KUBERNETES_SERVICE_PORT")?;
    let url = if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") };
    url.parse().context("invalid KUBERNETES_SERVICE_HOST")
}

/// Reads a ServiceAccount volume. `dir` takes the place of the kubeconfig in [`Kubeconfig::files`].
pub(crate) fn load(dir: &Path, server: http::Uri) -> anyhow::Result<Kubeconfig> {
    let read = |file: &Path| std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()));
    let (token_file, ca_file) = (dir.join("token"), dir.join("ca.crt"));
    let token = read(&token_file)?.trim().to_owned();
    ensure!(!token.is_empty(), "{} is empty", token_file.display());
    let config = Kubeconfig::from_pem(server, Some(read(&ca_file)?.as_bytes()), None);
    let config = config.with_context(|| format!("invalid {}", ca_file.display()))?;
    let mut config = config.with_token(token)?;
    config.files = vec![dir.to_owned(), token_file, ca_file];
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_needs_a_host_and_a_port() {
        assert!(server("", "443").is_err() && server("::1", "x").is_err());
        assert_eq!(server("::1", "443").expect("valid"), "https://[::1]:443/");
    }
}
