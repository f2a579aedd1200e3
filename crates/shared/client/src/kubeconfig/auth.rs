//! Selects the authentication method of a kubeconfig user.

use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::{SignedDuration, Timestamp};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::file::AuthInfo;
use super::sources::{Credentials, ReferencedFiles};
use super::{exec, oidc};
use crate::outbound::{Credential, CredentialSource, User, basic_auth};

const REREAD_FILES_AFTER: SignedDuration = SignedDuration::from_secs(60);
const ESCAPED_IN_HEADER_NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Returns the static credentials and the whole user. As in client-go, static credentials take precedence over `exec`.
pub fn resolve_user(
    name: &str,
    info: &AuthInfo,
    sources: &mut ReferencedFiles,
    kubeconfigs: &[PathBuf],
    cluster: Option<Value>,
) -> anyhow::Result<(Credentials, User)> {
    let credentials = sources.credentials(info)?;
    let fixed = static_credential(info, &credentials)?;
    let has_files = [&info.token_file, &info.client_certificate].iter().any(|file| file.get().is_some());
    let mut user = match (&info.exec, &info.auth_provider) {
        (Some(_), Some(_)) if fixed.is_empty() => bail!("auth-provider cannot be combined with exec"),
        (Some(config), None) if fixed.is_empty() => {
            User::from_source(exec::Plugin::new(config.clone(), &sources.base, cluster).context("exec")?)
        }
        (None, Some(provider)) if provider.name.as_str() == "oidc" && fixed.authorization.is_none() => {
            User::from_source(oidc::Provider::new(
                name,
                kubeconfigs,
                provider.config.clone().unwrap_or_default(),
                fixed,
            ))
        }
        (None, Some(provider)) if fixed.is_empty() => {
            bail!("no auth-provider named {:?}: use oidc or an exec credential plugin", provider.name.as_str())
        }
        _ if has_files => {
            User::from_source(CredentialFiles { info: info.clone(), base: sources.base.clone(), last: fixed })
        }
        _ => User::fixed(fixed),
    };
    user.impersonation = impersonation(info).context("invalid impersonation")?;
    Ok((credentials, user))
}

fn static_credential(info: &AuthInfo, credentials: &Credentials) -> anyhow::Result<Credential> {
    let mut credential = Credential::new(credentials.identity.clone(), credentials.token.as_deref())?;
    if let Some(name) = info.username.get() {
        credential.authorization.get_or_insert_with(|| basic_auth(name, info.password.as_str()));
    }
    Ok(credential)
}

fn impersonation(info: &AuthInfo) -> anyhow::Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    let mut add = |suffix: &str, value: &str| {
        headers.try_append(
            HeaderName::try_from(format!("impersonate-{suffix}"))?,
            HeaderValue::from_bytes(value.as_bytes())?,
        )?;
        anyhow::Ok(())
    };
    info.as_user.get().into_iter().try_for_each(|name| add("user", name))?;
    info.as_uid.get().into_iter().try_for_each(|uid| add("uid", uid))?;
    info.as_groups.iter().flatten().try_for_each(|group| add("group", group))?;
    for (key, values) in info.as_user_extra.iter().flatten() {
        let suffix = format!("extra-{}", utf8_percent_encode(key, ESCAPED_IN_HEADER_NAME));
        values.iter().try_for_each(|value| add(&suffix, value))?;
    }
    ensure!(headers.is_empty() || info.as_user.get().is_some(), "as-uid, as-groups and as-user-extra require `as`");
    Ok(headers)
}

/// A token or client certificate in files that may be rotated.
struct CredentialFiles {
    info: AuthInfo,
    base: PathBuf,
    last: Credential,
}

impl CredentialSource for CredentialFiles {
    fn fetch(&mut self) -> BoxFuture<'_, anyhow::Result<Credential>> {
        let read = ReferencedFiles::new(self.base.clone()).credentials(&self.info);
        match read.and_then(|credentials| static_credential(&self.info, &credentials)) {
            Ok(credential) => self.last = credential,
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "failed to reload credentials; keeping the previous ones");
            }
        }
        self.last.expires = Some(Timestamp::now() + REREAD_FILES_AFTER);
        Box::pin(std::future::ready(Ok(self.last.clone())))
    }
}
