//! `matchConditions`: CEL expressions that must all be true for a webhook to be called.

use k8s_openapi::api::admissionregistration::v1::MatchCondition;
use schema::Schemas;
use schema::cel::{CheckError, Expression, ResultType, Scope, TypeEnvironment, Variables};

pub fn compile(list: &Option<Vec<MatchCondition>>, scope: Scope) -> Result<Vec<Expression>, String> {
    let made = list.iter().flatten().map(|condition| Expression::compile(&condition.expression, scope));
    made.collect::<Result<_, _>>().map_err(|e| e.to_string())
}

/// Compiles an expression from a configuration file, with the single variable `name`. If the variable's OpenAPI
/// `definition` is given, a misspelt field is rejected here instead of failing every request.
pub fn compile_with_variable(
    name: &'static str,
    definition: Option<&str>,
    text: &str,
    wanted: ResultType,
) -> Result<Expression, CheckError> {
    let (mut models, scope) = (TypeEnvironment::default(), Scope { only: Some(name), ..Scope::default() });
    if let Some(definition) = definition {
        models.declare(name, Schemas::builtin().definition(definition).expect("it is built in").node());
    }
    models.validate_expression(text, scope, wanted)?;
    Ok(Expression::compile(text, scope)?)
}

/// Returns whether all conditions are true. One false condition decides the result, even if others fail.
pub fn all_true(conditions: &[Expression], variables: &Variables) -> Result<bool, String> {
    let (mut all_true, mut errors) = (true, Vec::new());
    for condition in conditions {
        match condition.evaluate_bool(variables) {
            Ok(answer) => all_true &= answer,
            Err(error) => errors.push(error.to_string()),
        }
    }
    match &errors[..] {
        [one] if all_true => Err(one.clone()),
        [_, ..] if all_true => Err(format!("[{}]", errors.join(", "))),
        _ => Ok(all_true),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn all_or_nothing() {
        let mut variables = Variables::default();
        variables.bind("object", &json!({"a": 1}));
        let check = |texts: &[&str], expected: Result<bool, ()>| {
            let condition = |text: &&str| MatchCondition { name: "c".to_owned(), expression: (*text).to_owned() };
            let list = Some(texts.iter().map(condition).collect());
            let conditions = compile(&list, Scope::default()).expect("they compile");
            assert_eq!(all_true(&conditions, &variables).map_err(drop), expected, "{texts:?}");
        };
        check(&[], Ok(true));
        check(&["object.a == 1", "object.a < 2"], Ok(true));
        check(&["object.b == 1", "object.a == 2"], Ok(false));
        check(&["object.b == 1", "object.a == 1"], Err(()));
    }
}
