//! Signs in at a fake issuer that responds like Entra ID's v1 endpoints.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use daemon::tls::{self, ClientAuth, ReloadingCert};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use tokio::net::TcpListener;

use super::*;

const ORIGIN: &str = "https://dashboard.test";
/// `{"typ":"JWT","alg":"none"}`
const UNSIGNED_HEADER: &str = "eyJ0eXAiOiJKV1QiLCJhbGciOiJub25lIn0";

struct FakeIssuer {
    url: String,
    key: EncodingKey,
}

fn form(text: &[u8]) -> HashMap<String, String> {
    form_urlencoded::parse(text).into_owned().collect()
}

impl FakeIssuer {
    /// The authorization code is the nonce. The ID token is signed only if the request has the `openid` scope.
    fn tokens(&self, request: &HashMap<String, String>) -> anyhow::Result<Value> {
        ensure!(request.get("client_secret").is_some_and(|secret| secret == "a~b"), "no client secret: {request:?}");
        let claims = json!({"iss": self.url, "aud": "c", "sub": "s", "exp": u32::MAX, "nonce": request.get("code")});
        let mut token = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &self.key)?;
        if request.get("scope").is_none_or(|scope| scope != "openid") {
            token = format!("{UNSIGNED_HEADER}.{}.", token.split('.').nth(1).context("no claims")?);
        }
        let refresh_token = format!("{}r", request.get("refresh_token").map_or("", String::as_str));
        Ok(json!({
            "token_type": "Bearer", "expires_in": "3599", "expires_on": "1800000000",
            "access_token": "a", "refresh_token": refresh_token, "id_token": token,
        }))
    }

    async fn respond(&self, request: http::Request<Incoming>) -> anyhow::Result<http::Response<Full<Bytes>>> {
        let (url, path) = (&self.url, request.uri().path().to_owned());
        let body = match path.as_str() {
            "/t/oauth2/token" => self.tokens(&form(&request.into_body().collect().await?.to_bytes()))?,
            "/t/discovery/keys" => json!({"keys": [Jwk::from_encoding_key(&self.key, Algorithm::ES256)?]}),
            _ => json!({
                "issuer": url,
                "authorization_endpoint": format!("{url}oauth2/authorize"),
                "token_endpoint": format!("{url}oauth2/token"),
                "jwks_uri": format!("{url}discovery/keys"),
                "token_endpoint_auth_methods_supported": ["client_secret_post", "client_secret_basic"],
                "scopes_supported": ["openid"],
                "microsoft_multi_refresh_token": true,
            }),
        };
        let response = http::Response::builder().header("content-type", "application/json; charset=utf-8");
        Ok(response.body(Full::from(body.to_string()))?)
    }
}

/// Starts the issuer, and returns the flags that select it.
async fn start_issuer(dir: &Path) -> anyhow::Result<OidcArgs> {
    tls::install_provider();
    let (cert_file, key_file, secret_file) = (dir.join("tls.crt"), dir.join("tls.key"), dir.join("secret"));
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    std::fs::write(&cert_file, rcgen::CertificateParams::new(["127.0.0.1".to_owned()])?.self_signed(&pair)?.pem())?;
    std::fs::write(&key_file, pair.serialize_pem())?;
    std::fs::write(&secret_file, "a~b")?;
    let config = tls::server_config(ReloadingCert::load(&cert_file, &key_file)?, ClientAuth::None, &[])?;
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("https://{}/t/", listener.local_addr()?);
    let issuer = Arc::new(FakeIssuer { url: url.clone(), key: EncodingKey::from_ec_der(&pair.serialize_der()) });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (issuer, handshake) = (issuer.clone(), acceptor.accept(stream));
            tokio::spawn(async move {
                let stream = TokioIo::new(handshake.await.expect("a TLS handshake"));
                let service = hyper::service::service_fn(move |request| {
                    let issuer = issuer.clone();
                    async move { issuer.respond(request).await }
                });
                hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await
            });
        }
    });
    Ok(OidcArgs {
        oidc_issuer_url: Some(url),
        oidc_client_id: Some("c".to_owned()),
        oidc_client_secret_file: Some(secret_file),
        oidc_ca_file: Some(cert_file),
        oidc_scopes: None,
        oidc_auth_param: Vec::new(),
    })
}

#[tokio::test]
async fn entra_v1_signs_in_and_refreshes() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let oidc = Oidc::new(&start_issuer(dir.path()).await?)?.context("single sign-on is configured")?;
    let mut attempt = oidc.start_sign_in(ORIGIN).await?;
    let (_, query) = attempt["url"].as_str().and_then(|url| url.split_once('?')).context("no query")?;
    let query = form(query.as_bytes());
    assert_eq!([&query["scope"], &query["resource"]], ["openid", "c"]);

    attempt["code"] = query["nonce"].clone().into();
    let mut grant = oidc.finish_sign_in(ORIGIN, serde_json::from_value(attempt)?).await?;
    let first = grant.identity.token.clone();
    oidc.refresh(&mut grant).await?;
    assert_ne!(grant.identity.token, first);
    assert_eq!(grant.refresh_token.context("no refresh token")?.secret(), "rr");

    let claims = first.split('.').nth(1).context("no claims")?;
    let unsigned = serde_json::from_value(json!({"id_token": format!("{UNSIGNED_HEADER}.{claims}.")}))?;
    assert!(oidc.verify(&unsigned, &grant.nonce, None).await.is_err());
    Ok(())
}
