//! What can be said of a rule before it runs: whether the fields that it names are there, and how much it may cost at
//! worst. Costs follow cel-go's model: a step costs one, a text is read at a tenth of its length, a list is gone through
//! item by item.
//!
//! The estimate is never above upstream's, or definitions that work there would be refused here: where a size is not known
//! it is nothing. What keeps the server safe is the budget of the evaluation.

use std::collections::BTreeMap;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{JSONSchemaProps, JSONSchemaPropsOrBool};
use kube_cel::cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, LiteralValue, SelectExpr};

use super::bounds;
use crate::cel::standard::KEYS;
use crate::cel::{macros, unescaped};

/// What is known of a value.
#[derive(Clone, Copy)]
enum Type<'a> {
    Of(&'a JSONSchemaProps),
    /// The object that every resource has: only its names can be read.
    Metadata,
    /// A text or a list that the rule makes, of at most this size.
    Sized(u64),
    Unknown,
}

pub(super) struct Found {
    pub cost: u64,
    /// The first thing that cannot be.
    pub error: Option<String>,
}

/// Looks through an expression over `schema`; `root`: it is that of a whole resource.
pub(super) fn look(expression: &IdedExpr, schema: &JSONSchemaProps, root: bool) -> Found {
    let names = [("self", Type::Of(schema)), ("oldSelf", Type::Of(schema))];
    let mut walk = Walk { names: names.map(|(name, of)| (name.to_owned(), of)).into(), root, error: None };
    let (_, cost) = walk.visit(expression);
    Found { cost, error: walk.error }
}

/// The cost alone, of an expression that has another name for what the schema describes.
pub(crate) fn cost(expression: &IdedExpr, name: &str, schema: &JSONSchemaProps) -> u64 {
    Walk { names: [(name.to_owned(), Type::Of(schema))].into(), root: false, error: None }.visit(expression).1
}

struct Walk<'a> {
    names: BTreeMap<String, Type<'a>>,
    root: bool,
    error: Option<String>,
}

