//! The options of a write, from the query or (for deletes) from the body.

use api::field::{Error, Path};
use api::{ApiError, ErrorList};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use schema::FieldValidation;
use serde_json::Value;

use crate::http::query::Query;

#[derive(Clone, Copy, Debug, Default)]
pub struct WriteOptions {
    pub dry_run: bool,
    pub field_validation: FieldValidation,
    /// Whether an apply takes over fields that other managers own.
    pub force: bool,
}

impl WriteOptions {
    /// `kind` names the type of the options in errors, such as `CreateOptions`.
    pub fn parse(query: &Query, kind: &str) -> Result<Self, ApiError> {
        let mut errors = ErrorList::new();
        let dry_run = parse_dry_run(query.all("dryRun"), &mut errors);
        let validation = query.get("fieldValidation").unwrap_or_default();
        let field_validation = FieldValidation::parse(validation).unwrap_or_else(|| {
            let supported = ["", "Ignore", "Strict", "Warn"];
            errors.push(Error::not_supported(&Path::new("fieldValidation"), validation, &supported));
            FieldValidation::Warn
        });
        check_manager(query.get("fieldManager").unwrap_or_default(), || Path::new("fieldManager"), &mut errors);
        require_valid("meta.k8s.io", kind, &errors)?;
        Ok(Self { dry_run, field_validation, force: false })
    }

    /// Parses the options of a patch other than an apply.
    pub fn of_patch(query: &Query) -> Result<Self, ApiError> {
        if query.get("force").is_some() {
            let errors = [Error::forbidden(&Path::new("force"), "may not be specified for non-apply patch")];
            require_valid("meta.k8s.io", "PatchOptions", &ErrorList::from_iter(errors))?;
        }
        Self::parse(query, "PatchOptions")
    }

    /// Parses the options of an apply, which requires a field manager.
    pub fn of_apply(query: &Query) -> Result<Self, ApiError> {
        if query.non_empty("fieldManager").is_none() {
            let errors = [Error::required(&Path::new("fieldManager"), "is required for apply patch")];
            require_valid("meta.k8s.io", "PatchOptions", &ErrorList::from_iter(errors))?;
        }
        Ok(Self { force: query.boolean("force"), ..Self::parse(query, "PatchOptions")? })
    }
}

/// Validates the name of a field manager, adding any errors to `errors`.
pub fn check_manager(manager: &str, path: impl Fn() -> Path, errors: &mut ErrorList) {
    if manager.len() > MAX_MANAGER_LENGTH {
        errors.push(Error::too_long(&path(), MAX_MANAGER_LENGTH));
    }
    if let Some((at, c)) = manager.char_indices().find(|(_, c)| c.is_control() || c.is_whitespace() && *c != ' ') {
        let why = format!("invalid character U+{:04X} (at position {at})", u32::from(c));
        errors.push(Error::invalid(&path(), manager, &why));
    }
}

pub const MAX_MANAGER_LENGTH: usize = 128;

fn parse_dry_run<'a>(values: impl Iterator<Item = &'a str>, errors: &mut ErrorList) -> bool {
    let values: Vec<&str> = values.collect();
    if values.iter().any(|value| *value != "All") {
        errors.push(Error::not_supported(&Path::new("dryRun"), values, &["All"]));
        return false;
    }
    !values.is_empty()
}

fn require_valid(group: &str, kind: &str, errors: &ErrorList) -> Result<(), ApiError> {
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid(group, kind, "", errors)) }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Propagation {
    /// The kind's default policy.
    #[default]
    Default,
    Background,
    Foreground,
    Orphan,
}

#[derive(Clone, Debug, Default)]
pub struct Deletion {
    pub dry_run: bool,
    pub grace_period_seconds: Option<i64>,
    pub propagation: Propagation,
    /// With `orphanDependents: false`, a deletion that is still pending responds with 202.
    pub orphan_dependents: Option<bool>,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
}

impl Deletion {
    /// Reads the options from the body, or from the query if there is no body, as upstream does.
    pub fn parse(body: &[u8], query: &Query) -> Result<Self, ApiError> {
        let options = if matches!(body.trim_ascii(), b"" | b"null") {
            from_query(query)?
        } else {
            let mut value: Value = serde_json::from_slice(body)
                .map_err(|e| ApiError::bad_request(format!("couldn't get version/kind; json parse error: {e}")))?;
            let kind = value["kind"].as_str().filter(|kind| !kind.is_empty()).unwrap_or("DeleteOptions");
            if kind != "DeleteOptions" {
                return Err(ApiError::bad_request(format!(
                    "decoded object cannot be converted to DeleteOptions: {kind}"
                )));
            }
            if let Some(map) = value.as_object_mut() {
                map.remove("kind");
                map.remove("apiVersion");
            }
            serde_json::from_value(value).map_err(|e| ApiError::bad_request(e.to_string()))?
        };
        Self::validated(options)
    }

