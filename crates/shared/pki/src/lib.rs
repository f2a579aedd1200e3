//! The cluster's trust: authorities, leaf certificates, service account keys and kubeconfigs, laid out as kubeadm
//! lays them out.
//!
//! Pure but for the system's random source, without which there are no keys: no files and no clock, `now` is an
//! argument. Writing to disk is the caller's.

pub mod authority;
pub mod inspect;
pub mod jws;
pub mod key;
pub mod kubeconfig;
pub mod layout;
pub mod pem;
pub mod pod_key;
pub mod request;
pub mod signature;
pub mod token;

pub use authority::{Authority, Leaf, Pair, Usage, service_account_keys};
pub use inspect::Facts;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot generate a key or certificate")]
    Make(#[from] rcgen::Error),
    #[error("{0} is neither an IP address nor a DNS name")]
    Name(String),
    #[error("invalid certificate: {0}")]
    Parse(String),
    #[error("invalid certificate request: {0}")]
    Request(String),
    #[error("invalid key: expected PEM-encoded RSA (2048 to 8192 bits), ECDSA (P-256, P-384 or P-521) or Ed25519")]
    Key,
    #[error("the private key does not match any of the certificates")]
    Unpaired,
    #[error("the signer has expired: NotAfter={0}")]
    Expired(jiff::Timestamp),
    #[error("the certificate validity period is outside the range that X.509 supports")]
    Time,
}
