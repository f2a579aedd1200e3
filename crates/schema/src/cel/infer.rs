//! The walk that finds the type of an expression, and what cannot be of the type that it is used as.

use std::collections::BTreeMap;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue, MapExpr, SelectExpr,
};

use super::tree::is_operator;
use super::types::{self, BOOL, INT, STRING, Type};
use super::{CompileError, Expression, Scope, VARIABLES, duration, macros, source, standard};
use crate::node::Node;
use crate::re2::Pattern;

/// The models of what an expression names; names without one can be anything.
#[derive(Clone, Default)]
pub struct Models<'n> {
    names: BTreeMap<String, Type<'n>>,
    variables: BTreeMap<String, Type<'n>>,
}

/// What the answer of an expression is used as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    Bool,
    String,
    StringOrNull,
    Any,
}

impl Wanted {
    fn takes(self, found: &Type<'_>) -> bool {
        match self {
            Wanted::Bool => found.fits(&BOOL),
            Wanted::String => found.fits(&STRING),
            Wanted::StringOrNull => found.fits(&STRING) || matches!(found, Type::Null),
            Wanted::Any => true,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Wanted::Bool => "bool",
            Wanted::String => "string",
            Wanted::StringOrNull => "one of [string null_type]",
            Wanted::Any => "any",
        }
    }
}

/// Why an expression is not taken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    #[error(transparent)]
    Compile(#[from] CompileError),
    #[error("must evaluate to {} but got {found}", wanted.name())]
    Answer { wanted: Wanted, found: String },
}

impl<'n> Models<'n> {
    pub fn name(&mut self, name: &str, model: &'n Node) {
        self.names.insert(name.to_owned(), Type::of(model));
    }

    pub(crate) fn name_by_schema(&mut self, name: &str, schema: &'n JSONSchemaProps) {
        self.names.insert(name.to_owned(), Type::of_schema(schema));
    }

    /// Judges an expression that is about to be stored. What is stored already is compiled without regard to types.
    pub fn admit(&self, text: &str, scope: Scope, wanted: Wanted) -> Result<(), Misfit> {
        Expression::compile(text, scope)?;
        let (found, errors) = self.infer(text);
        match (errors.first(), found) {
            (Some(error), _) => Err(CompileError(format!("ERROR: {error}")).into()),
            (None, found) if wanted.takes(&found) => Ok(()),
            (None, Type::Null) => Err(Misfit::Answer { wanted, found: "null_type".to_owned() }),
            (None, found) => Err(Misfit::Answer { wanted, found: found.to_string() }),
        }
    }

    /// `variables.name` from here on, and what is wrong with it.
    pub fn define(&mut self, name: &str, text: &str) -> Vec<String> {
        let (found, errors) = self.infer(text);
        self.variables.insert(name.to_owned(), found);
        errors
    }

    /// What is wrong with an expression.
    pub fn check(&self, text: &str, wanted: Wanted) -> Vec<String> {
        let (found, mut errors) = self.infer(text);
        if errors.is_empty() && !wanted.takes(&found) {
            errors.push(format!("must evaluate to {}", wanted.name()));
        }
        errors
    }

    fn infer(&self, text: &str) -> (Type<'n>, Vec<String>) {
        // What cannot be read has been refused before.
        let Ok(tree) = source::parse(text) else {
            return (Type::Dyn, Vec::new());
        };
        let mut walk = Walk { names: self.names.clone(), variables: &self.variables, errors: Vec::new() };
        let found = walk.visit(&tree);
        (found, walk.errors)
    }
}

struct Walk<'n, 'v> {
    names: BTreeMap<String, Type<'n>>,
    variables: &'v BTreeMap<String, Type<'n>>,
    errors: Vec<String>,
}

