//! Store errors, and the responses that clients get for them.

use api::ApiError;

use super::EXPIRED;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot encrypt {key}: {why}")]
    Seal { key: String, why: String },
    #[error("cannot decrypt {key}: {why}; see --encryption-provider-config")]
    Open { key: String, why: String },
    #[error("cannot read {key}: {why}")]
    Decode { key: String, why: String },
    #[error("failed to read from etcd")]
    Read(#[source] etcd_client::Error),
    #[error("failed to write to etcd")]
    Write(#[source] etcd_client::Error),
    #[error("failed to watch etcd")]
    Watch(#[source] etcd_client::Error),
    #[error("failed to grant an etcd lease")]
    Lease(#[source] etcd_client::Error),
    #[error("the required revision has been compacted")]
    Compacted,
    #[error("etcd request timed out")]
    Timeout,
    #[error("the result of the write is unknown: etcd did not confirm it, and the object has changed since")]
    OutcomeUnknown,
    #[error("etcd response has no header")]
    Protocol,
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self::from(&error)
    }
}

impl From<&Error> for ApiError {
    fn from(error: &Error) -> Self {
        use std::error::Error as _;
        tracing::warn!(%error, cause = error.source().map(ToString::to_string), "etcd storage request failed");
        match error {
            Error::Timeout => Self::timeout("request did not complete within the allotted timeout", 1),
            Error::Compacted => Self::expired(EXPIRED),
            _ => match error.source().map(|source| (source, source.downcast_ref())) {
                // The status's own text includes a debug dump of the transport error.
                Some((_, Some(etcd_client::Error::GRpcStatus(status)))) => {
                    Self::internal(format!("{error}: {}", status.message()))
                }
                Some((source, _)) => Self::internal(format!("{error}: {source}")),
                None => Self::internal(error),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_sees_only_the_message_of_a_grpc_error() {
        let mut status = tonic::Status::unavailable("tcp connect error");
        status.set_source(std::sync::Arc::new(std::io::Error::other("10.0.0.1:2379")));
        let message = ApiError::from(Error::Read(etcd_client::Error::GRpcStatus(status))).into_status().message;
        assert_eq!(message.as_deref(), Some("Internal error occurred: failed to read from etcd: tcp connect error"));
    }
}
