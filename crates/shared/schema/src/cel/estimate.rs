//! Checks that the fields in a rule exist, and estimates its worst-case cost. Costs follow cel-go's model: a step costs
//! one, reading a string costs a tenth of its length, and a list costs each of its items.
//!
//! The estimate never exceeds upstream's, so that no CRD that works there is rejected here. An unknown size therefore
//! counts as zero. The runtime budget is what protects the server. `sort`, `distinct`, `reverse`, `slice`, `flatten`
//! and `lists.range` count as one step.

use std::collections::BTreeMap;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{JSONSchemaProps, JSONSchemaPropsOrBool};
use kube_cel::cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, LiteralValue, SelectExpr};

use super::bounds;
use crate::cel::standard::KEYS;
use crate::cel::{is_declared, macros, unescaped};

/// The limit of one expression's estimated cost.
pub(crate) const LIMIT: u64 = 10_000_000;
/// The cost of matching a string once against the longest pattern that a named format can have.
const FORMAT_COST: u64 = 32;

/// The type of a value, as far as it affects costs.
#[derive(Clone, Copy)]
enum Type<'a> {
    Of(&'a JSONSchemaProps),
    /// A resource's metadata, of which only `name` and `generateName` can be read.
    Metadata,
    /// A computed string of at most this size.
    Text(u64),
    /// A computed list of at most this size.
    List(u64),
    Unknown,
}

pub(crate) struct Estimate {
    pub cost: u64,
    /// The first error.
    pub error: Option<String>,
}

/// Estimates a rule whose `self` has this schema. `root` is set if that is the schema of a whole resource.
pub(crate) fn estimate_rule(expression: &IdedExpr, schema: &JSONSchemaProps, root: bool) -> Estimate {
    let names = [("self", Type::Of(schema)), ("oldSelf", Type::Of(schema))];
    let mut walk = CostEstimator { names: names.map(|(name, of)| (name.to_owned(), of)).into(), root, error: None };
    let (_, cost) = walk.visit(expression);
    Estimate { cost, error: walk.error }
}

/// Estimates the cost of an expression in which the variable `name` has this schema.
pub(crate) fn cost(expression: &IdedExpr, name: &str, schema: &JSONSchemaProps) -> u64 {
    CostEstimator { names: [(name.to_owned(), Type::Of(schema))].into(), root: false, error: None }.visit(expression).1
}

struct CostEstimator<'a> {
    names: BTreeMap<String, Type<'a>>,
    root: bool,
    error: Option<String>,
}

