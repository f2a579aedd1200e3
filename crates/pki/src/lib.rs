//! The cluster's trust: authorities, leaf certificates, service account keys and kubeconfigs, laid out as kubeadm
//! lays them out.
//!
//! Pure but for the system's random source, without which there are no keys: no files and no clock, `now` is an
//! argument. Writing to disk is the caller's.

pub mod authority;
pub mod inspect;
pub mod key;
pub mod kubeconfig;
pub mod layout;
pub mod request;
pub mod token;

pub use authority::{Authority, Leaf, Pair, Usage, service_account_keys};
pub use inspect::Facts;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot make a key or certificate")]
    Make(#[from] rcgen::Error),
    #[error("{0} is neither an IP address nor a DNS name")]
    Name(String),
    #[error("not a certificate: {0}")]
    Parse(String),
    #[error("not a certificate request: {0}")]
    Request(String),
    #[error("not a key in PEM: RSA of 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519")]
    Key,
    #[error("the key belongs to none of the certificates")]
    Unpaired,
    #[error("the signer has expired: NotAfter={0}")]
    Expired(jiff::Timestamp),
    #[error("the time is out of the range of X.509")]
    Time,
}
