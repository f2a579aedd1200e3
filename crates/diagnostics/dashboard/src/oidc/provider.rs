//! Recognizes identity providers by their discovery documents, and chooses the sign-in request that each one needs.
//!
//! Except for Dex and `oidc-provider`, the defaults follow the providers' documentation and client libraries.

use super::issuer::Metadata;

/// What OpenID Connect Core defines for a user's name, email address and refresh token.
const STANDARD_SCOPES: [&str; 3] = ["email", "profile", "offline_access"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// Adds the `groups` claim only for the scope of that name.
    Dex,
    /// Entra ID's v1 endpoints ignore scopes in the sign-in request, and expect a `resource`.
    EntraV1,
    /// Refuses `offline_access`. It issues a refresh token for `access_type=offline`, and only after a consent page.
    Google,
    /// Issues refresh tokens without `offline_access`, which since 26.1 removes the browser's new SSO session.
    /// It lists all scopes of the realm, but refuses those that are not assigned to the client, so `groups` is unsafe.
    Keycloak,
    Other,
}

/// The parts of an authorization request that depend on the provider and the flags.
#[derive(Debug)]
pub struct SignInRequest {
    pub scopes: Vec<String>,
    pub parameters: Vec<(String, String)>,
}

impl Provider {
    pub fn of(metadata: &Metadata) -> Self {
        let Metadata { issuer, authorization_endpoint, jwks_uri, scopes_supported, .. } = metadata;
        // AD FS also sets `microsoft_multi_refresh_token`, but lists more scopes than Entra ID v1.
        let is_entra_v1 = metadata.microsoft_multi_refresh_token && *scopes_supported == ["openid"];
        let has_dex_paths = jwks_uri.strip_prefix(issuer.trim_end_matches('/')) == Some("/keys")
            && authorization_endpoint.as_str().ends_with("/auth");
        if issuer == "https://accounts.google.com" {
            Self::Google
        } else if is_entra_v1 || issuer.starts_with("https://sts.windows.net/") {
            Self::EntraV1
        } else if authorization_endpoint.as_str().ends_with("/protocol/openid-connect/auth") {
            Self::Keycloak
        } else if has_dex_paths && scopes_supported.iter().any(|scope| scope == "groups") {
            Self::Dex
        } else {
            Self::Other
        }
    }

    fn default_scopes(self) -> &'static [&'static str] {
        match self {
            Self::Dex => &["email", "profile", "offline_access", "groups"],
            Self::EntraV1 => &[],
            Self::Google | Self::Keycloak => &["email", "profile"],
            Self::Other => &STANDARD_SCOPES,
        }
    }

    fn default_parameters(self, client_id: &str) -> Vec<(&'static str, &str)> {
        match self {
            Self::EntraV1 => vec![("resource", client_id)],
            Self::Google => vec![("access_type", "offline"), ("prompt", "consent")],
            Self::Dex | Self::Keycloak | Self::Other => Vec::new(),
        }
    }

    /// The `scope` of token requests. Without it, Entra ID v1 may return an unsigned ID token, or none on a refresh.
    pub fn token_scope(self) -> Option<&'static str> {
        (self == Self::EntraV1).then_some("openid")
    }
}

/// Combines `--oidc-scopes` and `--oidc-auth-param` with the provider's defaults. With `scopes`, no default applies.
pub fn sign_in_request(
    metadata: &Metadata,
    client_id: &str,
    scopes: Option<&[String]>,
    parameters: &[(String, String)],
) -> SignInRequest {
    let mut request = SignInRequest { scopes: vec!["openid".to_owned()], parameters: parameters.to_vec() };
    if let Some(scopes) = scopes {
        let scopes = scopes.iter().map(|scope| scope.trim()).filter(|scope| !["", "openid"].contains(scope));
        request.scopes.extend(scopes.map(str::to_owned));
        return request;
    }
    let (provider, listed) = (Provider::of(metadata), &metadata.scopes_supported);
    // The list is optional, and some providers put only the required scope in it.
    let is_supported = |scope: &String| listed.contains(scope) || listed.iter().all(|other| other == "openid");
    request.scopes.extend(provider.default_scopes().iter().map(|&scope| scope.to_owned()).filter(is_supported));
    for (name, value) in provider.default_parameters(client_id) {
        if parameters.iter().all(|(given, _)| given != name) {
            request.parameters.push((name.to_owned(), value.to_owned()));
        }
    }
    request
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn metadata(issuer: &str, authorization_path: &str, scopes: &str) -> Metadata {
        let document = json!({
            "issuer": issuer,
            "authorization_endpoint": format!("https://a.test{authorization_path}"),
            "token_endpoint": "https://a.test/token",
            "jwks_uri": format!("{issuer}/keys"),
            "scopes_supported": scopes.split_whitespace().collect::<Vec<_>>(),
            "microsoft_multi_refresh_token": authorization_path.contains("oauth2/authorize"),
        });
        serde_json::from_value(document).expect("a discovery document")
    }

    fn describe(request: SignInRequest) -> String {
        let parameters = request.parameters.into_iter().map(|(name, value)| format!("{name}={value}"));
        request.scopes.into_iter().chain(parameters).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn defaults_follow_the_provider() {
        let (basic, standard) = ("openid email profile", "openid email profile offline_access");
        let with_groups = "openid email profile offline_access groups";
        let offline = "openid email profile access_type=offline prompt=consent";
        for (issuer, path, listed, expected) in [
            ("https://a.test/dex", "/dex/auth", with_groups, with_groups),
            ("https://a.test/realms/r", "/realms/r/protocol/openid-connect/auth", with_groups, basic),
            ("https://accounts.google.com", "/o/oauth2/v2/auth", basic, offline),
            ("https://sts.windows.net/t/", "/t/oauth2/authorize", "openid", "openid resource=c"),
            ("https://sts.chinacloudapi.cn/t/", "/t/oauth2/authorize", "openid", "openid resource=c"),
            ("https://login.microsoftonline.com/t/v2.0", "/t/oauth2/v2.0/authorize", standard, standard),
            ("https://a.test/adfs", "/adfs/oauth2/authorize/", basic, basic),
            ("https://a.test", "/authorize", with_groups, standard),
            ("https://a.test", "/authorize", "openid email phone", "openid email"),
            ("https://a.test", "/authorize", "openid", standard),
            ("https://a.test", "/authorize", "", standard),
        ] {
            let request = sign_in_request(&metadata(issuer, path, listed), "c", None, &[]);
            assert_eq!(describe(request), expected, "{issuer} lists {listed:?}");
        }
    }

    #[test]
    fn flags_override_the_defaults() {
        let google = metadata("https://accounts.google.com", "/o/oauth2/v2/auth", "openid email profile");
        let prompt = [("prompt".to_owned(), "login".to_owned())];
        let request = |scopes: Option<&[String]>| describe(sign_in_request(&google, "c", scopes, &prompt));
        assert_eq!(request(None), "openid email profile prompt=login access_type=offline");
        assert_eq!(request(Some(&[" unlisted".to_owned(), "openid".to_owned()])), "openid unlisted prompt=login");
        assert_eq!(request(Some(&[String::new()])), "openid prompt=login");
    }
}