impl<'a> CostEstimator<'a> {
    fn reject(&mut self, why: String) -> Type<'a> {
        self.error.get_or_insert(why);
        Type::Unknown
    }

    fn visit(&mut self, node: &IdedExpr) -> (Type<'a>, u64) {
        // Nodes with ID 0 come from our macros, which upstream expands differently.
        let own = |cost: u64| if node.id == 0 { 0 } else { cost };
        match &node.expr {
            Expr::Ident(name) => (self.ident(name), own(1)),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call, own(1)),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => {
                let cost = list.elements.iter().map(|item| self.visit(item).1).fold(own(10), u64::saturating_add);
                (Type::List(list.elements.len() as u64), cost)
            }
            Expr::Literal(LiteralValue::String(text)) => (Type::Text(text.inner().chars().count() as u64), 0),
            Expr::Struct(built) => {
                (self.reject(format!("undeclared reference to '{}' (in container '')", built.type_name)), 1)
            }
            Expr::Map(_) => (Type::Unknown, own(30)),
            Expr::Literal(_) | Expr::Unspecified => (Type::Unknown, 0),
        }
    }

    fn ident(&self, name: &str) -> Type<'a> {
        // Other names are types or CEL's internal variables.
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
            Type::Metadata => self.reject(format!("undefined field '{field}'")),
            Type::Of(schema) => {
                let resource = (whole && self.root) || schema.x_kubernetes_embedded_resource == Some(true);
                match member(schema, field, resource) {
                    Some(found) => found,
                    None => self.reject(format!("undefined field '{field}'")),
                }
            }
            Type::Text(_) | Type::List(_) | Type::Unknown => Type::Unknown,
        }
    }

    fn call(&mut self, call: &CallExpr, step: u64) -> (Type<'a>, u64) {
        if let Ok(Some(expanded)) = macros::expand(call) {
            return self.visit(&expanded);
        }
        let qualified = qualified_name(call);
        let operands = call.target.as_deref().filter(|_| qualified.is_none()).into_iter().chain(&call.args);
        let (of, costs): (Vec<Type<'a>>, Vec<u64>) = operands.map(|operand| self.visit(operand)).unzip();
        let name = qualified.as_deref().unwrap_or(call.func_name.as_str());
        if let ("_?._", [operand, IdedExpr { expr: Expr::Literal(LiteralValue::String(field)), .. }]) =
            (name, &call.args[..])
        {
            self.field(operand, of[0], field.inner());
        }
        if let ("_?_:_", &[condition, a, b]) = (name, &costs[..]) {
            return (Type::Unknown, condition.saturating_add(a.max(b)));
        }
        // Upstream has a cost estimate only for the method form.
        let name = if name == "matches" && call.target.is_none() { "" } else { name };
        (result_type(name, &of), costs.into_iter().fold(call_cost(name, &of, step), u64::saturating_add))
    }

    fn comprehension(&mut self, comprehension: &ComprehensionExpr) -> (Type<'a>, u64) {
        let (range, cost) = self.visit(&comprehension.iter_range);
        // Iterating over a map yields its keys.
        let item = if is_a(range, "array") { items(range) } else { Type::Unknown };
        let (first, first_cost) = self.visit(&comprehension.accu_init);
        let outer = self.names.clone();
        self.names.extend([(comprehension.iter_var.clone(), item), (comprehension.accu_var.clone(), first)]);
        let steps = [&comprehension.loop_cond, &comprehension.loop_step];
        let step = steps.into_iter().map(|step| self.visit(step).1).fold(0, u64::saturating_add);
        let result = self.visit(&comprehension.result).1;
        self.names = outer;
        let all = size(range).saturating_mul(step);
        let built = match (first, &comprehension.result.expr) {
            (Type::List(_), Expr::Ident(name)) if *name == comprehension.accu_var => Type::List(size(range)),
            _ => Type::Unknown,
        };
        (built, [first_cost, all, result].into_iter().fold(cost, u64::saturating_add))
    }
}

/// Returns the type of a field. Reserved words are escaped with underscores.
fn member<'a>(schema: &'a JSONSchemaProps, name: &str, resource: bool) -> Option<Type<'a>> {
    if resource && matches!(name, "apiVersion" | "kind") {
        return Some(Type::Unknown);
    }
    if resource && name == "metadata" && !declares_standard_fields(schema) {
        return Some(Type::Metadata);
    }
    let plain = unescaped(name);
    if let Some(found) = schema.properties.as_ref().and_then(|all| all.get(&plain)) {
        return Some(Type::Of(found));
    }
    match &schema.additional_properties {
        Some(JSONSchemaPropsOrBool::Schema(values)) => Some(Type::Of(values)),
        Some(JSONSchemaPropsOrBool::Bool(true)) => Some(Type::Unknown),
        // Preserved unknown fields cannot be selected individually.
        _ => schema.type_.is_none().then_some(Type::Unknown),
    }
}

/// Returns whether the schema declares all standard fields that rules can see. Rules then use its own `metadata`
/// schema.
fn declares_standard_fields(resource: &JSONSchemaProps) -> bool {
    let has = |of: &JSONSchemaProps, names: [&str; 2]| {
        of.properties.as_ref().is_some_and(|fields| names.iter().all(|name| fields.contains_key(*name)))
    };
    let metadata = resource.properties.as_ref().and_then(|fields| fields.get("metadata"));
    has(resource, ["apiVersion", "kind"]) && metadata.is_some_and(|of| has(of, ["name", "generateName"]))
}

