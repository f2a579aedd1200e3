//! The `oidc` auth provider: an ID token that is refreshed at its issuer and saved to the kubeconfig, as kubectl does.

use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use futures::future::BoxFuture;
use http::{Request, header};
use hyper::body::Bytes;
use jiff::Timestamp;
use serde_json::Value;

use super::file::{File, OidcConfig};
use super::sources::{ReferencedFiles, certificates};
use crate::outbound::{self, Client, Credential, CredentialSource, Options, Settings, basic_auth};

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const EXPIRY_MARGIN_SECONDS: f64 = 10.0;

pub struct Provider {
    user: String,
    kubeconfigs: Vec<PathBuf>,
    /// The configuration as it was last read. The tokens below may be newer.
    config: OidcConfig,
    id_token: String,
    refresh_token: String,
    /// The user's other credentials.
    base: Credential,
}

impl Provider {
    pub fn new(user: &str, kubeconfigs: &[PathBuf], config: OidcConfig, base: Credential) -> Self {
        let (id_token, refresh_token) = (config.id_token.as_str().into(), config.refresh_token.as_str().into());
        Self { user: user.to_owned(), kubeconfigs: kubeconfigs.to_vec(), config, id_token, refresh_token, base }
    }

    /// Adopts tokens that another client has saved, and returns the file that defines the user.
    fn reread(&mut self) -> Option<PathBuf> {
        let mut files = self.kubeconfigs.iter().filter(|path| path.is_file());
        let (path, user) = files.find_map(|path| Some((path.clone(), File::read(path).ok()?.user(&self.user)?)))?;
        let config = user.auth_provider?.config?;
        if config != self.config {
            *self = Self::new(&self.user, &self.kubeconfigs, config, self.base.clone());
        }
        Some(path)
    }

    async fn credential(&mut self) -> anyhow::Result<Credential> {
        let file = self.reread();
        if expiry(&self.id_token).is_none_or(|at| at <= Timestamp::now()) {
            let tokens = self.refresh().await?;
            self.id_token = tokens["id_token"].as_str().context("the token response has no id_token")?.to_owned();
            if let Some(token) = tokens["refresh_token"].as_str().filter(|token| !token.is_empty()) {
                self.refresh_token = token.to_owned();
            }
            if let Some(Err(error)) = file.map(|file| self.save(&file)) {
                tracing::warn!(%error, user = self.user, "failed to save refreshed OIDC tokens to the kubeconfig");
            }
        }
        let authorization = Credential::new(None, Some(&self.id_token))?.authorization;
        Ok(Credential { authorization, expires: expiry(&self.id_token), ..self.base.clone() })
    }

    async fn refresh(&self) -> anyhow::Result<Value> {
        let config = &self.config;
        ensure!(!self.refresh_token.is_empty(), "there is no valid id-token and no refresh-token");
        let issuer = config.idp_issuer_url.get().context("idp-issuer-url must be set")?.trim_end_matches('/');
        let (id, secret) = (config.client_id.get().context("client-id must be set")?, config.client_secret.as_str());
        let ca = ReferencedFiles::new(PathBuf::new())
            .read(&config.idp_certificate_authority_data, &config.idp_certificate_authority);
        let ca = ca.and_then(|pem| certificates(pem.as_deref())).context("idp-certificate-authority")?;
        let client = Client::new(Settings::trusting(ca).or_env_proxy(), &format!("coxswain/{}", daemon::VERSION))?;

        let discovery = Request::get(format!("{issuer}/.well-known/openid-configuration")).body(Bytes::new())?;
        let discovery = fetch_json(&client, discovery).await?;
        let endpoint = discovery["token_endpoint"].as_str().context("the issuer has no token_endpoint")?;
        let post = || Request::post(endpoint).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let [id, secret, token] = [id, secret, self.refresh_token.as_str()].map(form_encoded);
        let form = format!("grant_type=refresh_token&refresh_token={token}");
        // Some issuers expect the client's credentials in the header, and others in the form.
        let request = post().header(header::AUTHORIZATION, basic_auth(&id, &secret)).body(form.clone().into())?;
        if let Ok(tokens) = fetch_json(&client, request).await {
            return Ok(tokens);
        }
        let secret = if secret.is_empty() { secret } else { format!("&client_secret={secret}") };
        let request = post().body(format!("{form}&client_id={id}{secret}").into())?;
        fetch_json(&client, request).await
    }

