//! A mock HTTPS server for the webhooks and issuers that flags name, and helpers for their files.

use std::sync::Arc;

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use parking_lot::Mutex;
use pki::{Authority, Leaf};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Replaces a file atomically, and returns its path.
pub fn file(dir: &TempDir, name: &str, text: &str) -> String {
    let (path, draft) = (dir.path().join(name), dir.path().join("draft"));
    std::fs::write(&draft, text).and_then(|()| std::fs::rename(&draft, &path)).expect("a file");
    path.display().to_string()
}

/// Stops with the runtime.
pub struct MockServer {
    pub dir: TempDir,
    pub url: String,
    pub ca: String,
    pub kubeconfig: String,
    /// The bodies of its requests.
    pub asked: Arc<Mutex<Vec<Value>>>,
    pub last_headers: Arc<Mutex<http::HeaderMap>>,
}

impl MockServer {
    /// Starts an admission webhook that allows everything.
    pub async fn admission_webhook() -> Self {
        Self::start(|_, _, review| {
            let response = json!({"uid": review["request"]["uid"], "allowed": true});
            json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
        })
        .await
    }

    /// `answer` is given its URL, the path, and the body.
    pub async fn start(answer: impl Fn(&str, &str, &Value) -> Value + Send + Sync + 'static) -> Self {
        let (dir, now) = (tempfile::tempdir().expect("a directory"), Timestamp::now());
        let ca = Authority::create("outsider", now).expect("an authority");
        let issue = |leaf| Authority::load(&ca).and_then(|authority| authority.issue(&leaf, now)).expect("a leaf");
        let own = issue(Leaf::server("outsider", vec!["127.0.0.1".into()]));
        let pem = file(&dir, "own.pem", &format!("{}{}", own.cert_pem, own.key_pem));
        let cert = daemon::tls::ReloadingCert::load(pem.as_ref(), pem.as_ref()).expect("a pair");
        let tls =
            daemon::tls::server_config(cert, daemon::tls::ClientAuth::None, &["http/1.1"]).expect("a configuration");
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("an address"));
        let asked = Arc::<Mutex<Vec<Value>>>::default();
        let last_headers = Arc::<Mutex<http::HeaderMap>>::default();
        let shared = Arc::new((answer, url.clone(), asked.clone(), last_headers.clone()));
        let service = service_fn(move |request: Request<Incoming>| {
            let (shared, path) = (shared.clone(), request.uri().path().to_owned());
            *shared.3.lock() = request.headers().clone();
            async move {
                let body: Value =
                    serde_json::from_slice(&request.into_body().collect().await?.to_bytes()).unwrap_or_default();
                let answer = shared.0(&shared.1, &path, &body).to_string();
                shared.2.lock().push(body);
                Ok::<_, hyper::Error>(Response::new(Full::<Bytes>::from(answer)))
            }
        });
        let tls = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = tls.accept(stream).await else { continue };
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
                );
            }
        });
        let kubeconfig = pki::kubeconfig::render("c", &url, &ca.cert_pem, "u", &issue(Leaf::client("api", None)));
        Self { kubeconfig: file(&dir, "kubeconfig", &kubeconfig), dir, url, ca: ca.cert_pem, asked, last_headers }
    }
}
