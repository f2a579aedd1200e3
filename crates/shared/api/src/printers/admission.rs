//! Webhook configurations and admission policies.

use serde_json::Value;

use super::{Cell, UNSET, age, age_column, column, label_selector, list, printer, text};
use crate::meta;
use crate::table::{Column, Printer};

pub(crate) fn webhook_configuration() -> Printer {
    let columns = vec![column("Webhooks", "integer", "The number of webhooks in the configuration."), age_column()];
    printer(columns, |object| vec![meta::name(object).into(), list(object, "/webhooks").len().into(), age(object)])
}

pub(crate) fn validating_policy() -> Printer {
    let rules = column("Validations", "integer", "The number of validations in the policy.");
    printer(policy_columns(rules), |object| {
        let rules = list(object, "/spec/validations").len();
        vec![meta::name(object).into(), rules.into(), param_kind(object), age(object)]
    })
}

pub(crate) fn mutating_policy() -> Printer {
    let rules = column("Mutations", "integer", "The number of mutations in the policy.");
    printer(policy_columns(rules), |object| {
        let rules = list(object, "/spec/mutations").len();
        vec![meta::name(object).into(), rules.into(), param_kind(object), age(object)]
    })
}

fn policy_columns(rules: Column) -> Vec<Column> {
    vec![rules, column("ParamKind", "string", "The kind of the policy's parameters."), age_column()]
}

fn param_kind(object: &Value) -> Cell {
    match text(object, "/spec/paramKind/kind") {
        "" => UNSET.into(),
        kind => format!("{}/{kind}", text(object, "/spec/paramKind/apiVersion")).into(),
    }
}

pub fn policy_binding() -> Printer {
    let columns = vec![
        column("PolicyName", "string", "The name of the bound policy."),
        column("ParamRef", "string", "The parameter object of the binding."),
        age_column(),
    ];
    printer(columns, |object| {
        vec![meta::name(object).into(), text(object, "/spec/policyName").into(), param_ref(object).into(), age(object)]
    })
}

fn param_ref(object: &Value) -> String {
    let name = text(object, "/spec/paramRef/name");
    if name.is_empty() {
        let selected = object.pointer("/spec/paramRef/selector").is_some();
        return if selected { label_selector(object, "/spec/paramRef/selector") } else { UNSET.to_owned() };
    }
    match text(object, "/spec/paramRef/namespace") {
        "" => format!("*/{name}"),
        namespace => format!("{namespace}/{name}"),
    }
}
