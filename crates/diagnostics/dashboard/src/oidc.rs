//! Single sign-on with the OpenID Connect authorization code flow.
//!
//! The tab that starts a sign-in keeps its PKCE verifier, and the state and nonce are hashes of that. A response is
//! therefore useless in any other tab, without a cookie and without server memory for unauthenticated clients.

mod args;
mod id_token;
mod issuer;
mod provider;
#[cfg(test)]
mod tests;
mod tokens;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use oauth2::basic::{BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse};
use oauth2::{
    AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointNotSet, EndpointSet, PkceCodeChallenge,
    PkceCodeVerifier, RedirectUrl, RefreshToken, Scope, StandardRevocableToken,
};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

pub use self::args::OidcArgs;
use self::id_token::ExpectedClaims;
use self::issuer::{Issuer, Metadata};
use self::provider::{Provider, sign_in_request};
use self::tokens::Tokens;
use crate::sessions::{SESSION_LIFETIME, Session};

const MIN_REFRESH_DELAY: Duration = Duration::from_secs(1);

type Client<Endpoint> = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    Endpoint,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    Endpoint,
>;

/// The issuer's authorization response, with the verifier of the tab that received it.
#[derive(Deserialize)]
pub struct Callback {
    code: String,
    state: String,
    iss: Option<String>,
    verifier: String,
}

/// A verified ID token.
pub struct Identity {
    pub token: String,
    subject: String,
    expires: Instant,
}

/// The result of a sign-in. It never leaves the daemon.
pub struct Grant {
    pub identity: Identity,
    nonce: String,
    refresh_token: Option<RefreshToken>,
}

pub struct Oidc {
    issuer: Issuer,
    client_id: ClientId,
    secret: Option<ClientSecret>,
    scopes: Option<Vec<String>>,
    parameters: Vec<(String, String)>,
}

fn hash_verifier(purpose: &str, verifier: &str) -> String {
    hex::encode(Sha256::digest(format!("{purpose} {verifier}")))
}

fn redirect_url(origin: &str) -> anyhow::Result<RedirectUrl> {
    Ok(RedirectUrl::new(format!("{origin}/oidc/callback"))?)
}

fn read_secret(file: &Path) -> anyhow::Result<ClientSecret> {
    let flag = || format!("--oidc-client-secret-file {}", file.display());
    let text = daemon::text::read(file).with_context(flag)?;
    let secret = text.trim();
    ensure!(!secret.is_empty(), "{} is empty", flag());
    Ok(ClientSecret::new(secret.to_owned()))
}

impl Oidc {
    /// Returns `None` if single sign-on is not configured.
    pub fn new(args: &OidcArgs) -> anyhow::Result<Option<Self>> {
        let (Some(url), Some(client_id)) = (&args.oidc_issuer_url, &args.oidc_client_id) else { return Ok(None) };
        Ok(Some(Self {
            issuer: Issuer::new(url, args.oidc_ca_file.as_deref())?,
            client_id: ClientId::new(client_id.clone()),
            secret: args.oidc_client_secret_file.as_deref().map(read_secret).transpose()?,
            scopes: args.oidc_scopes.clone(),
            parameters: args.oidc_auth_param.clone(),
        }))
    }

    fn client(&self, metadata: &Metadata) -> Client<EndpointSet> {
        let methods = &metadata.token_endpoint_auth_methods_supported;
        let has_basic = methods.is_empty() || methods.iter().any(|method| method == "client_secret_basic");
        // Entra ID v1 lists both methods, but documents only the request body.
        let use_basic = has_basic && Provider::of(metadata) != Provider::EntraV1;
        let client = Client::<EndpointNotSet>::new(self.client_id.clone())
            .set_auth_uri(metadata.authorization_endpoint.clone())
            .set_token_uri(metadata.token_endpoint.clone())
            .set_auth_type(if use_basic { AuthType::BasicAuth } else { AuthType::RequestBody });
        match &self.secret {
            Some(secret) => client.set_client_secret(secret.clone()),
            None => client,
        }
    }

