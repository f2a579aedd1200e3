//! AdmissionReview: the request to a webhook, and the decoding of its response.

use api::ApiError;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde::Deserialize;
use serde_json::{Map, Value, json};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    V1,
    V1beta1,
}

impl Version {
    /// Returns the first of a webhook's versions that this server supports.
    pub fn of(listed: &[String]) -> Option<Self> {
        listed.iter().find_map(|version| match version.as_str() {
            "v1" => Some(Self::V1),
            "v1beta1" => Some(Self::V1beta1),
            _ => None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::V1 => "admission.k8s.io/v1",
            Self::V1beta1 => "admission.k8s.io/v1beta1",
        }
    }
}

pub fn encode(version: Version, request: &Value) -> Vec<u8> {
    json!({"kind": "AdmissionReview", "apiVersion": version.name(), "request": request}).to_string().into_bytes()
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Review {
    api_version: Option<String>,
    kind: Option<String>,
    response: Option<Response>,
}

/// Null is accepted for every field, as in Go. If it were an error, the denial of a webhook with `failurePolicy:
/// Ignore` would be ignored.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    status: Option<Map<String, Value>>,
    patch: Option<String>,
    patch_type: Option<String>,
    warnings: Option<Vec<Option<String>>>,
    audit_annotations: Option<Map<String, Value>>,
}

#[derive(Debug)]
pub struct Verdict {
    pub allowed: bool,
    pub status: Option<Status>,
    /// The patch operations, not validated yet. Empty for a denial.
    pub patch: Vec<Map<String, Value>>,
    pub warnings: Vec<String>,
    pub audit_annotations: Map<String, Value>,
}

/// Decodes and validates the response to the request `uid`.
pub fn decode(bytes: &[u8], version: Version, uid: &str, mutating: bool) -> Result<Verdict, String> {
    let review: Review = serde_json::from_slice(bytes).map_err(|e| format!("json parse error: {e}"))?;
    let response = review.response.ok_or("webhook response was absent")?;
    if version == Version::V1 {
        let [answered, found, kind] = [response.uid, review.api_version, review.kind].map(Option::unwrap_or_default);
        if answered != uid {
            return Err(format!("expected response.uid={uid:?}, got {answered:?}"));
        }
        let wanted = version.name();
        if found != wanted || kind != "AdmissionReview" {
            return Err(format!(
                "expected webhook response of {wanted}, Kind=AdmissionReview, got {found}, Kind={kind}"
            ));
        }
    }
    let allowed = response.allowed == Some(true);
    let patch =
        match (response.patch.filter(|patch| !patch.is_empty()), response.patch_type.filter(|of| !of.is_empty())) {
            (None, None) => None,
            _ if !mutating && version == Version::V1beta1 => None,
            _ if !mutating => {
                return Err("validating webhook may not return response.patch or response.patchType".to_owned());
            }
            (patch, _) if version == Version::V1beta1 => patch,
            (Some(patch), Some(of)) if of == "JSONPatch" || !allowed => Some(patch),
            (Some(_), None) => return Err("webhook returned response.patch but not response.patchType".to_owned()),
            (None, Some(_)) => return Err("webhook returned response.patchType but not response.patch".to_owned()),
            (Some(_), Some(of)) => return Err(format!("webhook returned invalid response.patchType of {of:?}")),
        };
    Ok(Verdict {
        allowed,
        status: response.status.map(status),
        patch: patch.as_deref().filter(|_| allowed).map(decode_patch_operations).transpose()?.unwrap_or_default(),
        warnings: response.warnings.into_iter().flatten().flatten().collect(),
        audit_annotations: response.audit_annotations.unwrap_or_default(),
    })
}

/// Keeps the fields that are valid in a Status. Invalid ones, such as an empty `kind`, do not affect the verdict.
fn status(mut fields: Map<String, Value>) -> Status {
    fields.retain(|name, value| serde_json::from_value::<Status>(json!({name.as_str(): value})).is_ok());
    serde_json::from_value(fields.into()).unwrap_or_default()
}

fn decode_patch_operations(patch: &str) -> Result<Vec<Map<String, Value>>, String> {
    let bytes = gosyntax::base64(patch).map_err(|e| format!("response.patch: {e}"))?;
    serde_json::from_slice(&bytes).map(Option::unwrap_or_default).map_err(|e| format!("response.patch: {e}"))
}

/// Returns the client's error for a webhook's denial.
pub fn denied(webhook: &str, status: Option<Status>) -> ApiError {
    let mut status = status.unwrap_or_default();
    status.code = Some(status.code.filter(|code| *code >= 400).unwrap_or(400));
    status.status = Some("Failure".to_owned());
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let why = match given(&status.message).or_else(|| given(&status.reason)) {
        Some(why) => format!(": {why}"),
        None => " without explanation".to_owned(),
    };
    status.message = Some(format!("admission webhook {webhook:?} denied the request{why}"));
    ApiError::from(status)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;

    use super::*;

    fn check(response: Value, mutating: bool, expected: Result<(bool, usize), &str>) {
        let review = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});
        let answer = decode(review.to_string().as_bytes(), Version::V1, "u", mutating);
        let found = answer.map(|answer| (answer.allowed, answer.patch.len()));
        assert_eq!(found, expected.map_err(str::to_owned), "{review}");
    }

    #[test]
    fn answers() {
        let patch = base64::prelude::BASE64_STANDARD.encode(r#"[{"op": "add", "path": "/a", "value": 1}]"#);
        check(json!({"uid": "u", "allowed": true}), false, Ok((true, 0)));
        check(json!({"uid": "u"}), true, Ok((false, 0)));
        check(json!({"uid": "u", "allowed": true, "patch": patch, "patchType": "JSONPatch"}), true, Ok((true, 1)));
        check(
            json!({"uid": "u", "allowed": true, "patch": patch}),
            true,
            Err("webhook returned response.patch but not response.patchType"),
        );
        check(
            json!({"uid": "u", "allowed": true, "patch": patch, "patchType": "JSONPatch"}),
            false,
            Err("validating webhook may not return response.patch or response.patchType"),
        );
        check(json!({"uid": "v"}), true, Err(r#"expected response.uid="u", got "v""#));
        check(Value::Null, true, Err("webhook response was absent"));
    }

    #[test]
    fn a_denial_counts_despite_invalid_fields() {
        let broken = base64::prelude::BASE64_STANDARD.encode("[{");
        check(json!({"uid": "u", "allowed": null}), false, Ok((false, 0)));
        check(json!({"uid": "u", "allowed": false, "warnings": [null]}), false, Ok((false, 0)));
        check(json!({"uid": "u", "allowed": false, "patch": broken, "patchType": "JSONPatch"}), true, Ok((false, 0)));
        check(json!({"uid": "u", "allowed": false, "patch": broken, "patchType": "Other"}), true, Ok((false, 0)));
        let odd = json!({"kind": "", "apiVersion": "meta.k8s.io/v1", "message": "no", "details": {"causes": [null]}});
        check(json!({"uid": "u", "status": odd}), false, Ok((false, 0)));
        assert_eq!(status(serde_json::from_value(odd).expect("an object")).message.as_deref(), Some("no"));
    }

    #[test]
    fn refusals() {
        let check = |status: Value, code: u16, expected: &str| {
            let error = denied("a.b.c", serde_json::from_value(status).expect("a status"));
            assert_eq!((error.code(), error.to_string().as_str()), (code, expected));
        };
        check(Value::Null, 400, r#"admission webhook "a.b.c" denied the request without explanation"#);
        check(json!({"message": "no"}), 400, r#"admission webhook "a.b.c" denied the request: no"#);
        check(json!({"code": 403, "reason": "X"}), 403, r#"admission webhook "a.b.c" denied the request: X"#);
    }

    #[test]
    fn versions() {
        let of = |listed: &[&str]| Version::of(&listed.iter().map(|v| (*v).to_owned()).collect::<Vec<_>>());
        assert_eq!(of(&["v2", "v1beta1", "v1"]), Some(Version::V1beta1));
        assert_eq!(of(&["v1"]), Some(Version::V1));
        assert_eq!(of(&["v2"]), None);
    }
}