impl<'a> Walk<'a> {
    fn refuse(&mut self, why: String) -> Type<'a> {
        self.error.get_or_insert(why);
        Type::Unknown
    }

    fn visit(&mut self, node: &IdedExpr) -> (Type<'a>, u64) {
        // The parser numbers its nodes. Those without a number are of our macros, which upstream expands otherwise.
        let own = |cost: u64| if node.id == 0 { 0 } else { cost };
        match &node.expr {
            Expr::Ident(name) => (self.ident(name), own(1)),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call, own(1)),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => {
                let cost = list.elements.iter().map(|item| self.visit(item).1).fold(own(10), u64::saturating_add);
                (Type::Sized(list.elements.len() as u64), cost)
            }
            Expr::Literal(LiteralValue::String(text)) => (Type::Sized(text.inner().chars().count() as u64), 0),
            Expr::Struct(made) => {
                (self.refuse(format!("undeclared reference to '{}' (in container '')", made.type_name)), 1)
            }
            Expr::Map(_) | Expr::Literal(_) | Expr::Unspecified => (Type::Unknown, 0),
        }
    }

    fn ident(&self, name: &str) -> Type<'a> {
        // Others are names of types, or what an operator of CEL makes for itself.
        self.names.get(name).copied().unwrap_or(Type::Unknown)
    }

    fn select(&mut self, select: &SelectExpr) -> (Type<'a>, u64) {
        let (of, cost) = self.visit(&select.operand);
        let found = self.field(&select.operand, of, &select.field);
        match of {
            Type::Of(schema) if !select.test && schema.type_.is_some() => (found, cost.saturating_add(1)),
            _ => (Type::Unknown, cost),
        }
    }

    fn field(&mut self, operand: &IdedExpr, of: Type<'a>, field: &str) -> Type<'a> {
        let whole = matches!(&operand.expr, Expr::Ident(name) if matches!(name.as_str(), "self" | "oldSelf"));
        match of {
            Type::Metadata if matches!(field, "name" | "generateName") => Type::Unknown,
            Type::Metadata => self.refuse(format!("undefined field '{field}'")),
            Type::Of(schema) => {
                let resource = (whole && self.root) || schema.x_kubernetes_embedded_resource == Some(true);
                match member(schema, field, resource) {
                    Some(found) => found,
                    None => self.refuse(format!("undefined field '{field}'")),
                }
            }
            Type::Sized(_) | Type::Unknown => Type::Unknown,
        }
    }

    fn call(&mut self, call: &CallExpr, step: u64) -> (Type<'a>, u64) {
        if let Ok(Some(expanded)) = macros::expand(call) {
            return self.visit(&expanded);
        }
        let operands = call.target.as_deref().into_iter().chain(&call.args);
        let (of, costs): (Vec<Type<'a>>, Vec<u64>) = operands.map(|operand| self.visit(operand)).unzip();
        let name = call.func_name.as_str();
        if let ("_?._", [operand, IdedExpr { expr: Expr::Literal(LiteralValue::String(field)), .. }]) =
            (name, &call.args[..])
        {
            self.field(operand, of[0], field.inner());
        }
        if let ("_?_:_", &[condition, a, b]) = (name, &costs[..]) {
            return (Type::Unknown, condition.saturating_add(a.max(b)));
        }
        // Upstream knows the price of the method only.
        let name = if name == "matches" && call.target.is_none() { "" } else { name };
        (made(name, &of), costs.into_iter().fold(price(name, &of, step), u64::saturating_add))
    }

    fn comprehension(&mut self, comprehension: &ComprehensionExpr) -> (Type<'a>, u64) {
        let (range, cost) = self.visit(&comprehension.iter_range);
        // A map is gone through by its keys.
        let item = if is_a(range, "array") { items(range) } else { Type::Unknown };
        let (first, first_cost) = self.visit(&comprehension.accu_init);
        let outer = self.names.clone();
        self.names.extend([(comprehension.iter_var.clone(), item), (comprehension.accu_var.clone(), first)]);
        let steps = [&comprehension.loop_cond, &comprehension.loop_step];
        let step = steps.into_iter().map(|step| self.visit(step).1).fold(0, u64::saturating_add);
        let result = self.visit(&comprehension.result).1;
        self.names = outer;
        let all = size(range).saturating_mul(step);
        (Type::Unknown, [first_cost, all, result].into_iter().fold(cost, u64::saturating_add))
    }
}

/// The type of a field. Names that CEL keeps for itself are written between underscores.
fn member<'a>(schema: &'a JSONSchemaProps, name: &str, resource: bool) -> Option<Type<'a>> {
    if resource && matches!(name, "apiVersion" | "kind") {
        return Some(Type::Unknown);
    }
    if resource && name == "metadata" && !declares_meta(schema) {
        return Some(Type::Metadata);
    }
    let plain = unescaped(name);
    if let Some((_, found)) = schema.properties.iter().flatten().find(|(known, _)| **known == plain) {
        return Some(Type::Of(found));
    }
    match &schema.additional_properties {
        Some(JSONSchemaPropsOrBool::Schema(values)) => Some(Type::Of(values)),
        Some(JSONSchemaPropsOrBool::Bool(true)) => Some(Type::Unknown),
        // Where fields are kept that nobody described, they can be asked for only by the object as a whole.
        _ => schema.type_.is_none().then_some(Type::Unknown),
    }
}

/// Rules see the metadata of a resource as it is declared, if all is declared that they would see anyway.
fn declares_meta(resource: &JSONSchemaProps) -> bool {
    let has = |of: &JSONSchemaProps, names: [&str; 2]| {
        of.properties.as_ref().is_some_and(|fields| names.iter().all(|name| fields.contains_key(*name)))
    };
    let metadata = resource.properties.as_ref().and_then(|fields| fields.get("metadata"));
    has(resource, ["apiVersion", "kind"]) && metadata.is_some_and(|of| has(of, ["name", "generateName"]))
}

