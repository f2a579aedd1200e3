//! Secret. Its type decides which keys are required. `stringData` is write-only and is never stored.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

use super::config_map::{MARKED_IMMUTABLE, MAX_BYTES};
use crate::defaults::fill_text;
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, check_name, immutable_text, names, text};

pub struct Rules;

impl Strategy for Rules {
    type Object = Secret;

    // Defaulting has already set the type.
    const PREPARE_CHANGES_OBJECT: bool = false;

    fn default(&self, object: &mut Secret) {
        fill_text(&mut object.type_, "Opaque");
        if let Some(strings) = object.string_data.take() {
            let data = object.data.get_or_insert_default();
            data.extend(strings.into_iter().map(|(key, value)| (key, ByteString(value.into_bytes()))));
        }
    }

    fn prepare_update(&self, new: &mut Secret, old: &Secret, _ctx: &Context) {
        fill_text(&mut new.type_, text(&old.type_));
    }

    fn validate_create(&self, object: &Secret, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let at = Path::new("data");
        let mut total = 0;
        for (key, value) in object.data.iter().flatten() {
            check_name(key, names::config_map_key, &at.key(key), &mut errs);
            total += value.0.len();
        }
        if total > MAX_BYTES {
            errs.push(Error::too_long(&at, MAX_BYTES));
        }
        validate_by_type(object, &at, &mut errs);
        errs
    }

    fn warnings(&self, object: &Secret) -> Vec<String> {
        let Some(data) = object.data.as_ref().filter(|_| text(&object.type_) == "kubernetes.io/tls") else {
            return Vec::new();
        };
        let pem =
            |key: &str| data.get(key).map(|value| String::from_utf8_lossy(&value.0).into_owned()).unwrap_or_default();
        let pair = pki::CertAndKey { cert_pem: pem("tls.crt"), key_pem: pem("tls.key") };
        Vec::from_iter(key_pair_error(&pair).map(|why| format!("tls: {why}")))
    }

    fn validate_update(&self, new: &Secret, old: &Secret, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        immutable_text(&new.type_, &old.type_, &Path::new("type"), &mut errs);
        if old.immutable == Some(true) {
            if new.immutable != Some(true) {
                errs.push(Error::forbidden(&Path::new("immutable"), MARKED_IMMUTABLE));
            }
            if new.data.clone().unwrap_or_default() != old.data.clone().unwrap_or_default() {
                errs.push(Error::forbidden(&Path::new("data"), MARKED_IMMUTABLE));
            }
        }
        errs.extend(self.validate_create(new, ctx));
        errs
    }
}

/// Returns why the certificate and key could not be used for TLS.
fn key_pair_error(pair: &pki::CertAndKey) -> Option<&'static str> {
    const ANY: &str = "-----BEGIN ";
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
    const KEY: &str = "PRIVATE KEY-----";
    const SWITCHED: &str = "failed to find certificate PEM data in certificate input, but did find a private key; \
        PEM inputs may have been switched";
    let (cert, key) = (&pair.cert_pem, &pair.key_pem);
    let problems = [
        (!cert.contains(ANY), "failed to find any PEM data in certificate input"),
        (!cert.contains(CERTIFICATE) && cert.contains(KEY), SWITCHED),
        (!key.contains(ANY), "failed to find any PEM data in key input"),
        (
            !key.contains(KEY) && key.contains(CERTIFICATE),
            "found a certificate rather than a key in the PEM for the private key",
        ),
        (!pair.is_matched() && pki::inspect::facts(cert).is_ok(), "private key does not match public key"),
    ];
    problems.into_iter().find_map(|(found, why)| found.then_some(why))
}

fn validate_by_type(object: &Secret, at: &Path, errs: &mut ErrorList) {
    let value = |key: &str| object.data.as_ref().and_then(|d| d.get(key));
    let require = |key: &str, errs: &mut ErrorList| {
        if value(key).is_none() {
            errs.push(Error::required(&at.key(key), ""));
        }
    };
    match text(&object.type_) {
        "kubernetes.io/service-account-token" => validate_service_account(object, errs),
        "kubernetes.io/dockercfg" => validate_docker_config(object, ".dockercfg", at, errs),
        "kubernetes.io/dockerconfigjson" => validate_docker_config(object, ".dockerconfigjson", at, errs),
        "kubernetes.io/basic-auth" if value("username").is_none() && value("password").is_none() => {
            require("username", errs);
            require("password", errs);
        }
        "kubernetes.io/ssh-auth" if value("ssh-privatekey").is_none_or(|v| v.0.is_empty()) => {
            errs.push(Error::required(&at.key("ssh-privatekey"), ""));
        }
        "kubernetes.io/tls" => {
            require("tls.crt", errs);
            require("tls.key", errs);
        }
        _ => {}
    }
}

fn validate_service_account(object: &Secret, errs: &mut ErrorList) {
    const NAME: &str = "kubernetes.io/service-account.name";
    let named = object.metadata.annotations.as_ref().and_then(|a| a.get(NAME)).is_some_and(|n| !n.is_empty());
    if !named {
        errs.push(Error::required(&Path::new("metadata").child("annotations").key(NAME), ""));
    }
}

fn validate_docker_config(object: &Secret, key: &str, at: &Path, errs: &mut ErrorList) {
    let Some(value) = object.data.as_ref().and_then(|d| d.get(key)) else {
        errs.push(Error::required(&at.key(key), ""));
        return;
    };
    // serde's error for a wrong type would quote the secret.
    let wrong_type =
        |go_type: &str| format!("json: cannot unmarshal {go_type} into Go value of type map[string]interface {{}}");
    let why = match serde_json::from_slice::<Value>(&value.0) {
        Ok(Value::Null | Value::Object(_)) => return,
        Ok(Value::String(_)) => wrong_type("string"),
        Ok(Value::Number(_)) => wrong_type("number"),
        Ok(Value::Bool(_)) => wrong_type("bool"),
        Ok(Value::Array(_)) => wrong_type("array"),
        Err(error) => schema::syntax_error(&value.0).unwrap_or_else(|| error.to_string()),
    };
    errs.push(Error::invalid(&at.key(key), "<secret contents redacted>", &why));
}
