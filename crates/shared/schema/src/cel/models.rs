//! Type-checks an expression against the types of its variables.

use std::collections::BTreeMap;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;

use super::infer::TypeChecker;
use super::types::{BOOL, STRING, Type};
use super::{CompileError, Expression, Scope, source};
use crate::builtin::Schemas;
use crate::node::Node;

/// The types of an expression's variables. A variable without an entry can have any type.
#[derive(Clone, Default)]
pub struct TypeEnvironment<'n> {
    names: BTreeMap<String, Type<'n>>,
    variables: BTreeMap<String, Type<'n>>,
}

/// The type that an expression must return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultType {
    Bool,
    String,
    StringOrNull,
    Object,
    Patches,
    Any,
}

impl ResultType {
    fn accepts(self, found: &Type<'_>) -> bool {
        match self {
            ResultType::Bool => found.may_equal(&BOOL),
            ResultType::String => found.may_equal(&STRING),
            ResultType::StringOrNull => found.may_equal(&STRING) || matches!(found, Type::Null),
            // Constructed objects have no type here, so only results that are certainly wrong are rejected.
            ResultType::Object => found.may_equal(&Type::Dyn),
            ResultType::Patches => found.may_equal(&Type::Dyn) || found.may_equal(&Type::list(Type::Dyn)),
            ResultType::Any => true,
        }
    }

    fn name(self) -> &'static str {
        match self {
            ResultType::Bool => "bool",
            ResultType::String => "string",
            ResultType::StringOrNull => "one of [string null_type]",
            ResultType::Object => "Object",
            ResultType::Patches => "list(JSONPatch)",
            ResultType::Any => "any",
        }
    }
}

/// The reason why an expression is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    #[error(transparent)]
    Compile(#[from] CompileError),
    #[error("must evaluate to {} but got {found}", wanted.name())]
    WrongType { wanted: ResultType, found: String },
}

impl<'n> TypeEnvironment<'n> {
    /// Returns the variables that admission webhooks and policies have for any kind.
    pub fn of_admission() -> Self {
        let mut models = Self::default();
        models.declare("request", &super::request::REQUEST);
        models.declare("namespaceObject", Schemas::builtin().kind("", "v1", "Namespace").expect("it is built in"));
        models
    }

    pub fn declare(&mut self, name: &str, model: &'n Node) {
        self.names.insert(name.to_owned(), Type::of(model));
    }

    pub(crate) fn declare_with_schema(&mut self, name: &str, schema: &'n JSONSchemaProps) {
        self.names.insert(name.to_owned(), Type::of_schema(schema));
    }

    pub(crate) fn declare_optional(&mut self, name: &str, schema: &'n JSONSchemaProps) {
        self.names.insert(name.to_owned(), Type::optional(Type::of_schema(schema)));
    }

    /// Type-checks an expression before it is stored. Stored expressions are compiled without type checks.
    pub fn validate_expression(&self, text: &str, scope: Scope, wanted: ResultType) -> Result<(), CheckError> {
        let compile_error = |error: &str| CompileError(source::add_source_position(error, text));
        Expression::compile(text, scope).map_err(|error| compile_error(&error.0))?;
        let (found, errors) = self.infer(text, Some(scope));
        match (errors.first(), found) {
            (Some(error), _) => Err(compile_error(&format!("ERROR: {error}")).into()),
            (None, Type::Dyn) if scope.device => Ok(()),
            (None, found) if wanted.accepts(&found) => Ok(()),
            (None, Type::Null) => Err(CheckError::WrongType { wanted, found: "null_type".to_owned() }),
            (None, found) => Err(CheckError::WrongType { wanted, found: found.to_string() }),
        }
    }

    /// Defines `variables.<name>` for later expressions, and returns its type errors.
    pub fn define(&mut self, name: &str, text: &str) -> Vec<String> {
        let (found, errors) = self.infer(text, None);
        self.variables.insert(name.to_owned(), found.as_policy_variable());
        errors
    }

