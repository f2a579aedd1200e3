//! TLS connections to containers. As upstream, no certificate is verified: a probe checks that the pod responds.

use std::sync::Arc;

use rustls::InvalidMessage;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;

/// Part of the error message when an HTTPS request gets a plain HTTP response.
pub(crate) const PLAIN_HTTP_ERROR: &str = "server gave HTTP response to HTTPS client";

pub async fn connect(stream: TcpStream, host: &str) -> Result<tokio_rustls::client::TlsStream<TcpStream>, String> {
    let config = rustls::ClientConfig::builder_with_provider(daemon::tls::provider())
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(daemon::skip_verify::SkipVerify))
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).map_err(|e| e.to_string())?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    connector.connect(name, stream).await.map_err(|e| handshake_error_message(&e))
}

fn handshake_error_message(error: &std::io::Error) -> String {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    match cause {
        // The first byte of the response is not a TLS record type.
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => format!("http: {PLAIN_HTTP_ERROR}"),
        _ => error.to_string(),
    }
}
