//! What an expression's parts are, as far as the models of its names tell. What nobody knows is `dyn`, which fits
//! everywhere. Expressions are refused for their types, so in doubt nothing is known.

use std::fmt;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};

use super::standard::KEYS;
use super::unescaped;
use crate::node::{Node, Scalar, Shape};

pub(super) const BOOL: Type<'static> = Type::Plain("bool");
pub(super) const INT: Type<'static> = Type::Plain("int");
pub(super) const STRING: Type<'static> = Type::Plain("string");
const DURATION: &str = "duration";
const TIMESTAMP: &str = "timestamp";
const NUMBERS: [&str; 3] = ["int", "uint", "double"];
const ORDERED: [&str; 8] = ["int", "uint", "double", "string", "bool", "bytes", DURATION, TIMESTAMP];

#[derive(Clone, Debug)]
pub(super) enum Type<'n> {
    Dyn,
    Null,
    /// By its name.
    Plain(&'static str),
    List(Box<Type<'n>>),
    Map(Box<Type<'n>>),
    Object(Fields<'n>),
}

/// Who tells an object's fields.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fields<'n> {
    Model(&'n Node),
    Schema(&'n JSONSchemaProps),
}

impl<'n> Fields<'n> {
    /// Names that CEL keeps for itself may be written between underscores.
    pub fn get(self, name: &str) -> Option<Type<'n>> {
        match self {
            Self::Model(node) => {
                let object = node.object()?;
                let field = object.field(name).or_else(|| object.field(&unescaped(name)));
                field.map(|field| Type::of(&field.node)).or(object.open.then_some(Type::Dyn))
            }
            // A resource has them, whatever its schema says.
            Self::Schema(_) if matches!(name, "apiVersion" | "kind" | "metadata") => Some(Type::Dyn),
            Self::Schema(schema) => schema.properties.as_ref()?.get(&unescaped(name)).map(Type::of_schema),
        }
    }
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dyn => f.write_str("dyn"),
            Self::Null => f.write_str("null"),
            Self::Plain(name) => f.write_str(name),
            Self::List(of) => write!(f, "list({of})"),
            Self::Map(of) => write!(f, "map(string, {of})"),
            Self::Object(Fields::Schema(_)) => f.write_str("object"),
            Self::Object(Fields::Model(node)) => {
                f.write_str(node.definition().map_or("object", |definition| definition.go_name()))
            }
        }
    }
}

impl<'n> Type<'n> {
    pub fn of(node: &'n Node) -> Self {
        match &node.resolve().shape {
            Shape::Any | Shape::Ref(_) => Self::Dyn,
            Shape::List(of) => Self::List(Box::new(Self::of(of))),
            Shape::Map(of) => Self::Map(Box::new(Self::of(of))),
            Shape::Object(_) => Self::Object(Fields::Model(node)),
            Shape::Scalar(scalar) => match scalar {
                Scalar::String => STRING,
                Scalar::Bytes => Self::Plain("bytes"),
                Scalar::Boolean => BOOL,
                Scalar::Int32 | Scalar::Int64 => INT,
                Scalar::Double => Self::Plain("double"),
                Scalar::Time | Scalar::MicroTime => Self::Plain(TIMESTAMP),
                Scalar::IntOrString | Scalar::Quantity => Self::Dyn,
            },
        }
    }

    pub fn of_schema(schema: &'n JSONSchemaProps) -> Self {
        match (schema.type_.as_deref().unwrap_or_default(), schema.format.as_deref().unwrap_or_default()) {
            _ if schema.x_kubernetes_int_or_string == Some(true) => Self::Dyn,
            ("array", _) => match &schema.items {
                Some(JSONSchemaPropsOrArray::Schema(items)) => Self::List(Box::new(Self::of_schema(items))),
                _ => Self::Dyn,
            },
            ("object", _) => match &schema.additional_properties {
                Some(JSONSchemaPropsOrBool::Schema(values)) => Self::Map(Box::new(Self::of_schema(values))),
                Some(JSONSchemaPropsOrBool::Bool(true)) => Self::Dyn,
                _ => Self::Object(Fields::Schema(schema)),
            },
            ("string", "byte") => Self::Plain("bytes"),
            ("string", "date" | "date-time") => Self::Plain(TIMESTAMP),
            ("string", "duration") => Self::Plain(DURATION),
            ("string", format) if format != "datetime" => STRING,
            ("integer", _) => INT,
            ("number", _) => Self::Plain("double"),
            ("boolean", _) => BOOL,
            _ => Self::Dyn,
        }
    }

    /// Whether a value could be of both.
    pub fn fits(&self, other: &Type<'_>) -> bool {
        match (self, other) {
            (Self::Dyn, _) | (_, Type::Dyn) | (Self::Object(_), Type::Object(_)) => true,
            (Self::Null, other) | (other, Type::Null) => {
                matches!(other, Type::Null | Type::Object(_) | Type::Plain(DURATION | TIMESTAMP))
            }
            (Self::Plain(a), Type::Plain(b)) => a == b,
            (Self::List(a), Type::List(b)) | (Self::Map(a), Type::Map(b)) => a.fits(b),
            _ => false,
        }
    }

    /// What is known of a value that is one or the other.
    pub fn or(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::List(a), Self::List(b)) => Self::List(Box::new(a.or(b))),
            (Self::Map(a), Self::Map(b)) => Self::Map(Box::new(a.or(b))),
            (Self::Plain(a), Self::Plain(b)) if a == b => self.clone(),
            _ => Self::Dyn,
        }
    }

    fn is(&self, names: &[&str]) -> bool {
        match self {
            Self::Dyn => true,
            Self::Plain(name) => names.contains(name),
            _ => false,
        }
    }
}

