//! An admission webhook on loopback. It allows everything, and `/mutate` adds the label `injected`.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use pki::{Authority, Leaf};
use rustls::ServerConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

use crate::api::connection::JSON;

const PATCH: &str = r#"[{"op":"add","path":"/metadata/labels/injected","value":"true"}]"#;

pub struct Webhook {
    pub address: SocketAddr,
    pub ca_bundle: ByteString,
    _listener: AbortOnDropHandle<()>,
}

impl Webhook {
    pub async fn start() -> Result<Self> {
        let ca = Authority::create("webhook-ca", Timestamp::now())?;
        let leaf = Leaf::server("webhook", vec![Ipv4Addr::LOCALHOST.to_string()]);
        let serving = Authority::load(&ca)?.issue(&leaf, Timestamp::now())?;
        let chain = vec![CertificateDer::from_pem_slice(serving.cert_pem.as_bytes())?];
        let mut tls = ServerConfig::builder_with_provider(daemon::tls::provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_slice(serving.key_pem.as_bytes())?)?;
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Ok(Self {
            address: listener.local_addr()?,
            ca_bundle: ByteString(ca.cert_pem.as_bytes().to_vec()),
            _listener: AbortOnDropHandle::new(tokio::spawn(serve(listener, Arc::new(tls).into()))),
        })
    }
}

/// Errors need no handling here: the API server fails the request that it was admitting.
async fn serve(listener: TcpListener, tls: TlsAcceptor) {
    while let Ok((socket, _)) = listener.accept().await {
        let _ = socket.set_nodelay(true);
        let handshake = tls.accept(socket);
        tokio::spawn(async move {
            let Ok(stream) = handshake.await else { return };
            let builder = auto::Builder::new(TokioExecutor::new());
            let _ = builder.serve_connection(TokioIo::new(stream), service_fn(review)).await;
        });
    }
}

async fn review(request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
    let mutates = request.uri().path() == "/mutate";
    let review: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
    let mut response = json!({"uid": review["request"]["uid"], "allowed": true});
    if mutates {
        response["patchType"] = "JSONPatch".into();
        response["patch"] = json!(ByteString(PATCH.into()));
    }
    let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
    Ok(Response::builder().header(header::CONTENT_TYPE, JSON).body(review.to_string().into())?)
}