    /// Returns the type errors of an expression.
    pub fn check(&self, text: &str, wanted: ResultType) -> Vec<String> {
        let (found, mut errors) = self.infer(text, None);
        if errors.is_empty() && !wanted.accepts(&found) {
            errors.push(format!("must evaluate to {}", wanted.name()));
        }
        errors
    }

    fn infer(&self, text: &str, scope: Option<Scope>) -> (Type<'n>, Vec<String>) {
        // Syntax errors have already been reported.
        let Ok(tree) = source::parse(text) else {
            return (Type::Unknown, Vec::new());
        };
        TypeChecker::new(self.names.clone(), &self.variables, scope).run(&tree)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, wanted: ResultType, expected: &[&str]) {
        let schemas = Schemas::builtin();
        let mut models = TypeEnvironment::of_admission();
        models.declare("object", schemas.kind("apps", "v1", "Deployment").expect("a kind"));
        assert_eq!(models.define("replicas", "object.spec.replicas"), [""; 0]);
        assert_eq!(models.check(text, wanted), expected, "{text}");
    }

    #[test]
    fn what_fits() {
        for text in [
            "object.spec.replicas > 1 && object.metadata.name.startsWith('a')",
            "object.spec.template.spec.containers.all(c, c.image.contains('/') && size(c.args) < 3)",
            "object.metadata.labels['a'] == 'b' || object.metadata.labels.a == 'b'",
            "has(object.spec.paused) && !object.spec.paused",
            "object.spec.template.spec.containers.map(c, c.name).exists(n, n == 'a')",
            "object.spec.template.spec.containers.filter(c, c.tty).size() == 0",
            "object.metadata.creationTimestamp + duration('1h') > timestamp('2026-01-01T00:00:00Z')",
            "variables.replicas * 2 == 4",
            "request.kind == request.requestKind && request.namespace != '' && request.options.anything > 1",
            "'a' in request.userInfo.groups && request.userInfo.extra['a'][0] == 'b' && !request.dryRun",
            "namespaceObject == null || namespaceObject.metadata.labels.a == 'b'",
            "authorizer.group('').resource('pods').check('get').allowed()",
            "object == null || oldObject.whatever > 3",
            "sets.contains(['a'], ['b']) && quantity('1Gi').isGreaterThan(quantity('1Mi'))",
            "object.?spec.replicas.orValue(1) == 1",
            "cel.bind(r, object.spec.replicas, r > 1)",
            "object.metadata.__namespace__ == object.metadata.namespace",
            "(object.spec.paused ? 'a' : 'b') in ['a'] && 1.5 > 1 && string(1) + 'a' != ''",
        ] {
            check(text, ResultType::Bool, &[]);
        }
        check("'wants more, got ' + string(object.spec.replicas)", ResultType::String, &[]);
    }

    #[test]
    fn what_cannot_be() {
        let overload = |of: &str| format!("found no matching overload for {of}");
        let check = |text: &str, of: &str| check(text, ResultType::Bool, &[of]);
        check("object.spec.replicas > '1'", &overload("'_>_' applied to '(int, string)'"));
        check("variables.replicas == 'a'", &overload("'_==_' applied to '(int, string)'"));
        check("object.spec.replicas.startsWith('1')", &overload("'startsWith' applied to 'int.(string)'"));
        check("object.spec.template.spec.containers.all(c, c.name > 1)", &overload("'_>_' applied to '(string, int)'"));
        check("request.user.name == 'a'", "undefined field 'user'");
        check("namespaceObject.name == 'a'", "undefined field 'name'");
        check("variables.replica > 1", "undefined field 'replica'");
        check("object.spec.replica > 1", "undefined field 'replica'");
        check("object.spec.replicas.count > 1", "type 'int' does not support field selection");
        check("object.spec.replicas", "must evaluate to bool");
        super::tests::check(
            "'wants more, got ' + object.spec.replicas",
            ResultType::String,
            &[&overload("'_+_' applied to '(string, int)'")],
        );
    }
}