    /// Replaces the file atomically. The temporary file is also kubectl's lock.
    fn save(&self, path: &Path) -> std::io::Result<()> {
        let path = path.canonicalize()?;
        let lock = path.with_added_extension("lock");
        let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&lock)?;
        let mut replace = || {
            let (text, old) = (std::fs::read_to_string(&path)?, path.metadata()?);
            let text = replace_value(&text, "id-token", self.config.id_token.as_str(), &self.id_token);
            let text = replace_value(&text, "refresh-token", self.config.refresh_token.as_str(), &self.refresh_token);
            file.write_all(text.as_bytes())?;
            std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid()))?;
            file.set_permissions(old.permissions())?;
            file.sync_all()?;
            std::fs::rename(&lock, &path)
        };
        replace().inspect_err(|_| drop(std::fs::remove_file(&lock)))
    }
}

impl CredentialSource for Provider {
    fn fetch(&mut self) -> BoxFuture<'_, anyhow::Result<Credential>> {
        Box::pin(async move { self.credential().await.context("oidc auth provider") })
    }
}

fn form_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

async fn fetch_json(client: &Client, request: Request<Bytes>) -> anyhow::Result<Value> {
    let (url, shown) = (request.uri().clone(), outbound::redacted(request.uri()));
    let options = Options { has_secret_body: !request.body().is_empty(), ..Options::new(TIMEOUT, MAX_RESPONSE_BYTES) };
    let response = client.fetch(request, &options).await.context(shown.clone())?;
    ensure!(response.status().is_success(), "{shown}: unexpected {}", outbound::describe_status(&url, &response));
    serde_json::from_slice(response.body()).context(shown)
}

/// Returns when a JWT needs refreshing. The server verifies its signature.
fn expiry(token: &str) -> Option<Timestamp> {
    let claims = base64::prelude::BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let seconds = serde_json::from_slice::<Value>(&claims).ok()?["exp"].as_f64()?;
    Timestamp::from_second((seconds - EXPIRY_MARGIN_SECONDS) as i64).ok()
}

/// Changes `key: old` to `key: "new"` in YAML or JSON text, and keeps everything else, including comments.
fn replace_value(text: &str, key: &str, old: &str, new: &str) -> String {
    let spellings = [format!("\"{old}\""), format!("'{old}'"), old.to_owned()];
    let replaced = |after_key: &str| {
        let value = after_key.trim_start_matches(['"', '\'']).strip_prefix(':')?.trim_start();
        let rest = spellings.iter().find_map(|spelling| value.strip_prefix(spelling.as_str()))?;
        let is_whole = !old.is_empty() && rest.chars().next().is_none_or(|next| " \t\r\n,}".contains(next));
        is_whole.then(|| format!("{}{}{rest}", &after_key[..after_key.len() - value.len()], Value::from(new)))
    };
    Vec::from_iter(text.split(key).map(|part| replaced(part).unwrap_or_else(|| part.to_owned()))).join(key)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_value_of_the_key_changes() {
        let text = "# a\r\nk: a\r\nx: {k: 'a', \"k\":\"a\"}\nk: ab\nname: a";
        let expected = "# a\r\nk: \"*\"\r\nx: {k: \"*\", \"k\":\"*\"}\nk: ab\nname: a";
        assert_eq!(super::replace_value(text, "k", "a", "*"), expected);
    }
}
