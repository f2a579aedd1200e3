//! Infers the type of an expression, and reports type errors.
//!
//! Unlike upstream's, the errors have no position in the expression.

use std::collections::BTreeMap;

use kube_cel::cel::common::ast::operators::OPT_SELECT;
use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, ListExpr, MapExpr, SelectExpr,
};

use super::tree::{function_exists, undeclared};
use super::types::{BOOL, LIST, MAP, OPTIONAL, Type, listed};
use super::{Scope, VARIABLES, literals, macros, overloads, standard};

/// Larger types are treated as unknown, because each `.map(a, {a: a})` doubles the size of a type.
const MAX_TYPE_SIZE: usize = 32;

type Names<'n> = BTreeMap<String, Type<'n>>;

pub(super) struct TypeChecker<'n, 'v> {
    names: Names<'n>,
    variables: &'v Names<'n>,
    /// With `None`, the functions of all scopes are available.
    scope: Option<Scope>,
    /// Within a call of `format` a list or a map may mix types.
    formats: bool,
    errors: Vec<String>,
}

impl<'n, 'v> TypeChecker<'n, 'v> {
    pub fn new(names: Names<'n>, variables: &'v Names<'n>, scope: Option<Scope>) -> Self {
        Self { names, variables, scope, formats: false, errors: Vec::new() }
    }

    pub fn run(mut self, tree: &IdedExpr) -> (Type<'n>, Vec<String>) {
        (self.visit(tree), self.errors)
    }

