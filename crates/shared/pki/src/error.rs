//! The error type of this crate.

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
    #[error("it is not a self-signed X.509 v3 certificate")]
    NotRoot,
    #[error("the signer has expired: NotAfter={0}")]
    Expired(jiff::Timestamp),
    #[error("the certificate validity period is outside the range that X.509 supports")]
    Time,
}