    /// Returns the options that webhooks and policies see, with the propagation field that the client used.
    pub fn to_admission_options(&self) -> Value {
        let policy = match self.propagation {
            Propagation::Default => None,
            Propagation::Background => Some("Background"),
            Propagation::Foreground => Some("Foreground"),
            Propagation::Orphan => Some("Orphan"),
        };
        let options = DeleteOptions {
            api_version: Some("meta.k8s.io/v1".to_owned()),
            kind: Some("DeleteOptions".to_owned()),
            dry_run: self.dry_run.then(|| vec!["All".to_owned()]),
            grace_period_seconds: self.grace_period_seconds,
            orphan_dependents: self.orphan_dependents,
            propagation_policy: policy.filter(|_| self.orphan_dependents.is_none()).map(str::to_owned),
            preconditions: (self.uid.is_some() || self.resource_version.is_some())
                .then(|| Preconditions { uid: self.uid.clone(), resource_version: self.resource_version.clone() }),
            ..DeleteOptions::default()
        };
        serde_json::to_value(options).expect("options are plain strings and numbers")
    }

    fn validated(options: DeleteOptions) -> Result<Self, ApiError> {
        let mut errors = ErrorList::new();
        let dry_run = parse_dry_run(options.dry_run.iter().flatten().map(String::as_str), &mut errors);
        let path = Path::new("propagationPolicy");
        if options.propagation_policy.is_some() && options.orphan_dependents.is_some() {
            let why = "orphanDependents and deletionPropagation cannot be both set";
            errors.push(Error::invalid(&path, options.propagation_policy.clone(), why));
        }
        let propagation = match (options.propagation_policy.as_deref(), options.orphan_dependents) {
            (None, None) => Propagation::Default,
            (None, Some(true)) | (Some("Orphan"), _) => Propagation::Orphan,
            (None, Some(false)) | (Some("Background"), _) => Propagation::Background,
            (Some("Foreground"), _) => Propagation::Foreground,
            (Some(other), _) => {
                errors.push(Error::not_supported(&path, other, &["Foreground", "Background", "Orphan", "nil"]));
                Propagation::Default
            }
        };
        require_valid("meta.k8s.io", "DeleteOptions", &errors)?;
        let Preconditions { uid, resource_version } = options.preconditions.unwrap_or_default();
        Ok(Self {
            dry_run,
            grace_period_seconds: options.grace_period_seconds,
            propagation,
            orphan_dependents: options.orphan_dependents,
            uid,
            resource_version,
        })
    }
}

fn from_query(query: &Query) -> Result<DeleteOptions, ApiError> {
    let dry_run: Vec<String> = query.all("dryRun").map(str::to_owned).collect();
    Ok(DeleteOptions {
        dry_run: (!dry_run.is_empty()).then_some(dry_run),
        grace_period_seconds: query.integer("gracePeriodSeconds")?,
        propagation_policy: query.get("propagationPolicy").map(str::to_owned),
        preconditions: Some(Preconditions {
            uid: query.non_empty("uid").map(str::to_owned),
            resource_version: query.non_empty("resourceVersion").map(str::to_owned),
        }),
        orphan_dependents: query.get("orphanDependents").map(|_| query.boolean("orphanDependents")),
        ..DeleteOptions::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, expected: Result<bool, &str>) {
        let got = WriteOptions::parse(&Query::parse(query), "CreateOptions").map(|o| o.dry_run);
        assert_eq!(got.map_err(|e| e.to_string()), expected.map_err(str::to_owned));
    }

    #[test]
    fn dry_runs() {
        check("", Ok(false));
        check("dryRun=All", Ok(true));
        assert!(WriteOptions::parse(&Query::parse("dryRun="), "CreateOptions").is_err(), "it would be written");
        check(
            "dryRun=Some",
            Err(
                r#"CreateOptions.meta.k8s.io "" is invalid: dryRun: Unsupported value: ["Some"]: supported values: "All""#,
            ),
        );
    }

    #[test]
    fn a_manager_is_printable() {
        check("fieldManager=a+b", Ok(false));
        let error = WriteOptions::parse(&Query::parse("fieldManager=a%C2%A0"), "CreateOptions").expect_err("refused");
        assert!(error.to_string().ends_with("invalid character U+00A0 (at position 1)"), "{error}");
    }

    #[test]
    fn deletions() {
        let parse = |body: &str, query: &str| Deletion::parse(body.as_bytes(), &Query::parse(query));
        let body = r#"{"kind":"DeleteOptions","apiVersion":"v1","gracePeriodSeconds":0,"propagationPolicy":"Foreground",
            "preconditions":{"uid":"u"}}"#;
        let got = parse(body, "propagationPolicy=Orphan").expect("valid");
        assert_eq!(
            (got.propagation, got.grace_period_seconds, got.uid.as_deref()),
            (Propagation::Foreground, Some(0), Some("u"))
        );
        assert_eq!(parse("", "propagationPolicy=Orphan").expect("valid").propagation, Propagation::Orphan);
        assert!(parse(r#"{"kind":""}"#, "").is_ok() && parse("", "propagationPolicy=").is_err());
        assert_eq!(parse("{}", "").expect("valid").propagation, Propagation::Default);
        assert_eq!(parse(r#"{"propagationPolicy":"Maybe"}"#, "").expect_err("refused").code(), 422);
        assert_eq!(parse(r#"{"propagationPolicy":""}"#, "").expect_err("refused").code(), 422);
        assert_eq!(parse(r#"{"kind":"Pod"}"#, "").expect_err("refused").code(), 400);
    }
}