/// What an operator makes of its operands; `None` if it takes no such ones.
pub(super) fn operator<'n>(name: &str, of: &[Type<'n>]) -> Option<Type<'n>> {
    let given = |fits: bool, result: Type<'n>| fits.then_some(result);
    match (name, of) {
        ("!_" | "@not_strictly_false", [a]) => given(a.is(&["bool"]), BOOL),
        ("-_", [a]) => given(a.is(&["int", "double"]), a.clone()),
        ("_==_" | "_!=_", [a, b]) => given(a.fits(b), BOOL),
        ("_<_" | "_<=_" | "_>_" | "_>=_", [a, b]) => {
            let numbers = a.is(&NUMBERS) && b.is(&NUMBERS);
            given(numbers || (a.is(&ORDERED) && b.is(&ORDERED) && a.fits(b)), BOOL)
        }
        ("_*_" | "_/_", [a, b]) => given(a.is(&NUMBERS) && b.is(&NUMBERS) && a.fits(b), a.or(b)),
        ("_%_", [a, b]) => given(a.is(&["int", "uint"]) && b.is(&["int", "uint"]) && a.fits(b), a.or(b)),
        ("_+_", [a, b]) => sum(a, b),
        ("_-_", [a, b]) => difference(a, b),
        ("_?_:_", [condition, a, b]) => given(condition.is(&["bool"]) && a.fits(b), a.or(b)),
        ("@in", [a, Type::List(of)]) => given(a.fits(of), BOOL),
        ("@in", [a, Type::Map(_) | Type::Object(_)]) => given(a.is(&["string"]), BOOL),
        ("@in", [_, b]) => given(matches!(b, Type::Dyn), BOOL),
        (KEYS, [Type::List(_)]) => Some(Type::List(Box::new(INT))),
        (KEYS, [Type::Map(_)]) => Some(Type::List(Box::new(STRING))),
        ("_[_]", [Type::List(of), at]) => given(at.is(&["int"]), (**of).clone()),
        ("_[_]", [Type::Map(of), key]) => given(key.is(&["string"]), (**of).clone()),
        ("_[_]", [of, _]) => given(!matches!(of, Type::Plain(_)), Type::Dyn),
        _ => Some(Type::Dyn),
    }
}

fn sum<'n>(a: &Type<'n>, b: &Type<'n>) -> Option<Type<'n>> {
    match (a, b) {
        (Type::Plain(DURATION), Type::Plain(TIMESTAMP)) | (Type::Plain(TIMESTAMP), Type::Plain(DURATION)) => {
            Some(Type::Plain(TIMESTAMP))
        }
        (Type::Plain(TIMESTAMP), Type::Plain(_)) | (Type::Plain("bool"), _) | (_, Type::Plain("bool")) => None,
        (Type::Object(_) | Type::Map(_) | Type::Null, _) | (_, Type::Object(_) | Type::Map(_) | Type::Null) => None,
        (Type::Plain("string"), Type::Dyn) | (Type::Dyn, Type::Plain("string")) => Some(STRING),
        _ => a.fits(b).then(|| a.or(b)),
    }
}

