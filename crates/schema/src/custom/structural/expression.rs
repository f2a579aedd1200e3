//! What can be said of a rule before it runs: whether the fields that it names are there, and how much it may cost at
//! worst. Costs follow cel-go's model: a step costs one, a text is read at a tenth of its length, a list is gone through
//! item by item, and what has no bound is as large as a request can make it.

use std::collections::BTreeMap;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use kube_cel::cel::common::ast::{CallExpr, ComprehensionExpr, Expr, SelectExpr};

use crate::cel::{macros, unescaped};

/// Of one rule, as upstream's.
pub(super) const COST_LIMIT: u64 = 10_000_000;
/// The largest request.
const MAX_BYTES: u64 = 3 << 20;
const TEXT_FUNCTIONS: &[&str] = &[
    "contains",
    "startsWith",
    "endsWith",
    "matches",
    "find",
    "findAll",
    "replace",
    "split",
    "indexOf",
    "lastIndexOf",
    "lowerAscii",
    "upperAscii",
    "trim",
];

/// What is known of a value.
#[derive(Clone, Copy)]
enum Type<'a> {
    Of(&'a JSONSchemaProps),
    /// The object that every resource has: only its names can be read.
    Metadata,
    Unknown,
}

pub(super) struct Found {
    pub cost: u64,
    /// The first thing that cannot be.
    pub error: Option<String>,
}

/// Looks through an expression over `schema`; `root`: it is that of a whole resource.
pub(super) fn look(expression: &Expr, schema: &JSONSchemaProps, root: bool) -> Found {
    let names = [("self", Type::Of(schema)), ("oldSelf", Type::Of(schema))];
    let mut walk = Walk { names: names.map(|(name, of)| (name.to_owned(), of)).into(), root, error: None };
    let (_, cost) = walk.visit(expression);
    Found { cost, error: walk.error }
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

    fn visit(&mut self, expression: &Expr) -> (Type<'a>, u64) {
        match expression {
            Expr::Ident(name) => (self.ident(name), 1),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => {
                let cost = list.elements.iter().map(|item| self.visit(&item.expr).1).fold(1, u64::saturating_add);
                (Type::Unknown, cost)
            }
            Expr::Struct(made) => {
                (self.refuse(format!("undeclared reference to '{}' (in container '')", made.type_name)), 1)
            }
            Expr::Map(_) | Expr::Literal(_) | Expr::Unspecified => (Type::Unknown, 1),
        }
    }

    fn ident(&self, name: &str) -> Type<'a> {
        // Others are names of types, or what an operator of CEL makes for itself.
        self.names.get(name).copied().unwrap_or(Type::Unknown)
    }

    fn select(&mut self, select: &SelectExpr) -> (Type<'a>, u64) {
        let (of, cost) = self.visit(&select.operand.expr);
        let field = select.field.as_str();
        let whole = matches!(&select.operand.expr, Expr::Ident(name) if matches!(name.as_str(), "self" | "oldSelf"));
        let found = match of {
            Type::Metadata if matches!(field, "name" | "generateName") => Type::Unknown,
            Type::Metadata => self.refuse(format!("undefined field '{field}'")),
            Type::Of(schema) => {
                let resource = (whole && self.root) || schema.x_kubernetes_embedded_resource == Some(true);
                match member(schema, field, resource) {
                    Some(found) => found,
                    None => self.refuse(format!("undefined field '{field}'")),
                }
            }
            Type::Unknown => Type::Unknown,
        };
        (found, cost.saturating_add(1))
    }

    fn call(&mut self, call: &CallExpr) -> (Type<'a>, u64) {
        if let Ok(Some(expanded)) = macros::expand(call) {
            return self.visit(&expanded.expr);
        }
        let target = call.target.as_ref().map(|target| self.visit(&target.expr));
        let arguments: Vec<(Type<'a>, u64)> = call.args.iter().map(|argument| self.visit(&argument.expr)).collect();
        let cost = target.iter().chain(&arguments).map(|(_, cost)| *cost).fold(1, u64::saturating_add);
        if call.func_name == "_[_]" {
            let of = arguments.first().map_or(Type::Unknown, |(of, _)| items(*of));
            return (of, cost);
        }
        let reads = TEXT_FUNCTIONS.contains(&call.func_name.as_str());
        let length = target.filter(|_| reads).map_or(0, |(of, _)| size(of) / 10);
        (Type::Unknown, cost.saturating_add(length))
    }

    fn comprehension(&mut self, comprehension: &ComprehensionExpr) -> (Type<'a>, u64) {
        let (range, cost) = self.visit(&comprehension.iter_range.expr);
        // A map is gone through by its keys.
        let is_list = matches!(range, Type::Of(schema) if schema.type_.as_deref() == Some("array"));
        let item = if is_list { items(range) } else { Type::Unknown };
        let (first, first_cost) = self.visit(&comprehension.accu_init.expr);
        let outer = self.names.clone();
        self.names.extend([(comprehension.iter_var.clone(), item), (comprehension.accu_var.clone(), first)]);
        let steps = [&comprehension.loop_cond, &comprehension.loop_step];
        let step = steps.into_iter().map(|step| self.visit(&step.expr).1).fold(0, u64::saturating_add);
        let result = self.visit(&comprehension.result.expr).1;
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
    if resource && name == "metadata" {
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

fn items(of: Type<'_>) -> Type<'_> {
    let Type::Of(schema) = of else { return Type::Unknown };
    match (&schema.items, &schema.additional_properties) {
        (Some(JSONSchemaPropsOrArray::Schema(items)), _) => Type::Of(items),
        (_, Some(JSONSchemaPropsOrBool::Schema(values))) => Type::Of(values),
        _ => Type::Unknown,
    }
}

/// How many items, members or bytes there can be.
fn size(of: Type<'_>) -> u64 {
    let Type::Of(schema) = of else { return 1 };
    let bound = match schema.type_.as_deref() {
        Some("array") => schema.max_items,
        Some("object") => schema.max_properties,
        // A letter may take four bytes.
        Some("string") => schema.max_length.map(|length| length.saturating_mul(4)),
        _ => return 1,
    };
    let bound = bound.and_then(|bound| u64::try_from(bound).ok());
    bound.unwrap_or_else(|| MAX_BYTES / least(items(of)))
}

/// The bytes of the smallest value, with the comma behind it.
fn least(of: Type<'_>) -> u64 {
    let Type::Of(schema) = of else { return 2 };
    match schema.type_.as_deref() {
        Some("object") => {
            let required = schema.required.iter().flatten().map(|name| name.len() as u64 + 5).sum::<u64>();
            3 + required
        }
        Some("string" | "array") => 3,
        Some("boolean") => 5,
        _ => 2,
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
        let found = look(&program.expression().expr, &schema, true);
        assert_eq!(found.error.as_deref(), error, "{rule}");
        assert_eq!(found.cost <= COST_LIMIT, affordable, "{rule} costs {}", found.cost);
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