impl<'n> Walk<'n, '_> {
    /// What is wrong in one place is no reason for complaints about others.
    fn refuse(&mut self, why: String) -> Type<'n> {
        self.errors.push(why);
        Type::Dyn
    }

    fn visit(&mut self, node: &IdedExpr) -> Type<'n> {
        match &node.expr {
            Expr::Ident(name) => self.names.get(name).cloned().unwrap_or(Type::Dyn),
            Expr::Literal(literal) => of_literal(literal),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => {
                let items: Vec<Type<'n>> = list.elements.iter().map(|item| self.visit(item)).collect();
                Type::List(Box::new(common(items)))
            }
            Expr::Map(map) => self.map(map),
            Expr::Struct(made) => {
                for entry in &made.entries {
                    if let EntryExpr::StructField(field) = &entry.expr {
                        self.visit(&field.value);
                    }
                }
                Type::Dyn
            }
            Expr::Unspecified => Type::Dyn,
        }
    }

    fn map(&mut self, map: &MapExpr) -> Type<'n> {
        let mut values = Vec::new();
        for entry in &map.entries {
            if let EntryExpr::MapEntry(entry) = &entry.expr {
                if !matches!(self.visit(&entry.key), Type::Plain("string")) {
                    return Type::Dyn;
                }
                values.push(self.visit(&entry.value));
            }
        }
        if values.is_empty() { Type::Dyn } else { Type::Map(Box::new(common(values))) }
    }

    fn select(&mut self, select: &SelectExpr) -> Type<'n> {
        let field = select.field.as_str();
        let found = match &select.operand.expr {
            Expr::Ident(name) if name == VARIABLES && !self.names.contains_key(name) => {
                self.variables.get(field).cloned().unwrap_or_else(|| self.refuse(format!("undefined field '{field}'")))
            }
            _ => match self.visit(&select.operand) {
                Type::Object(fields) => match fields.get(field) {
                    Some(found) => found,
                    None => self.refuse(format!("undefined field '{field}'")),
                },
                Type::Map(of) => *of,
                Type::Dyn | Type::Null => Type::Dyn,
                other => self.refuse(format!("type '{other}' does not support field selection")),
            },
        };
        if select.test { BOOL } else { found }
    }

    fn call(&mut self, call: &CallExpr) -> Type<'n> {
        let name = call.func_name.as_str();
        if is_operator(name) {
            return self.operator(name, &call.args);
        }
        if let Ok(Some(expanded)) = macros::expand(call) {
            return self.visit(&expanded);
        }
        if has_bad_literal(call) {
            return self.refuse(format!("invalid {name} argument"));
        }
        // `sets.contains(a, b)`: a family of functions is nobody's value.
        let family = |target: &IdedExpr| matches!(&target.expr, Expr::Ident(name) if !self.names.contains_key(name));
        if let Some(target) = &call.target
            && family(target)
        {
            return Type::Dyn;
        }
        let whose = call.target.as_deref().map(|target| self.visit(target));
        let with: Vec<Type<'n>> = call.args.iter().map(|argument| self.visit(argument)).collect();
        match types::function(name, whose.as_ref(), &with) {
            Ok(found) => found,
            Err(called) => self.refuse(unfit(name, &called)),
        }
    }

    fn operator(&mut self, name: &str, operands: &[IdedExpr]) -> Type<'n> {
        let of: Vec<Type<'n>> = operands.iter().map(|operand| self.visit(operand)).collect();
        let is_collected = |at: usize| matches!(&operands[at].expr, Expr::Ident(name) if name == macros::RESULT);
        let found = match (name, &of[..]) {
            // A loop's list begins empty, and is of what is added to it.
            ("_+_", [Type::List(_), added]) if is_collected(0) => Some(added.clone()),
            ("_?_:_", [only, more, _]) if is_collected(2) && only.fits(&BOOL) => Some(more.clone()),
            ("_&&_" | "_||_", _) => match of.iter().find(|operand| !operand.fits(&BOOL)) {
                Some(other) => return self.refuse(format!("expected type 'bool' but found '{other}'")),
                None => Some(BOOL),
            },
            _ => types::operator(name, &of),
        };
        match found {
            Some(found) => found,
            None => {
                let of: Vec<String> = of.iter().map(ToString::to_string).collect();
                self.refuse(unfit(name, &format!("({})", of.join(", "))))
            }
        }
    }

    fn comprehension(&mut self, of: &ComprehensionExpr) -> Type<'n> {
        let range = self.visit(&of.iter_range);
        let mut collected = self.visit(&of.accu_init);
        let outer = self.names.clone();
        // A map is gone through by its keys.
        let item = match range {
            Type::List(item) => *item,
            Type::Map(_) | Type::Object(_) => STRING,
            Type::Plain(name) => {
                let must = "must be list, map, or dynamic";
                self.refuse(format!("expression of type '{name}' cannot be range of a comprehension ({must})"))
            }
            Type::Dyn | Type::Null => Type::Dyn,
        };
        self.names.insert(of.iter_var.clone(), item);
        self.names.extend(of.iter_var2.clone().map(|name| (name, Type::Dyn)));
        self.names.insert(of.accu_var.clone(), collected.clone());
        self.visit(&of.loop_cond);
        let step = self.visit(&of.loop_step);
        if matches!(collected, Type::List(_)) {
            collected = step;
        }
        self.names.insert(of.accu_var.clone(), collected);
        let result = self.visit(&of.result);
        self.names = outer;
        result
    }
}