fn difference<'n>(a: &Type<'n>, b: &Type<'n>) -> Option<Type<'n>> {
    match (a, b) {
        (Type::Plain(TIMESTAMP), Type::Plain(TIMESTAMP)) => Some(Type::Plain(DURATION)),
        (Type::Plain(TIMESTAMP), Type::Plain(DURATION)) => Some(Type::Plain(TIMESTAMP)),
        _ => {
            let subtracts = ["int", "uint", "double", DURATION, TIMESTAMP];
            (a.is(&subtracts) && b.is(&subtracts) && a.fits(b)).then(|| a.or(b))
        }
    }
}

/// Functions that are called often, with what they take and give: `whose.(arguments)`. `list` is any list.
const FUNCTIONS: &[(&str, &str, &str)] = &[
    ("size", "(string)", "int"),
    ("size", "(bytes)", "int"),
    ("size", "(list)", "int"),
    ("size", "(map)", "int"),
    ("size", "string.()", "int"),
    ("size", "bytes.()", "int"),
    ("size", "list.()", "int"),
    ("size", "map.()", "int"),
    ("startsWith", "string.(string)", "bool"),
    ("endsWith", "string.(string)", "bool"),
    ("contains", "string.(string)", "bool"),
    ("matches", "string.(string)", "bool"),
    ("matches", "(string, string)", "bool"),
    ("lowerAscii", "string.()", "string"),
    ("upperAscii", "string.()", "string"),
    ("trim", "string.()", "string"),
    ("find", "string.(string)", "string"),
    ("replace", "string.(string, string)", "string"),
    ("replace", "string.(string, string, int)", "string"),
    ("substring", "string.(int)", "string"),
    ("substring", "string.(int, int)", "string"),
    ("join", "list.()", "string"),
    ("join", "list.(string)", "string"),
];
/// Conversions, which take anything that a text can be made of or read as.
const CONVERSIONS: [&str; 6] = ["int", "uint", "double", "string", "bool", "bytes"];

/// What a function gives. The error is what it was called with, as texts about it show that.
pub(super) fn function<'n>(name: &str, whose: Option<&Type<'n>>, with: &[Type<'n>]) -> Result<Type<'n>, String> {
    let arguments: Vec<String> = with.iter().map(ToString::to_string).collect();
    let called = format!("{}({})", whose.map(|whose| format!("{whose}.")).unwrap_or_default(), arguments.join(", "));
    if let (None, [of], Some(name)) = (whose, with, CONVERSIONS.iter().find(|known| **known == name)) {
        let converts = !matches!(of, Type::List(_) | Type::Map(_) | Type::Object(_) | Type::Null);
        return if converts { Ok(Type::Plain(name)) } else { Err(called) };
    }
    let mut known = FUNCTIONS.iter().filter(|(function, ..)| *function == name).peekable();
    if known.peek().is_none() {
        return Ok(Type::Dyn);
    }
    known.find(|(_, takes, _)| takes_as(takes, whose, with)).map(|(.., gives)| Type::Plain(gives)).ok_or(called)
}

fn takes_as(takes: &str, whose: Option<&Type<'_>>, with: &[Type<'_>]) -> bool {
    let (owner, arguments) = takes.split_once('(').unwrap_or_default();
    let owner = owner.strip_suffix('.');
    let arguments: Vec<&str> = arguments.trim_end_matches(')').split(", ").filter(|name| !name.is_empty()).collect();
    let is = |of: &Type<'_>, name: &str| match of {
        Type::List(_) => name == "list",
        Type::Map(_) | Type::Object(_) => name == "map",
        _ => of.is(&[name]),
    };
    let owned = match (owner, whose) {
        (None, None) => true,
        (Some(name), Some(of)) => is(of, name),
        _ => false,
    };
    owned && arguments.len() == with.len() && arguments.iter().zip(with).all(|(name, of)| is(of, name))
}
