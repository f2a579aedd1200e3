//! Prunes, defaults and validates custom resources by their CRD's schema, with upstream's error messages.
//!
//! The schema is [`structural`], so each field of an object corresponds to exactly one subschema.

mod checks;
mod compiled;
mod current;
mod defaults;
mod embedded;
mod lists;
mod metadata;
mod prune;
mod quick;
mod ratcheting;
mod rules;
pub mod structural;
mod typed;
mod unratcheted;

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use api::ErrorList;
use api::field::{Error, Kind, Path};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use serde_json::Value;

use crate::decode::{self, DecodeError, FieldValidation};
use crate::json_schema;
use crate::node::{Gvk, Node};
use compiled::{SharedSchemaParts, Subschema};
pub use defaults::TooManyDefaults;
use rules::Effort;

/// The schema of one version of a custom resource.
#[derive(Debug)]
pub struct Custom {
    gvk: Gvk,
    /// The schema of the fields that every object has: `apiVersion`, `kind` and `metadata`. Other fields are untyped.
    envelope: Node,
    compiled: OnceLock<Compiled>,
    /// The source of a schema that is [compiled on first use](Self::new_lazy).
    deferred: Option<UncompiledSchema>,
    has_ratcheted: AtomicBool,
}

#[derive(Debug)]
struct Compiled {
    /// The schema for server-side apply.
    node: Node,
    root: Subschema,
    has_rules: bool,
    has_embedded: bool,
    /// Whether the root or the spec has CEL rules.
    has_spec_rules: bool,
    is_simple: bool,
    /// Set if this only stands in for a schema that cannot be compiled.
    error: Option<BadSchema>,
}

impl Compiled {
    fn new(schema: &JSONSchemaProps, mut shared: SharedSchemaParts) -> Result<Self, BadSchema> {
        let root = Subschema::root(schema, &mut shared)?;
        Ok(Self {
            node: json_schema::node(schema),
            has_rules: root.has_rules(),
            has_embedded: root.has_embedded(),
            has_spec_rules: !root.rules.is_empty() || root.member("spec").is_some_and(Subschema::has_rules),
            is_simple: quick::is_simple(&root),
            root,
            error: None,
        })
    }

    /// Keeps all fields of stored objects, and makes every write invalid.
    fn broken(error: BadSchema) -> Self {
        let anything = JSONSchemaProps { x_kubernetes_preserve_unknown_fields: Some(true), ..Default::default() };
        let compiled = Self::new(&anything, SharedSchemaParts::default()).expect("it has no constraints");
        Self { error: Some(error), ..compiled }
    }
}

struct UncompiledSchema {
    load: Box<dyn Fn() -> serde_json::Result<JSONSchemaProps> + Send + Sync + UnwindSafe + RefUnwindSafe>,
    /// Holds the compiled patterns, so that the first use takes a time proportional to the schema's size.
    shared: SharedSchemaParts,
}

impl fmt::Debug for UncompiledSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deferred").finish_non_exhaustive()
    }
}

/// The reason why a schema cannot be compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {why}")]
pub struct BadSchema {
    pub path: String,
    pub why: String,
}

impl Custom {
    /// Compiles a schema. Without one, all fields except the metadata are pruned.
    pub fn new(gvk: Gvk, schema: Option<&JSONSchemaProps>) -> Result<Self, BadSchema> {
        let nothing = JSONSchemaProps { type_: Some("object".to_owned()), ..JSONSchemaProps::default() };
        let compiled = Compiled::new(schema.unwrap_or(&nothing), SharedSchemaParts::default())?;
        rules::parse_all(&compiled.root);
        Ok(Self::from_parts(gvk, compiled.into(), None))
    }

    /// Like [`Self::new`], but the schema is compiled on first use, and each CEL rule when an object first needs it.
    ///
    /// If the schema that `load` returns is given as `checked`, its errors are returned now. Otherwise they make every
    /// write invalid.
    pub fn new_lazy(
        gvk: Gvk,
        checked: Option<&JSONSchemaProps>,
        load: impl Fn() -> serde_json::Result<JSONSchemaProps> + Send + Sync + UnwindSafe + RefUnwindSafe + 'static,
    ) -> Result<Self, BadSchema> {
        let mut shared = SharedSchemaParts::default();
        checked.map(|schema| Subschema::root(schema, &mut shared)).transpose()?;
        Ok(Self::from_parts(gvk, OnceLock::new(), Some(UncompiledSchema { load: Box::new(load), shared })))
    }

    fn from_parts(gvk: Gvk, compiled: OnceLock<Compiled>, deferred: Option<UncompiledSchema>) -> Self {
        Self { gvk, envelope: json_schema::envelope(), compiled, deferred, has_ratcheted: AtomicBool::new(false) }
    }

    fn compiled(&self) -> &Compiled {
        self.compiled.get_or_init(|| {
            let UncompiledSchema { load, shared } = self.deferred.as_ref().expect("other schemas are compiled at once");
            let schema = load().map_err(|error| BadSchema { path: "openAPIV3Schema".into(), why: error.to_string() });
            schema.and_then(|schema| Compiled::new(&schema, shared.clone())).unwrap_or_else(Compiled::broken)
        })
    }