/// Returns the full name of a namespaced function such as `sets.contains`, whose prefix is not an operand.
fn qualified_name(call: &CallExpr) -> Option<String> {
    let Expr::Ident(namespace) = &call.target.as_ref()?.expr else { return None };
    Some(format!("{namespace}.{}", call.func_name)).filter(|name| is_declared(name))
}

/// Returns the cost of a call, without its operands.
fn call_cost(name: &str, of: &[Type<'_>], step: u64) -> u64 {
    match (name, of) {
        ("_&&_" | "_||_", _) => 0,
        ("_<_" | "_<=_" | "_>_" | "_>=_" | "_+_", &[a, _]) if is_a(a, "integer") || is_a(a, "number") => step,
        ("_==_" | "_!=_" | "_<_" | "_<=_" | "_>_" | "_>=_", &[a, b]) => read_cost(a).min(read_cost(b)),
        ("_+_", &[a, b]) if is_a(a, "array") || is_a(b, "array") => step,
        ("_+_" | "join", _) => read_cost(result_type(name, of)),
        ("@in", &[_, map]) if is_a(map, "object") => step,
        ("@in", &[_, list]) => size(list),
        ("indexOf" | "lastIndexOf", &[text, ..]) if is_a(text, "string") => read_cost(text),
        ("indexOf" | "lastIndexOf" | "isSorted" | "min" | "max" | "sum", &[list, ..]) => {
            let item = items(list);
            size(list).saturating_mul(if is_a(item, "string") { read_cost(item) + 1 } else { 1 })
        }
        ("sets.contains" | "sets.intersects", &[a, b]) => size(a).saturating_mul(size(b)).saturating_add(1),
        ("sets.equivalent", &[a, b]) => size(a).saturating_mul(size(b)).saturating_mul(2).saturating_add(1),
        _ => scan_cost(name, of).unwrap_or(step),
    }
}

/// Returns the cost of a function that scans a string. Upstream does not charge this for `isURL`, `charAt` and number
/// conversions.
fn scan_cost(name: &str, of: &[Type<'_>]) -> Option<u64> {
    Some(match (name, of) {
        ("startsWith" | "endsWith", &[_, part]) => read_cost(part),
        ("contains", &[text, part]) => read_cost(text).saturating_mul(read_cost(part)),
        ("matches" | "find" | "findAll", &[text, pattern, ..]) => {
            (size(text) / 10 + 1).saturating_mul(size(pattern).div_ceil(4))
        }
        ("lowerAscii" | "upperAscii" | "trim" | "substring" | "format" | "strings.quote" | "url", &[text, ..])
        | ("ip" | "isIP" | "cidr" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver", &[text, ..]) => {
            read_cost(text)
        }
        ("bytes", &[text]) if !is_bytes(text) => read_cost(text),
        ("string", &[bytes]) if is_bytes(bytes) => read_cost(bytes),
        ("replace" | "split" | "ip.isCanonical", &[text, ..]) => size(text).div_ceil(5),
        // Both compare two addresses, and `containsCIDR` applies a mask first.
        ("containsIP", &[_, text]) => read_cost(text) + 4,
        ("containsCIDR", &[_, text]) => read_cost(text) + 7,
        ("validate", &[_, text]) => read_cost(text).saturating_mul(FORMAT_COST),
        _ => return None,
    })
}

fn result_type<'a>(name: &str, of: &[Type<'a>]) -> Type<'a> {
    match (name, of) {
        ("_[_]", &[list, _]) => items(list),
        ("_+_", &[a, b]) if is_a(a, "array") || is_a(b, "array") => Type::List(size(a).saturating_add(size(b))),
        ("_+_", &[a, b]) if is_bytes(a) || is_bytes(b) => Type::Unknown,
        ("_+_", &[a, b]) if is_a(a, "string") || is_a(b, "string") => Type::Text(size(a).saturating_add(size(b))),
        (KEYS | "findAll", &[of, ..]) | ("split", &[of, _]) => Type::List(size(of)),
        ("lowerAscii" | "upperAscii" | "trim" | "substring" | "find", &[text, ..]) => Type::Text(size(text)),
        ("replace", &[text, from, to, ..]) if is_a(from, "string") => {
            Type::Text((size(text) / size(from).max(1)).saturating_mul(size(to)))
        }
        ("join", &[list, ..]) => {
            let between = of.get(1).copied().map_or(0, size).saturating_mul(size(list).saturating_sub(1));
            Type::Text(size(list).saturating_mul(size(items(list))).saturating_add(between))
        }
        _ => Type::Unknown,
    }
}

