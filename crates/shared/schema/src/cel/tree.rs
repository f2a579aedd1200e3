//! Prepares a parsed expression for evaluation: checks names, expands macros, and turns object constructors such as
//! `Object.spec{replicas: 1}` into maps.

use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, LiteralValue, MapEntryExpr, MapExpr,
    SelectExpr, StructExpr,
};
use kube_cel::cel::{ExecutionError, Value};

use super::{AUTHORIZER, REQUEST_RESOURCE, Scope, VARIABLES, calls, functions, macros, size, standard};

const OBJECT: &str = "Object";
const PATCH: &str = "JSONPatch";
const DEVICE: &str = "device";
/// The fields of `device` in a selector.
const DEVICE_FIELDS: [&str; 4] = ["allowMultipleAllocations", "attributes", "capacity", "driver"];

pub fn check(tree: &mut IdedExpr, scope: Scope) -> Result<(), String> {
    NameChecker { scope, bound: Vec::new(), depth: 0 }.node(tree)
}

struct NameChecker {
    scope: Scope,
    /// The variables of the enclosing comprehensions.
    bound: Vec<String>,
    /// The depth after macro expansion, where one macro is several levels.
    depth: usize,
}

impl NameChecker {
    fn node(&mut self, node: &mut IdedExpr) -> Result<(), String> {
        if self.depth > size::MAX_DEPTH {
            return Err(size::too_deep());
        }
        self.depth += 1;
        node.expr = match std::mem::take(&mut node.expr) {
            Expr::Unspecified => return Err("the expression is empty".to_owned()),
            Expr::Literal(literal) => Expr::Literal(literal),
            Expr::Ident(name) if self.is_declared(&name) => Expr::Ident(name),
            Expr::Ident(name) => return Err(undeclared(&name)),
            Expr::Select(select) => self.select(select)?,
            Expr::Call(call) => self.call(call)?,
            Expr::Struct(literal_struct) => self.constructor(literal_struct)?,
            Expr::Comprehension(mut comprehension) => {
                self.comprehension(&mut comprehension)?;
                Expr::Comprehension(comprehension)
            }
            Expr::List(mut list) => {
                list.elements.iter_mut().try_for_each(|element| self.node(element))?;
                Expr::List(list)
            }
            Expr::Map(mut map) => {
                for entry in &mut map.entries {
                    if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                        self.node(&mut entry.key)?;
                        self.node(&mut entry.value)?;
                    }
                }
                Expr::Map(map)
            }
        };
        self.depth -= 1;
        Ok(())
    }

    fn is_declared(&self, name: &str) -> bool {
        match name {
            _ if self.bound.iter().any(|bound| bound == name) => true,
            _ if self.scope.only == Some(name) => true,
            AUTHORIZER if self.scope.message => false,
            "object" | "oldObject" | "request" | "namespaceObject" | AUTHORIZER => {
                !self.scope.device && !self.scope.rule && self.scope.only.is_none()
            }
            "self" | "oldSelf" if self.scope.rule => true,
            DEVICE if self.scope.device => true,
            "params" => self.scope.params,
            VARIABLES => self.scope.variables,
            // Names that start with `@` come from macro expansions.
            _ if name.starts_with('@') => true,
            _ => standard::is_type(name),
        }
    }

    fn select(&mut self, select: SelectExpr) -> Result<Expr, String> {
        if let Some(name) = dotted_name(&select).filter(|name| standard::is_type(name)) {
            return Ok(Expr::Ident(name));
        }
        let mut operand = *select.operand;
        if matches!(&operand.expr, Expr::Ident(name) if name == AUTHORIZER) && select.field == "requestResource" {
            self.node(&mut operand)?;
            return Ok(Expr::Ident(REQUEST_RESOURCE.to_owned()));
        }
        let of_device = self.scope.device && matches!(&operand.expr, Expr::Ident(name) if name == DEVICE);
        if of_device && !DEVICE_FIELDS.contains(&select.field.as_str()) {
            return Err(format!("undefined field '{}'", select.field));
        }
        self.node(&mut operand)?;
        Ok(Expr::Select(SelectExpr { operand: Box::new(operand), ..select }))
    }

    fn call(&mut self, mut call: CallExpr) -> Result<Expr, String> {
        if let Some(mut node) = macros::expand(&call)? {
            self.node(&mut node)?;
            return Ok(node.expr);
        }
        let named = |target: &IdedExpr| match &target.expr {
            Expr::Ident(name) => Some(name.clone()),
            _ => None,
        };
        // In `ips.all(ip, ip.isCanonical(ip))`, the function namespace takes precedence over the variable.
        let is_namespace = |name: &String| {
            !self.is_declared(name) || (!standard::is_type(name) && function_exists(Some(name), &call.func_name))
        };
        let namespace = call.target.as_deref().and_then(named).filter(is_namespace);
        match (&namespace, &mut call.target) {
            // This is a call in a function namespace, such as `sets.contains(a, b)`.
            (Some(namespace), _) if !function_exists(Some(namespace.as_str()), &call.func_name) => {
                return Err(undeclared(namespace));
            }
            (Some(namespace), _) => (call.func_name, call.target) = (format!("{namespace}.{}", call.func_name), None),
            (None, Some(target)) => self.node(target)?,
            (None, None) => {}
        }
        if namespace.is_none() && !is_operator(&call.func_name) && !function_exists(None, &call.func_name) {
            return Err(undeclared(&call.func_name));
        }
        call.args.iter_mut().try_for_each(|arg| self.node(arg))?;
        Ok(Expr::Call(call))
    }

    fn comprehension(&mut self, comprehension: &mut ComprehensionExpr) -> Result<(), String> {
        if comprehension.iter_var2.is_some() {
            return Err("macros with two variables are not supported".to_owned());
        }
        self.node(&mut comprehension.iter_range)?;
        self.node(&mut comprehension.accu_init)?;
        let outside = self.bound.len();
        self.bound.extend([comprehension.iter_var.clone(), comprehension.accu_var.clone()]);
        for part in [&mut comprehension.loop_cond, &mut comprehension.loop_step, &mut comprehension.result] {
            self.node(part)?;
        }
        self.bound.truncate(outside);
        Ok(())
    }

    fn constructor(&mut self, literal_struct: StructExpr) -> Result<Expr, String> {
        let of = literal_struct.type_name.as_str();
        let known = of == PATCH || of == OBJECT || of.strip_prefix(OBJECT).is_some_and(|rest| rest.starts_with('.'));
        if !self.scope.makes_objects || !known {
            return Err(undeclared(of));
        }
        let mut entries = Vec::with_capacity(literal_struct.entries.len());
        for entry in literal_struct.entries {
            let EntryExpr::StructField(mut field) = entry.expr else { continue };
            if of != PATCH {
                check_type_name(&field.value, &format!("{of}.{}", field.field))?;
            } else if !["op", "path", "from", "value"].contains(&field.field.as_str()) {
                return Err(format!("undefined field '{}'", field.field));
            }
            self.node(&mut field.value)?;
            let (key, value, optional) = (text(&field.field), field.value, field.optional);
            let expr = EntryExpr::MapEntry(MapEntryExpr { key, value, optional });
            entries.push(IdedEntryExpr { id: entry.id, expr });
        }
        Ok(Expr::Map(MapExpr { entries }))
    }
}