/// Of a call, without its operands.
fn price(name: &str, of: &[Type<'_>], step: u64) -> u64 {
    let read = |of: Type<'_>| size(of).div_ceil(10);
    match (name, of) {
        ("_==_" | "_!=_", &[a, b]) => read(a).min(read(b)),
        ("_<_" | "_<=_" | "_>_" | "_>=_" | "_+_", &[a, _]) if is_a(a, "integer") || is_a(a, "number") => step,
        ("@in", &[_, list]) if is_a(list, "array") || matches!(list, Type::Sized(_)) => size(list),
        ("startsWith" | "endsWith", &[_, part]) => read(part),
        ("contains", &[text, part]) => read(text).saturating_mul(read(part)),
        ("matches" | "find" | "findAll", &[text, pattern, ..]) => read(text).saturating_mul(size(pattern).div_ceil(4)),
        ("lowerAscii" | "upperAscii" | "trim" | "substring" | "indexOf" | "lastIndexOf", &[text, ..]) => read(text),
        ("replace" | "split", &[text, ..]) => size(text).div_ceil(5),
        ("!_" | "-_" | "_-_" | "_*_" | "_/_" | "_%_" | "_[_]" | "size" | "@not_strictly_false", _) => step,
        _ => 0,
    }
}

fn made<'a>(name: &str, of: &[Type<'a>]) -> Type<'a> {
    match (name, of) {
        ("_[_]", &[list, _]) => items(list),
        (KEYS | "lowerAscii" | "upperAscii" | "trim", &[of]) | ("split", &[of, _]) => Type::Sized(size(of)),
        ("replace", &[text, from, to]) => Type::Sized((size(text) / size(from).max(1)).saturating_mul(size(to))),
        _ => Type::Unknown,
    }
}

fn is_a(of: Type<'_>, name: &str) -> bool {
    matches!(of, Type::Of(schema) if schema.type_.as_deref() == Some(name))
}

fn items(of: Type<'_>) -> Type<'_> {
    let Type::Of(schema) = of else { return Type::Unknown };
    bounds::items(schema).map_or(Type::Unknown, Type::Of)
}

fn size(of: Type<'_>) -> u64 {
    match of {
        Type::Of(schema) => bounds::size(schema),
        Type::Sized(size) => size,
        Type::Metadata | Type::Unknown => 0,
    }
}

#[cfg(test)]
mod tests {
    use kube_cel::cel::Program;
    use serde_json::{Value, json};

    use super::*;

    fn check(rule: &str, error: Option<&str>, affordable: bool) {
        let schema: Value = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
            "n": {"type": "integer"}, "names": {"type": "array", "items": {"type": "string"}},
            "few": {"type": "array", "maxItems": 10, "items": {"type": "object",
                "properties": {"a": {"type": "string", "maxLength": 10}}}},
            "by-name": {"type": "object", "additionalProperties": {"type": "integer"}},
            "namespace": {"type": "string"}, "any": {"x-kubernetes-preserve-unknown-fields": true},
        }}}});
        let schema = serde_json::from_value(schema).expect("a schema");
        let program = Program::compile(rule).expect("parses");
        let found = look(program.expression(), &schema, true);
        assert_eq!(found.error.as_deref(), error, "{rule}");
        assert_eq!(found.cost <= super::super::costs::LIMIT, affordable, "{rule} costs {}", found.cost);
    }

    #[test]
    fn fields_and_costs() {
        check("self.spec.n > 1 && self.metadata.name != ''", None, true);
        check("self.spec.z > 1", Some("undefined field 'z'"), true);
        check("has(self.spec.z)", Some("undefined field 'z'"), true);
        check("self.metadata.labels.a == 'b'", Some("undefined field 'labels'"), true);
        check("self.spec.few.all(f, f.a != '')", None, true);
        check("self.spec.few.all(f, f.b != '')", Some("undefined field 'b'"), true);
        check("self.spec.few[0].b == ''", Some("undefined field 'b'"), true);
        check("self.spec.by__dash__name.x == 1 && self.spec.__namespace__ == ''", None, true);
        check("self.spec.few.all(f, [{'b': 1}].all(i, f, f.b == 1))", None, true);
        check("self.spec.any.whatever == 1", None, true);
        check("self.spec.names.all(a, self.spec.names.all(b, a != b))", None, false);
        check("self.spec.few.all(a, self.spec.few.all(b, a.a.contains(b.a)))", None, true);
    }
}