    fn root(&self) -> &Subschema {
        &self.compiled().root
    }

    /// Returns the schema for server-side apply.
    pub fn node(&self) -> &Node {
        &self.compiled().node
    }

    /// Reads an object that a client sent, as `decode_json` does for built-in kinds.
    pub fn decode_json(&self, bytes: &[u8], validation: FieldValidation) -> Result<(Value, Vec<String>), DecodeError> {
        let (object, found) = decode::decode_custom(bytes, &self.gvk, &self.envelope)?;
        // Duplicate fields are found in the whole body. Unknown ones are found here only in the metadata.
        let unknown = found.into_iter().filter(|warning| warning.starts_with("unknown"));
        let strict = decode::duplicate_fields(bytes).into_iter().chain(unknown).collect();
        self.prune_and_report(object, strict, validation).map(|read| self.without_nulls(read))
    }

    /// Like [`Self::decode_json`], for an object that is already parsed.
    pub fn decode_value(
        &self,
        value: &Value,
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), DecodeError> {
        let (object, unknown) = decode::decode_value(value, &self.gvk, &self.envelope, FieldValidation::Warn)?;
        self.prune_and_report(object, unknown, validation).map(|read| self.without_nulls(read))
    }

    /// Decodes the result of a server-side apply. Nulls that the schema does not allow are kept, for validation to
    /// reject.
    pub fn decode_applied(&self, value: &Value) -> Result<Value, DecodeError> {
        let (object, _) = decode::decode_value(value, &self.gvk, &self.envelope, FieldValidation::Ignore)?;
        let (mut object, _) = self.prune_and_report(object, Vec::new(), FieldValidation::Ignore)?;
        defaults::drop_untyped_nulls(&mut object, self.root());
        Ok(object)
    }

    fn without_nulls(&self, (mut object, warnings): (Value, Vec<String>)) -> (Value, Vec<String>) {
        defaults::drop_nulls(&mut object, self.root());
        (object, warnings)
    }

    fn prune_and_report(
        &self,
        mut object: Value,
        mut strict: Vec<String>,
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), DecodeError> {
        api::meta::normalize_whole_floats(&mut object);
        let undecodable = |cause: String| DecodeError::Unfit {
            found: self.gvk.kind.to_string(),
            version: self.gvk.version.to_string(),
            expected: self.gvk.kind.to_string(),
            cause,
        };
        let pruned = prune::prune(&mut object, self.root());
        if let Some(error) = pruned.malformed {
            return Err(undecodable(error.to_string()));
        }
        strict.extend(pruned.unknown);
        match validation {
            FieldValidation::Strict if !strict.is_empty() => {
                Err(undecodable(format!("strict decoding error: {}", strict.join(", "))))
            }
            FieldValidation::Warn => Ok((object, strict)),
            _ => Ok((object, Vec::new())),
        }
    }

    /// Applies defaults, including in place of nulls in fields that are not nullable.
    pub fn default(&self, object: &mut Value) -> Result<(), TooManyDefaults> {
        defaults::apply_defaults(object, self.root())
    }

    /// Prunes and defaults a stored object, which may have been written under another schema. If the defaults would
    /// make it too large, they are skipped, so that it can still be read and deleted.
    pub fn prune_and_default(&self, stored: &Value) -> Value {
        let pruned = || {
            let mut object = stored.clone();
            metadata::repair(&mut object);
            self.prune(&mut object);
            object
        };
        let mut object = pruned();
        self.default(&mut object).map_or_else(|_| pruned(), |()| object)
    }

    /// Returns true only if [`Self::prune_and_default`] would change nothing. It does not copy the object.
    pub fn is_pruned_and_defaulted(&self, stored: &Value) -> bool {
        stored["metadata"].as_object().is_none_or(metadata::is_well_formed) && current::is_current(stored, self.root())
    }

    /// Prunes an object that was converted from another version. It gets no defaults, which would mask values that the
    /// conversion lost.
    pub fn prune(&self, object: &mut Value) {
        prune::prune(object, self.root());
        defaults::drop_nulls(object, self.root());
    }

    /// Validates an object. `old` is its previous version in an update.
    pub fn validate(&self, object: &Value, old: Option<&Value>) -> ErrorList {
        self.add_list_and_rule_errors(self.check_values(object, old), object, old, Effort::Full)
    }

    fn check_values(&self, object: &Value, old: Option<&Value>) -> ErrorList {
        let mut errors = checks::check(object, old, self.root(), "");
        if old.is_none() {
            return errors;
        }
        let mut more = unratcheted::check_type_meta(object, self.root());
        if self.compiled().has_embedded {
            unratcheted::check_embedded_resources(object, self.root(), "", &mut more);
        }
        let more = more.iter().filter(|error| !errors.iter().any(|known| known == *error)).cloned().collect();
        errors.extend(more);
        errors
    }

