//! The quantity library. It uses the API's parser, which caps values at 2^63-1. The `kube-cel` version overflows in
//! comparisons.

use std::sync::Arc;

use api::quantity::{Format, Quantity};
use kube_cel::cel::objects::Opaque;
use kube_cel::cel::{ResolveResult, Value};

use super::values::eval_error;

#[derive(Debug, PartialEq, Eq)]
struct Amount(Quantity);

impl Opaque for Amount {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.Quantity"
    }
}

/// Returns `None` if the call is not a quantity function.
pub(super) fn call(name: &str, operands: &[Value]) -> Option<ResolveResult> {
    match (name, operands) {
        ("quantity", [Value::String(text)]) => Some(text.parse().map(value).map_err(eval_error)),
        ("isQuantity", [Value::String(text)]) => Some(Ok(text.parse::<Quantity>().is_ok().into())),
        ("add" | "sub", [a, Value::Int(b)]) => {
            binary(name, of(a)?, Quantity::from_value(*b, Format::DecimalSi)).map(Ok)
        }
        (_, [a, b]) => binary(name, of(a)?, of(b)?).map(Ok),
        (_, [a]) => unary(name, of(a)?),
        _ => None,
    }
}

fn unary(name: &str, a: Quantity) -> Option<ResolveResult> {
    let is_integer = a.is_whole() && a.value().saturating_abs() < i64::MAX;
    Some(match name {
        "isInteger" => Ok(is_integer.into()),
        "asInteger" if is_integer => Ok(a.value().into()),
        "asInteger" => Err(eval_error("cannot convert value to integer")),
        "asApproximateFloat" => Ok(a.as_f64().into()),
        "sign" => Ok(Value::Int(a.cmp(&Quantity::default()) as i64)),
        _ => return None,
    })
}

fn binary(name: &str, a: Quantity, b: Quantity) -> Option<Value> {
    Some(match name {
        "add" => value(a + b),
        "sub" => value(a - b),
        "isLessThan" => Value::Bool(a < b),
        "isGreaterThan" => Value::Bool(a > b),
        "compareTo" => Value::Int(a.cmp(&b) as i64),
        _ => return None,
    })
}

pub(super) fn value(quantity: Quantity) -> Value {
    Value::Opaque(Arc::new(Amount(quantity)))
}

fn of(value: &Value) -> Option<Quantity> {
    let Value::Opaque(opaque) = value else { return None };
    opaque.downcast_ref::<Amount>().map(|amount| amount.0)
}
