//! Who signs for each of the cluster's own signers. Requests to a signer that has no authority are left to somebody else.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;

/// By the name of the signer.
pub type Authorities = HashMap<&'static str, Arc<pki::Authority>>;

#[derive(Debug, clap::Args)]
#[group(id = "authorities")]
pub struct Args {
    /// Authority that signs the certificates which are asked for and approved, unless their signer has its own
    #[arg(long = "cluster-signing-cert-file", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    #[arg(long = "cluster-signing-key-file", value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Authority for kubernetes.io/kube-apiserver-client alone
    #[arg(
        long = "cluster-signing-kube-apiserver-client-cert-file",
        value_name = "FILE",
        requires = "kube_apiserver_client_key"
    )]
    kube_apiserver_client_cert: Option<PathBuf>,
    #[arg(
        long = "cluster-signing-kube-apiserver-client-key-file",
        value_name = "FILE",
        requires = "kube_apiserver_client_cert"
    )]
    kube_apiserver_client_key: Option<PathBuf>,
    /// Authority for kubernetes.io/kube-apiserver-client-kubelet alone
    #[arg(long = "cluster-signing-kubelet-client-cert-file", value_name = "FILE", requires = "kubelet_client_key")]
    kubelet_client_cert: Option<PathBuf>,
    #[arg(long = "cluster-signing-kubelet-client-key-file", value_name = "FILE", requires = "kubelet_client_cert")]
    kubelet_client_key: Option<PathBuf>,
    /// Authority for kubernetes.io/kubelet-serving alone
    #[arg(long = "cluster-signing-kubelet-serving-cert-file", value_name = "FILE", requires = "kubelet_serving_key")]
    kubelet_serving_cert: Option<PathBuf>,
    #[arg(long = "cluster-signing-kubelet-serving-key-file", value_name = "FILE", requires = "kubelet_serving_cert")]
    kubelet_serving_key: Option<PathBuf>,
    /// Authority for kubernetes.io/legacy-unknown alone
    #[arg(long = "cluster-signing-legacy-unknown-cert-file", value_name = "FILE", requires = "legacy_unknown_key")]
    legacy_unknown_cert: Option<PathBuf>,
    #[arg(long = "cluster-signing-legacy-unknown-key-file", value_name = "FILE", requires = "legacy_unknown_cert")]
    legacy_unknown_key: Option<PathBuf>,
}

impl Args {
    pub fn load(&self) -> anyhow::Result<Authorities> {
        let mut all = Authorities::new();
        for (signer, cert, key) in [
            ("kubernetes.io/kube-apiserver-client", &self.kube_apiserver_client_cert, &self.kube_apiserver_client_key),
            ("kubernetes.io/kube-apiserver-client-kubelet", &self.kubelet_client_cert, &self.kubelet_client_key),
            ("kubernetes.io/kubelet-serving", &self.kubelet_serving_cert, &self.kubelet_serving_key),
            ("kubernetes.io/legacy-unknown", &self.legacy_unknown_cert, &self.legacy_unknown_key),
        ] {
            if let Some((cert, key)) = cert.as_ref().zip(key.as_ref()).or(self.cert.as_ref().zip(self.key.as_ref())) {
                all.insert(
                    signer,
                    Arc::new(load(cert, key).with_context(|| format!("--cluster-signing-*-file of {signer}"))?),
                );
            }
        }
        Ok(all)
    }
}

fn load(cert: &Path, key: &Path) -> anyhow::Result<pki::Authority> {
    let read = |path: &Path| std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()));
    pki::Authority::load(&pki::Pair { cert_pem: read(cert)?, key_pem: read(key)? })
        .with_context(|| key.display().to_string())
}
