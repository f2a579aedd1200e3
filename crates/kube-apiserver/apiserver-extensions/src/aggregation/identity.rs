//! Passes the user to another API server in front proxy headers, which it trusts because of this server's certificate.

use api::ApiError;
use apiserver_auth::authn::request_header::Rules;
use apiserver_model::user::User;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

const PREFIX: &str = "x-remote-";
/// The characters that are not allowed in a header name, and the escape character.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'%')
    .add(b'(')
    .add(b')')
    .add(b',')
    .add(b'/')
    .add(b':')
    .add(b';')
    .add(b'<')
    .add(b'=')
    .add(b'>')
    .add(b'?')
    .add(b'@')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'{')
    .add(b'}');

/// Removes front proxy headers that the client has sent, including those that flags name, because the backend might
/// trust them.
pub fn remove_headers(headers: &mut HeaderMap, rules: Option<&Rules>) {
    let is_trusted =
        |name: &str| name.starts_with(PREFIX) || rules.is_some_and(|rules| is_configured_header(name, rules));
    let names: Vec<HeaderName> = headers.keys().filter(|name| is_trusted(name.as_str())).cloned().collect();
    names.iter().for_each(|name| drop(headers.remove(name)));
}

fn is_configured_header(header: &str, rules: &Rules) -> bool {
    rules.user.iter().chain(&rules.uid).chain(&rules.groups).any(|name| name.eq_ignore_ascii_case(header))
        || rules.extra.iter().any(|prefix| header.starts_with(&prefix.to_lowercase()))
}

/// Sets the headers for `user`, replacing any that the client has sent.
pub(crate) fn set_headers(headers: &mut HeaderMap, user: &User) -> Result<(), ApiError> {
    // Without a name in the headers, the request would be made as the front proxy.
    if user.name.is_empty() {
        return Err(ApiError::unauthorized());
    }
    // Headers named in `Connection` are dropped at the next hop, so the client must not be able to name these.
    if headers.remove(header::CONNECTION).is_some() && headers.contains_key(header::UPGRADE) {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    remove_headers(headers, None);
    let mut add = |name: &str, text: &str| {
        let name = HeaderName::try_from(format!("{PREFIX}{name}")).map_err(ApiError::internal)?;
        headers.append(name, HeaderValue::from_bytes(text.as_bytes()).map_err(ApiError::internal)?);
        Ok::<_, ApiError>(())
    };
    add("user", &user.name)?;
    if !user.uid.is_empty() {
        add("uid", &user.uid)?;
    }
    for group in &user.groups {
        add("group", group)?;
    }
    for (key, values) in &user.extra {
        let name = format!("extra-{}", utf8_percent_encode(&key.to_lowercase(), ESCAPED));
        values.iter().try_for_each(|value| add(&name, value))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_set_or_drop_identity_headers() {
        let mut headers = HeaderMap::new();
        headers.insert("x-remote-user", HeaderValue::from_static("root"));
        headers.insert("x-remote-extra-a", HeaderValue::from_static("b"));
        headers.insert("accept", HeaderValue::from_static("*/*"));
        headers.insert("connection", HeaderValue::from_static("X-Remote-User, X-Remote-Group"));
        let user = User {
            name: "ann".to_owned(),
            groups: vec!["one".to_owned(), "two".to_owned()],
            extra: [("example.com/Scope%".to_owned(), vec!["x".to_owned()])].into(),
            ..User::default()
        };
        set_headers(&mut headers, &user).expect("plain text");
        let mut names: Vec<String> =
            headers.iter().map(|(name, value)| format!("{name}={}", value.to_str().expect("text"))).collect();
        names.sort();
        let expected = [
            "accept=*/*",
            "x-remote-extra-example.com%2fscope%25=x",
            "x-remote-group=one",
            "x-remote-group=two",
            "x-remote-user=ann",
        ];
        assert_eq!(names, expected);
    }

    #[test]
    fn headers_that_flags_name_are_not_passed_on() {
        let [user, uid, groups, extra] = ["Who", "Id", "Team", "More-"].map(|name| vec![name.to_owned()]);
        let rules = Rules { ca: "ca".into(), allowed: Vec::new(), user, uid, groups, extra };
        let names = ["who", "id", "team", "more-a", "x-remote-user", "other"].map(HeaderName::from_static);
        let mut headers = HeaderMap::from_iter(names.map(|name| (name, HeaderValue::from_static("x"))));
        remove_headers(&mut headers, Some(&rules));
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["other"]);
    }
}
