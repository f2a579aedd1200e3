//! Authenticates requests, by their token or else by the client certificate.

use std::time::Instant;

use tonic::Request;

use super::Context;
use crate::auth::{Caller, Error, Principal};
use crate::error::RequestError;
use crate::peer_cert::CommonName;
use crate::token::{SimpleTokens, Tokens};

/// The metadata keys that may hold a token. etcd's own clients use the first.
const TOKEN_FIELDS: [&str; 2] = ["token", "authorization"];

/// The credentials of a request, or of the request that opened a stream.
#[derive(Debug, Clone, Default)]
pub struct Credentials {
    token: Option<String>,
    name: Option<CommonName>,
}

impl Credentials {
    pub fn of<T>(request: &Request<T>) -> Credentials {
        let metadata = request.metadata();
        let token = TOKEN_FIELDS.iter().find_map(|field| metadata.get(*field));
        Credentials {
            token: token.map(|token| String::from_utf8_lossy(token.as_bytes()).into_owned()),
            name: request.extensions().get().cloned(),
        }
    }
}

impl Context {
    /// Authenticates a request. Fails on a learner.
    pub async fn authenticate<T>(&self, request: Request<T>) -> Result<(Principal, T), RequestError> {
        self.check_voter()?;
        self.authenticate_on_learner(request).await
    }

    /// Like [`Context::authenticate`], for requests that a learner also serves. While authentication is disabled, every
    /// request is anonymous.
    pub async fn authenticate_on_learner<T>(&self, request: Request<T>) -> Result<(Principal, T), RequestError> {
        if !self.shared.authenticator.enabled() {
            return Ok((Principal::Anonymous, request.into_inner()));
        }
        let principal = self.authenticate_credentials(&Credentials::of(&request)).await?;
        Ok((principal, request.into_inner()))
    }

    /// Authenticates a request that requires the role `root`.
    pub async fn authenticate_admin<T>(&self, request: Request<T>) -> Result<(Principal, T), RequestError> {
        let (principal, request) = self.authenticate(request).await?;
        self.shared.state.read().auth.permission_checker(&principal).require_admin()?;
        Ok((principal, request))
    }

    /// Authenticates credentials. Used directly for messages on a stream that is already open.
    pub async fn authenticate_credentials(&self, credentials: &Credentials) -> Result<Principal, RequestError> {
        if !self.shared.authenticator.enabled() {
            return Ok(Principal::Anonymous);
        }
        match (&credentials.token, &credentials.name) {
            (Some(token), _) => Ok(Principal::User(self.authenticate_token(token).await?)),
            (None, Some(CommonName(name))) => Ok(Principal::User(self.current_caller(name.to_string()))),
            (None, None) => Err(Error::UserEmpty.into()),
        }
    }

    fn current_caller(&self, user: String) -> Caller {
        Caller { user, revision: self.shared.state.read().auth.revision() }
    }

    async fn authenticate_token(&self, token: &str) -> Result<Caller, RequestError> {
        let tokens = match &self.shared.authenticator.tokens {
            Tokens::Jwt(jwt) => return Ok(jwt.verify_token(token)?),
            Tokens::Simple(tokens) => tokens,
        };
        if let Some(user) = tokens.user(token, Instant::now()) {
            return Ok(self.current_caller(user));
        }
        // Another member may have issued the token in an entry that this one has not applied yet.
        let index = SimpleTokens::log_index_of(token).ok_or(Error::InvalidToken)?;
        if index > self.shared.state.read().applied.index {
            self.node.read_index().await?;
        }
        let user = tokens.user(token, Instant::now()).ok_or(Error::InvalidToken)?;
        Ok(self.current_caller(user))
    }
}