    /// Returns the URL of the issuer's sign-in page, and the state and verifier that the tab must keep.
    pub async fn start_sign_in(&self, origin: &str) -> anyhow::Result<Value> {
        let metadata = self.issuer.metadata().await?;
        let client = self.client(&metadata).set_redirect_uri(redirect_url(origin)?);
        let sign_in = sign_in_request(&metadata, self.client_id.as_str(), self.scopes.as_deref(), &self.parameters);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let mut request = client
            .authorize_url(|| CsrfToken::new(hash_verifier("state", verifier.secret())))
            .add_scopes(sign_in.scopes.into_iter().map(Scope::new))
            .add_extra_param("nonce", hash_verifier("nonce", verifier.secret()))
            .set_pkce_challenge(challenge);
        for (name, value) in sign_in.parameters {
            request = request.add_extra_param(name, value);
        }
        let (url, state) = request.url();
        Ok(json!({"url": url.as_str(), "state": state.secret(), "verifier": verifier.secret()}))
    }

    /// Exchanges the authorization code for tokens.
    pub async fn finish_sign_in(&self, origin: &str, callback: Callback) -> anyhow::Result<Grant> {
        let Callback { code, state, iss, verifier } = callback;
        ensure!(state == hash_verifier("state", &verifier), "the state does not match");
        ensure!(iss.is_none_or(|iss| iss == self.issuer.url), "the response is from another issuer");
        let nonce = hash_verifier("nonce", &verifier);
        let metadata = self.issuer.metadata().await?;
        let client = self.client(&metadata).set_redirect_uri(redirect_url(origin)?);
        let mut request = client.exchange_code(AuthorizationCode::new(code));
        if let Some(scope) = Provider::of(&metadata).token_scope() {
            request = request.add_extra_param("scope", scope);
        }
        let tokens = request.set_pkce_verifier(PkceCodeVerifier::new(verifier)).request_async(&self.issuer).await?;
        let identity = self.verify(&tokens, &nonce, None).await?;
        Ok(Grant { identity, nonce, refresh_token: tokens.refresh_token })
    }

    /// Fetches the keys for every new token, so key rotation needs no cache invalidation.
    async fn verify(&self, tokens: &Tokens, nonce: &str, subject: Option<&str>) -> anyhow::Result<Identity> {
        let token = tokens.id_token.clone().context("the issuer sent no ID token")?;
        let keys = self.issuer.get(&self.issuer.metadata().await?.jwks_uri).await?;
        let expected = ExpectedClaims { issuer: &self.issuer.url, client_id: self.client_id.as_str(), nonce, subject };
        let claims = id_token::verify(&token, &keys, &expected).context("invalid ID token")?;
        let lifetime = Duration::from_secs((claims.exp as u64).saturating_sub(jsonwebtoken::get_current_timestamp()));
        Ok(Identity { token, subject: claims.sub, expires: Instant::now() + lifetime.min(SESSION_LIFETIME) })
    }

    async fn refresh(&self, grant: &mut Grant) -> anyhow::Result<()> {
        let Some(refresh_token) = grant.refresh_token.clone() else { return Ok(()) };
        let metadata = self.issuer.metadata().await?;
        let client = self.client(&metadata);
        let scope = Provider::of(&metadata).token_scope().map(|scope| Scope::new(scope.to_owned()));
        let tokens =
            client.exchange_refresh_token(&refresh_token).add_scopes(scope).request_async(&self.issuer).await?;
        // A rotated refresh token is needed for the retry if the verification fails.
        grant.refresh_token = tokens.refresh_token.clone().or(Some(refresh_token));
        grant.identity = self.verify(&tokens, &grant.nonce, Some(&grant.identity.subject)).await?;
        Ok(())
    }

    /// Refreshes the session's ID token after half of its remaining lifetime. Returns when it has expired.
    pub async fn refresh_until_expired(&self, mut grant: Grant, session: &Session) {
        let user = session.user_name();
        if grant.refresh_token.is_none() {
            tracing::warn!(user, "the issuer sent no refresh token; check --oidc-scopes and --oidc-auth-param");
        }
        while let Some(remaining) = grant.identity.expires.checked_duration_since(Instant::now()) {
            tokio::time::sleep(MIN_REFRESH_DELAY.max(remaining / 2)).await;
            if let Err(error) = self.refresh(&mut grant).await.and_then(|()| session.set_token(&grant.identity.token)) {
                tracing::warn!(user, error = format!("{error:#}"), "failed to refresh the ID token");
            }
        }
    }
}