fn has_bad_literal(call: &CallExpr) -> bool {
    let [IdedExpr { expr: Expr::Literal(LiteralValue::String(text)), .. }] = &call.args[..] else { return false };
    match call.func_name.as_str() {
        "matches" | "find" | "findAll" => !Pattern::is_well_formed(text.inner()),
        "duration" => duration::strict(text.inner()).is_none(),
        "timestamp" => standard::evaluators_own("timestamp", text.inner().into()).is_err(),
        _ => false,
    }
}

fn unfit(name: &str, called: &str) -> String {
    format!("found no matching overload for '{name}' applied to '{called}'")
}

fn of_literal(literal: &LiteralValue) -> Type<'static> {
    match literal {
        LiteralValue::Boolean(_) => BOOL,
        LiteralValue::Bytes(_) => Type::Plain("bytes"),
        LiteralValue::Double(_) => Type::Plain("double"),
        LiteralValue::Int(_) => INT,
        LiteralValue::Null => Type::Null,
        LiteralValue::String(_) => STRING,
        LiteralValue::UInt(_) => Type::Plain("uint"),
    }
}

/// Of all items; of none, or of different ones, nothing is known.
fn common(items: Vec<Type<'_>>) -> Type<'_> {
    items.into_iter().reduce(|a, b| a.or(&b)).unwrap_or(Type::Dyn)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Schemas;

    fn check(text: &str, wanted: Wanted, expected: &[&str]) {
        let schemas = Schemas::builtin();
        let mut models = Models::default();
        models.name("object", schemas.kind("apps", "v1", "Deployment").expect("a kind"));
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
            "authorizer.group('').resource('pods').check('get').allowed()",
            "object == null || oldObject.whatever > 3",
            "sets.contains(['a'], ['b']) && quantity('1Gi').isGreaterThan(quantity('1Mi'))",
            "object.?spec.replicas.orValue(1) == 1",
            "cel.bind(r, object.spec.replicas, r > 1)",
            "object.metadata.__namespace__ == object.metadata.namespace",
            "(object.spec.paused ? 'a' : 'b') in ['a'] && 1.5 > 1 && string(1) + 'a' != ''",
        ] {
            check(text, Wanted::Bool, &[]);
        }
        check("'wants more, got ' + string(object.spec.replicas)", Wanted::String, &[]);
    }

    #[test]
    fn what_cannot_be() {
        let overload = |of: &str| format!("found no matching overload for {of}");
        let check = |text: &str, of: &str| check(text, Wanted::Bool, &[of]);
        check("object.spec.replicas > '1'", &overload("'_>_' applied to '(int, string)'"));
        check("variables.replicas == 'a'", &overload("'_==_' applied to '(int, string)'"));
        check("object.spec.replicas.startsWith('1')", &overload("'startsWith' applied to 'int.(string)'"));
        check("object.spec.template.spec.containers.all(c, c.name > 1)", &overload("'_>_' applied to '(string, int)'"));
        check("variables.replica > 1", "undefined field 'replica'");
        check("object.spec.replica > 1", "undefined field 'replica'");
        check("object.spec.replicas.count > 1", "type 'int' does not support field selection");
        check("object.spec.replicas", "must evaluate to bool");
        super::tests::check(
            "'wants more, got ' + object.spec.replicas",
            Wanted::String,
            &[&overload("'_+_' applied to '(string, int)'")],
        );
    }
}