fn read_cost(of: Type<'_>) -> u64 {
    size(of).div_ceil(10)
}

fn is_a(of: Type<'_>, name: &str) -> bool {
    match of {
        Type::Of(schema) => schema.type_.as_deref() == Some(name),
        Type::Text(_) => name == "string",
        Type::List(_) => name == "array",
        Type::Metadata | Type::Unknown => false,
    }
}

fn is_bytes(of: Type<'_>) -> bool {
    matches!(of, Type::Of(schema) if schema.format.as_deref() == Some("byte"))
}

fn items(of: Type<'_>) -> Type<'_> {
    let Type::Of(schema) = of else { return Type::Unknown };
    crate::json_schema::element(schema).map_or(Type::Unknown, Type::Of)
}

fn size(of: Type<'_>) -> u64 {
    match of {
        Type::Of(schema) => bounds::size(schema),
        Type::Text(size) | Type::List(size) => size,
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
        let found = estimate_rule(program.expression(), &schema, true);
        assert_eq!(found.error.as_deref(), error, "{rule}");
        assert_eq!(found.cost <= LIMIT, affordable, "{rule} costs {}", found.cost);
    }

    /// As upstream 1.34 estimates them.
    const COSTS: &[(&str, u64)] = &[
        ("isIP(self.s)", 102),
        ("ip.isCanonical(self.s)", 202),
        ("cidr(self.s).containsIP(self.s)", 208),
        ("cidr(self.s).containsCIDR(cidr(self.s))", 211),
        ("isURL(self.s)", 3),
        ("url(self.s).getHost()", 103),
        ("format.uuid().validate(self.s)", 3203),
        ("self.l.isSorted()", 222),
        ("self.l.indexOf('a')", 222),
        ("self.s.indexOf('abc')", 102),
        ("self.k.sum()", 32),
        ("self.l.join(',').trim()", 406),
        ("self.s.findAll('a').all(x, true)", 3104),
        ("(self.s + self.s).trim()", 404),
        ("(self.l + self.l).all(x, true)", 126),
        ("self.s < self.s", 104),
        ("sets.equivalent(self.l, self.l)", 805),
        ("self.k.filter(x, true).all(x, true)", 494),
    ];

    #[test]
    fn functions_cost_what_they_do_upstream() {
        let schema = json!({"type": "object", "properties": {
            "s": {"type": "string", "maxLength": 250},
            "l": {"type": "array", "maxItems": 20, "items": {"type": "string", "maxLength": 25}},
            "k": {"type": "array", "maxItems": 30, "items": {"type": "integer"}},
        }});
        let schema = serde_json::from_value(schema).expect("a schema");
        for &(rule, expected) in COSTS {
            assert_eq!(cost(Program::compile(rule).expect("parses").expression(), "self", &schema), expected, "{rule}");
        }
    }

    #[test]
    fn what_is_unbounded_counts_and_what_is_unknown_does_not() {
        check("self.spec.names.all(x, isIP(x))", None, false);
        check("self.spec.names.isSorted()", None, false);
        check("self.spec.names.join(',') != ''", None, false);
        check("string(self.spec.n) + 'a' == self.spec.names[0]", None, true);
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

    #[test]
    fn fields_are_found_among_many_properties() {
        let names = || (0..50_000).map(|n| format!("f{n}"));
        let properties = Some(names().map(|name| (name, JSONSchemaProps::default())).collect());
        let schema = JSONSchemaProps { type_: Some("object".to_owned()), properties, ..Default::default() };
        assert!(names().all(|name| member(&schema, &name, false).is_some()));
        assert!(member(&schema, "other", false).is_none());
    }
}