    /// Records an error, and returns a type that causes no follow-up errors.
    fn reject(&mut self, why: String) -> Type<'n> {
        self.errors.push(why);
        Type::Unknown
    }

    fn visit(&mut self, node: &IdedExpr) -> Type<'n> {
        let found = match &node.expr {
            Expr::Ident(name) => self.ident(name),
            Expr::Literal(literal) => literals::type_of(literal),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => {
                let items = self.items(list);
                Type::list(self.common_item_type(items))
            }
            Expr::Map(map) => self.map(map),
            Expr::Struct(made) => {
                for entry in &made.entries {
                    if let EntryExpr::StructField(field) = &entry.expr {
                        self.visit(&field.value);
                    }
                }
                Type::Unknown
            }
            Expr::Unspecified => Type::Unknown,
        };
        if found.size() > MAX_TYPE_SIZE { Type::Unknown } else { found }
    }

    fn ident(&self, name: &str) -> Type<'n> {
        match self.names.get(name) {
            Some(known) => known.clone(),
            None if matches!(name, "object" | "oldObject" | "params") => Type::Dyn,
            None if standard::is_type(name) => Type::Plain("type"),
            None => Type::Unknown,
        }
    }

    fn items(&mut self, list: &ListExpr) -> Vec<Type<'n>> {
        let items = list.elements.iter().enumerate();
        items.map(|(at, item)| self.item(item, list.optional_indices.binary_search(&at).is_ok())).collect()
    }

    /// `[?a]` has the value of `a`, if there is one.
    fn item(&mut self, item: &IdedExpr, optional: bool) -> Type<'n> {
        match self.visit(item) {
            found if !optional => found,
            Type::Of(OPTIONAL, parts) => parts[0].clone(),
            Type::Dyn | Type::Unknown => Type::Unknown,
            other => self.reject(format!("expected type 'optional_type({other})' but found '{other}'")),
        }
    }

    fn map(&mut self, map: &MapExpr) -> Type<'n> {
        let (mut keys, mut values) = (Vec::new(), Vec::new());
        for entry in &map.entries {
            if let EntryExpr::MapEntry(entry) = &entry.expr {
                keys.push(self.visit(&entry.key));
                values.push(self.item(&entry.value, entry.optional));
            }
        }
        Type::Of(MAP, vec![self.common_item_type(keys), self.common_item_type(values)])
    }

    /// Returns the type that all items of a list or map literal must share.
    fn common_item_type(&mut self, items: Vec<Type<'n>>) -> Type<'n> {
        match items.iter().find(|item| !self.formats && !item.may_equal(&items[0])) {
            Some(other) => self.reject(format!("expected type '{}' but found '{other}'", items[0])),
            None => items.into_iter().reduce(|a, b| a.union_with(&b)).unwrap_or(Type::Unknown),
        }
    }

    fn select(&mut self, select: &SelectExpr) -> Type<'n> {
        let field = select.field.as_str();
        let found = match &select.operand.expr {
            Expr::Ident(name) if name == VARIABLES && !self.names.contains_key(name) => {
                self.variables.get(field).cloned().unwrap_or_else(|| self.reject(format!("undefined field '{field}'")))
            }
            _ => {
                let of = self.visit(&select.operand);
                self.field(&of, field)
            }
        };
        if select.test { BOOL } else { found }
    }

    fn field(&mut self, of: &Type<'n>, name: &str) -> Type<'n> {
        match of {
            _ if name.starts_with('`') => self.reject("unsupported syntax: '`'".to_owned()),
            Type::Object(fields) => {
                fields.get(name).unwrap_or_else(|| self.reject(format!("undefined field '{name}'")))
            }
            Type::Of(MAP, parts) => parts[1].clone(),
            Type::Of(OPTIONAL, parts) => Type::optional(self.field(&parts[0], name)),
            Type::Dyn | Type::Unknown => of.clone(),
            other => self.reject(format!("type '{other}' does not support field selection")),
        }
    }

    fn call(&mut self, call: &CallExpr) -> Type<'n> {
        let name = call.func_name.as_str();
        let namespace = self.namespace(call);
        if let Some(namespace) = namespace.filter(|namespace| !self.is_function_available(namespace, name)) {
            return self.reject(undeclared(namespace));
        }
        if let Ok(Some(expanded)) = macros::expand(call) {
            self.errors.extend(macros::variable_name_error(call));
            let found = self.visit(&expanded);
            // `optFlatMap` returns the type of its argument, which may not be known to be optional.
            return if name == "optFlatMap" && !found.is_known() { Type::Unknown } else { found };
        }
        if let Some(why) = literals::bad_argument(call) {
            return self.reject(why);
        }
        match (namespace, call.target.as_deref(), &call.args[..]) {
            (None, Some(template), [with]) if name == "format" => self.format(template, with),
            (None, target, args) => {
                let of: Vec<_> = target.into_iter().chain(args).map(|operand| self.visit(operand)).collect();
                self.operator(name, args, &of).unwrap_or_else(|| self.resolve_overload(name, target.is_some(), &of))
            }
            (Some(namespace), _, args) => {
                let of: Vec<_> = args.iter().map(|operand| self.visit(operand)).collect();
                self.resolve_overload(&format!("{namespace}.{name}"), false, &of)
            }
        }
    }

    /// Returns the namespace of a call such as `sets.contains(a, b)`, which is not a variable.
    fn namespace<'c>(&self, call: &'c CallExpr) -> Option<&'c str> {
        let Expr::Ident(name) = &call.target.as_ref()?.expr else { return None };
        let is_namespace = (name == "cel" && call.func_name == "bind")
            || (!standard::is_type(name) && function_exists(Some(name), &call.func_name));
        is_namespace.then_some(name)
    }

    fn is_function_available(&self, namespace: &str, name: &str) -> bool {
        match namespace {
            "cel" => self.scope.is_none_or(|scope| scope.device),
            "jsonpatch" => self.scope.is_none_or(|scope| !scope.device && !scope.rule),
            _ => overloads::is_declared(&format!("{namespace}.{name}")),
        }
    }

    fn resolve_overload(&mut self, name: &str, is_method: bool, of: &[Type<'n>]) -> Type<'n> {
        if !overloads::is_declared(name) {
            return self.reject(undeclared(name));
        }
        overloads::resolve(name, is_method, of).unwrap_or_else(|| {
            let called =
                if is_method { format!("{}.({})", of[0], listed(&of[1..])) } else { format!("({})", listed(of)) };
            self.reject(format!("found no matching overload for '{name}' applied to '{called}'"))
        })
    }

    /// Handles the operators that no signature describes.
    fn operator(&mut self, name: &str, operands: &[IdedExpr], of: &[Type<'n>]) -> Option<Type<'n>> {
        let is_collected = |at: usize| matches!(&operands[at].expr, Expr::Ident(name) if name == macros::RESULT);
        Some(match (name, of) {
            // A comprehension's accumulator starts empty, and takes the type of the items added to it.
            ("_+_", [Type::Of(LIST, _), added]) if is_collected(0) => added.clone(),
            ("_?_:_", [only, more, _]) if is_collected(2) && only.is_compatible_with(&BOOL) => more.clone(),
            ("_&&_" | "_||_", _) => match of.iter().find(|operand| !operand.is_compatible_with(&BOOL)) {
                Some(other) => self.reject(format!("expected type 'bool' but found '{other}'")),
                None => BOOL,
            },
            (OPT_SELECT, [of @ Type::Of(OPTIONAL, _), _]) => self.field(of, literals::text(&operands[1])?),
            (OPT_SELECT, [of, _]) => Type::optional(self.field(of, literals::text(&operands[1])?)),
            _ => return None,
        })
    }

    fn format(&mut self, template: &IdedExpr, with: &IdedExpr) -> Type<'n> {
        let outside = std::mem::replace(&mut self.formats, true);
        let list = match (literals::text(template), &with.expr) {
            (Some(template), Expr::List(list)) => {
                let items = self.items(list);
                self.errors.extend(literals::check_template(template, &items).err());
                Type::Unknown
            }
            _ => self.visit(with),
        };
        let of = [self.visit(template), list];
        self.formats = outside;
        self.resolve_overload("format", true, &of)
    }

    fn comprehension(&mut self, of: &ComprehensionExpr) -> Type<'n> {
        let range = self.visit(&of.iter_range);
        let mut collected = self.visit(&of.accu_init);
        let outer = self.names.clone();
        // Iterating over a map yields its keys.
        let item = match range {
            Type::Of(LIST | MAP, parts) => parts[0].clone(),
            Type::Dyn | Type::Unknown => range,
            other => {
                let must = "must be list, map, or dynamic";
                self.reject(format!("expression of type '{other}' cannot be range of a comprehension ({must})"))
            }
        };
        self.names.insert(of.iter_var.clone(), item);
        self.names.extend(of.iter_var2.clone().map(|name| (name, Type::Unknown)));
        self.names.insert(of.accu_var.clone(), collected.clone());
        self.visit(&of.loop_cond);
        let step = self.visit(&of.loop_step);
        if matches!(collected, Type::Of(LIST, _)) {
            collected = step;
        }
        self.names.insert(of.accu_var.clone(), collected);
        let result = self.visit(&of.result);
        self.names = outer;
        result
    }
}
