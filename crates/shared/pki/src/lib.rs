//! The cluster's PKI: CAs, leaf certificates, ServiceAccount keys and kubeconfigs, in kubeadm's layout.
//!
//! The crate is pure except for the system's random source. It uses no files and no clock: `now` is an argument, and
//! the caller writes to disk.

pub mod authority;
mod error;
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

pub use authority::{Authority, CertAndKey, Leaf, Usage, service_account_keys};
pub use error::Error;
pub use inspect::CertificateInfo;