    /// Validates a write to `/status`. Outside the status, only CEL rules and list types are checked.
    pub fn validate_status(&self, object: &Value, old: &Value) -> ErrorList {
        self.check_status(object, old, Effort::Full)
    }

    /// Like [`Self::is_valid_within_budget`], for a write to `/status`.
    pub fn is_status_valid_within_budget(&self, object: &Value, old: &Value) -> bool {
        self.is_cheap_to_validate(object, Some(old)) && self.check_status(object, old, Effort::Quick).is_empty()
    }

    /// Returns whether a CEL rule can make a write to `/status` fail because of the spec.
    pub fn status_reads_spec(&self) -> bool {
        self.compiled().has_spec_rules
    }

    fn check_status(&self, object: &Value, old: &Value, effort: Effort) -> ErrorList {
        let status = object.get("status").zip(self.root().member("status"));
        let errors = status
            .map(|(status, subschema)| checks::check_below(status, old.get("status"), subschema, &Path::new("status")));
        self.add_list_and_rule_errors(errors.unwrap_or_default(), object, Some(old), effort)
    }

    /// Validates within a small budget. If this returns false, the object is invalid or needs more time.
    pub fn is_valid_within_budget(&self, object: &Value, old: Option<&Value>) -> bool {
        self.is_cheap_to_validate(object, old)
            && self.add_list_and_rule_errors(self.check_values(object, old), object, old, Effort::Quick).is_empty()
    }

    fn is_cheap_to_validate(&self, object: &Value, old: Option<&Value>) -> bool {
        self.compiled().is_simple && quick::is_small(object) && old.is_none_or(quick::is_small)
    }

    /// Returns the rule violations that ratcheting allows, because the update does not change their values.
    pub fn ratcheted_errors(&self, object: &Value, old: &Value) -> ErrorList {
        self.check_rules(Effort::Full, object, Some(old)).ratcheted
    }

    /// Returns whether any validation has ratcheted a rule. For most kinds none does, and [`Self::ratcheted_errors`]
    /// can be skipped.
    pub fn has_ratcheted(&self) -> bool {
        self.has_ratcheted.load(Ordering::Relaxed)
    }

    fn add_list_and_rule_errors(
        &self,
        mut errors: ErrorList,
        object: &Value,
        old: Option<&Value>,
        effort: Effort,
    ) -> ErrorList {
        if let Some(error) = &self.compiled().error {
            let why = format!("the schema of the CustomResourceDefinition is invalid: {error}");
            errors.push(Error::forbidden(&Path::new("<nil>"), &why));
        }
        let repeats = |object| lists::check(object, self.root(), &Path::default());
        let repeated = repeats(object);
        // As upstream, duplicates are allowed anywhere if the old object had any.
        if !repeated.is_empty() && old.is_none_or(|old| repeats(old).is_empty()) {
            errors.extend(repeated);
        }
        if self.compiled().has_rules && errors.iter().any(blocks_rules) {
            errors.push(Error::invalid(&Path::new("<nil>"), Value::Null, UNCHECKED));
        } else if self.compiled().has_rules {
            let result = self.check_rules(effort, object, old);
            self.has_ratcheted.fetch_or(!result.ratcheted.is_empty(), Ordering::Relaxed);
            errors.extend(result.errors);
        }
        errors
    }

    /// Evaluates the CEL rules. The objects are copied only if a rule can read the fields that
    /// [`Self::with_names_only_metadata`] changes.
    fn check_rules(&self, effort: Effort, object: &Value, old: Option<&Value>) -> rules::RuleErrors {
        let root = self.root();
        let has_rules = |name| root.member(name).is_some_and(Subschema::has_rules);
        if root.rules.is_empty() && !["apiVersion", "kind", "metadata"].into_iter().any(has_rules) {
            return rules::check(effort, object, old, root);
        }
        let old = old.map(|old| self.with_names_only_metadata(old));
        rules::check(effort, &self.with_names_only_metadata(object), old.as_ref(), root)
    }

    /// Returns a copy whose metadata has only the names, as CEL rules see it.
    fn with_names_only_metadata(&self, object: &Value) -> Value {
        let others = object.as_object().into_iter().flatten().filter(|(name, _)| *name != "metadata");
        let (mut seen, meta) =
            (Value::from_iter(others.map(|(name, value)| (name, value.clone()))), &object["metadata"]);
        let names = ["name", "generateName"].into_iter().filter(|name| !meta[name].is_null());
        seen["metadata"] = names.map(|name| (name.to_owned(), meta[name].clone())).collect();
        seen["apiVersion"] = self.gvk.api_version().into();
        seen["kind"] = self.gvk.kind.as_ref().into();
        seen
    }
}

const UNCHECKED: &str = "some validation rules were not checked because the object was invalid; correct the existing errors to \
                         complete validation";

/// Returns whether an error prevents CEL rules from running. They rely on the schema's types, required fields and size
/// limits.
fn blocks_rules(error: &Error) -> bool {
    matches!(error.kind, Kind::NotSupported | Kind::Required | Kind::TooLong | Kind::TooMany | Kind::TypeInvalid)
}

#[cfg(test)]
mod tests;
