//! The CAs of the built-in CSR signers. CSRs for a signer without a CA are left to an external signer.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;

/// CAs by signer name.
pub type SigningCas = HashMap<&'static str, Arc<SigningCa>>;

/// A CA whose files are read for each signature, so that they can be replaced at any time.
#[derive(Debug)]
pub struct SigningCa {
    /// The paths of the certificate and the key.
    files: Option<(PathBuf, PathBuf)>,
    last: Mutex<Arc<pki::Authority>>,
}

impl From<pki::Authority> for SigningCa {
    fn from(fixed: pki::Authority) -> Self {
        Self { files: None, last: Mutex::new(fixed.into()) }
    }
}

impl SigningCa {
    fn open(cert: &Path, key: &Path) -> anyhow::Result<Self> {
        Ok(Self { files: Some((cert.to_owned(), key.to_owned())), ..load(cert, key)?.into() })
    }

    /// Reloads the CA. If that fails, for example because only one file has been replaced so far, returns the previous
    /// one.
    pub fn current(&self) -> Arc<pki::Authority> {
        let mut last = self.last.lock();
        match self.files.as_ref().map(|(cert, key)| load(cert, key)) {
            Some(Ok(loaded)) => *last = loaded.into(),
            Some(Err(error)) => tracing::warn!("failed to reload signing CA; using the previous one: {error:#}"),
            None => {}
        }
        last.clone()
    }
}

#[derive(Debug, clap::Args)]
#[group(id = "authorities")]
pub struct Args {
    /// CA certificate used to sign approved CertificateSigningRequests, unless a signer-specific CA is set
    #[arg(long = "cluster-signing-cert-file", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key matching --cluster-signing-cert-file
    #[arg(long = "cluster-signing-key-file", value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// CA certificate for the kubernetes.io/kube-apiserver-client signer
    #[arg(
        long = "cluster-signing-kube-apiserver-client-cert-file",
        value_name = "FILE",
        requires = "kube_apiserver_client_key"
    )]
    kube_apiserver_client_cert: Option<PathBuf>,
    /// CA private key for the kubernetes.io/kube-apiserver-client signer
    #[arg(
        long = "cluster-signing-kube-apiserver-client-key-file",
        value_name = "FILE",
        requires = "kube_apiserver_client_cert"
    )]
    kube_apiserver_client_key: Option<PathBuf>,
    /// CA certificate for the kubernetes.io/kube-apiserver-client-kubelet signer
    #[arg(long = "cluster-signing-kubelet-client-cert-file", value_name = "FILE", requires = "kubelet_client_key")]
    kubelet_client_cert: Option<PathBuf>,
    /// CA private key for the kubernetes.io/kube-apiserver-client-kubelet signer
    #[arg(long = "cluster-signing-kubelet-client-key-file", value_name = "FILE", requires = "kubelet_client_cert")]
    kubelet_client_key: Option<PathBuf>,
    /// CA certificate for the kubernetes.io/kubelet-serving signer
    #[arg(long = "cluster-signing-kubelet-serving-cert-file", value_name = "FILE", requires = "kubelet_serving_key")]
    kubelet_serving_cert: Option<PathBuf>,
    /// CA private key for the kubernetes.io/kubelet-serving signer
    #[arg(long = "cluster-signing-kubelet-serving-key-file", value_name = "FILE", requires = "kubelet_serving_cert")]
    kubelet_serving_key: Option<PathBuf>,
    /// CA certificate for the kubernetes.io/legacy-unknown signer
    #[arg(long = "cluster-signing-legacy-unknown-cert-file", value_name = "FILE", requires = "legacy_unknown_key")]
    legacy_unknown_cert: Option<PathBuf>,
    /// CA private key for the kubernetes.io/legacy-unknown signer
    #[arg(long = "cluster-signing-legacy-unknown-key-file", value_name = "FILE", requires = "legacy_unknown_cert")]
    legacy_unknown_key: Option<PathBuf>,
}

impl Args {
    pub fn load(&self) -> anyhow::Result<SigningCas> {
        let mut all = SigningCas::new();
        for (signer, cert, key) in [
            ("kubernetes.io/kube-apiserver-client", &self.kube_apiserver_client_cert, &self.kube_apiserver_client_key),
            ("kubernetes.io/kube-apiserver-client-kubelet", &self.kubelet_client_cert, &self.kubelet_client_key),
            ("kubernetes.io/kubelet-serving", &self.kubelet_serving_cert, &self.kubelet_serving_key),
            ("kubernetes.io/legacy-unknown", &self.legacy_unknown_cert, &self.legacy_unknown_key),
        ] {
            if let Some((cert, key)) = cert.as_ref().zip(key.as_ref()).or(self.cert.as_ref().zip(self.key.as_ref())) {
                all.insert(
                    signer,
                    Arc::new(SigningCa::open(cert, key).with_context(|| {
                        format!("failed to load the CA of signer {signer} (--cluster-signing-*-file)")
                    })?),
                );
            }
        }
        Ok(all)
    }
}

fn load(cert: &Path, key: &Path) -> anyhow::Result<pki::Authority> {
    let read = |path: &Path| std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()));
    pki::Authority::load(&pki::CertAndKey { cert_pem: read(cert)?, key_pem: read(key)? })
        .with_context(|| key.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_is_reloaded_once_both_of_its_files_are_replaced() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let (cert, key) = (dir.path().join("ca.crt"), dir.path().join("ca.key"));
        let made = |name| pki::Authority::create(name, jiff::Timestamp::now());
        let (old, new) = (made("old")?, made("new")?);
        std::fs::write(&cert, &old.cert_pem)?;
        std::fs::write(&key, &old.key_pem)?;
        let authority = SigningCa::open(&cert, &key)?;
        std::fs::write(&cert, &new.cert_pem)?;
        assert_eq!(authority.current().cert_pem().trim(), old.cert_pem.trim());
        std::fs::write(&key, &new.key_pem)?;
        assert_eq!(authority.current().cert_pem().trim(), new.cert_pem.trim());
        Ok(())
    }
}