/// Checks that the type name of a nested object constructor matches its field path.
fn check_type_name(value: &IdedExpr, wanted: &str) -> Result<(), String> {
    match &value.expr {
        Expr::Struct(literal_struct) if literal_struct.type_name != wanted => Err(format!(
            "type mismatch: unexpected type name {:?}, expected {wanted:?}, which matches field name path from root \
             Object type",
            literal_struct.type_name
        )),
        Expr::List(list) => list.elements.iter().try_for_each(|element| check_type_name(element, wanted)),
        _ => Ok(()),
    }
}

fn text(text: &str) -> IdedExpr {
    IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::String(text.into())) }
}

pub(super) fn undeclared(name: &str) -> String {
    format!("undeclared reference to '{name}' (in container '')")
}

/// Returns the dotted name of a selection, because a type such as `google.protobuf.Duration` parses as one.
fn dotted_name(select: &SelectExpr) -> Option<String> {
    match &select.operand.expr {
        Expr::Ident(first) => Some(format!("{first}.{}", select.field)),
        Expr::Select(before) => Some(format!("{}.{}", dotted_name(before)?, select.field)),
        _ => None,
    }
}

fn is_operator(name: &str) -> bool {
    !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns whether a function exists. The library cannot list its functions, so this calls it and inspects the error.
pub(super) fn function_exists(namespace: Option<&str>, name: &str) -> bool {
    let target = namespace.map(|namespace| Box::new(IdedExpr { id: 0, expr: Expr::Ident(namespace.to_owned()) }));
    let call = CallExpr { func_name: name.to_owned(), target, args: Vec::new() };
    let result = Value::resolve(&IdedExpr { id: 0, expr: Expr::Call(call) }, functions());
    (namespace.is_none() && calls::LOCAL_FUNCTIONS.contains(&name))
        || !matches!(result, Err(ExecutionError::UndeclaredReference(_)))
}
