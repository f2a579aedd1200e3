//! Maps the claims of a verified token to a user, by claim names or CEL expressions.

use anyhow::{Context as _, bail, ensure};
use apiserver_model::match_conditions;
use apiserver_model::user::User;
use schema::cel::{Expression, ResultType, Variables};
use serde::Deserialize;
use serde_json::{Value, json};

const CLAIMS: &str = "claims";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Rule {
    claim: Option<String>,
    #[serde(default)]
    required_value: String,
    expression: Option<String>,
    #[serde(default)]
    message: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claims {
    username: ClaimOrExpression,
    groups: Option<ClaimOrExpression>,
    uid: Option<ClaimOrExpression>,
    #[serde(default)]
    extra: Vec<Extra>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClaimOrExpression {
    claim: Option<String>,
    prefix: Option<String>,
    expression: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Extra {
    key: String,
    value_expression: String,
}

enum Source {
    Claim { name: String, prefix: String },
    Computed(Expression),
}

enum ValidationRule {
    Equal { claim: String, value: String },
    Holds(Expression, String),
}

pub struct Mapping {
    claim_rules: Vec<ValidationRule>,
    name: Source,
    groups: Option<Source>,
    uid: Option<Source>,
    extra: Vec<(String, Source)>,
    user_rules: Vec<ValidationRule>,
}

fn compile(text: &str, name: &'static str, wanted: ResultType) -> anyhow::Result<Expression> {
    let definition = (name != CLAIMS).then_some("io.k8s.api.authentication.v1.UserInfo");
    Ok(match_conditions::compile_with_variable(name, definition, text, wanted)?)
}

/// Converts all numbers to doubles, which is how upstream's expressions see them.
fn with_doubles(claims: &Value) -> Value {
    match claims {
        Value::Number(number) => number.as_f64().into(),
        Value::Array(items) => items.iter().map(with_doubles).collect(),
        Value::Object(all) => all.iter().map(|(name, claim)| (name.clone(), with_doubles(claim))).collect(),
        other => other.clone(),
    }
}

/// Requires `email_verified` to be checked if the user name uses `email`, because many issuers let users enter any
/// address.
fn check_email(given: &Claims, rules: &[Rule]) -> anyhow::Result<()> {
    let Some(name) = given.username.expression.as_ref().filter(|text| selects(text, "email")) else { return Ok(()) };
    let extra = given.extra.iter().map(|extra| &extra.value_expression);
    let mut all = rules.iter().filter_map(|rule| rule.expression.as_ref()).chain(extra).chain([name]);
    ensure!(
        all.any(|text| selects(text, "email_verified")),
        "claimMappings.username uses claims.email, so claims.email_verified must be used in claimMappings.username, \
         claimMappings.extra or claimValidationRules"
    );
    Ok(())
}

fn selects(expression: &str, claim: &str) -> bool {
    expression.split("claims.").skip(1).any(|rest| {
        rest.trim_start_matches('?').split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next() == Some(claim)
    })
}

impl Source {
    /// The prefix must be explicit, because without one the issuer can claim to be any user.
    fn new(given: ClaimOrExpression, needs_prefix: bool, wanted: ResultType) -> anyhow::Result<Self> {
        match given {
            ClaimOrExpression { claim: Some(name), prefix, expression: None } => {
                ensure!(
                    prefix.is_some() == needs_prefix,
                    "when claim is set, prefix is required for username and groups (it may be \"\") and forbidden for \
                     uid"
                );
                Ok(Self::Claim { name, prefix: prefix.unwrap_or_default() })
            }
            ClaimOrExpression { claim: None, prefix: None, expression: Some(text) } => {
                Ok(Self::Computed(compile(&text, CLAIMS, wanted)?))
            }
            _ => bail!("exactly one of claim and expression is required"),
        }
    }

    /// Returns the value, and the prefix to add to it.
    fn value(&self, claims: &Value, variables: &Variables) -> Result<(Value, &str), String> {
        Ok(match self {
            Self::Claim { name, prefix } => (claims[name].clone(), prefix.as_str()),
            Self::Computed(expression) => (expression.evaluate_json(variables).map_err(|error| error.to_string())?, ""),
        })
    }

    fn string_values(&self, claims: &Value, variables: &Variables) -> Result<Vec<String>, String> {
        let (value, prefix) = self.value(claims, variables)?;
        let all: Vec<String> = match value {
            Value::Null => Vec::new(),
            Value::String(one) => vec![one],
            other => serde_json::from_value(other).map_err(|_| "claim must be a string or a list of strings")?,
        };
        Ok(all.into_iter().filter(|text| !text.is_empty()).map(|text| format!("{prefix}{text}")).collect())
    }

    fn string_value(&self, what: &str, claims: &Value, variables: &Variables) -> Result<String, String> {
        match self.value(claims, variables)? {
            (Value::String(one), prefix) if !one.is_empty() || what == "uid" || matches!(self, Self::Claim { .. }) => {
                Ok(format!("{prefix}{one}"))
            }
            _ => Err(format!("the token's {what} is missing, empty or not a string")),
        }
    }
}

impl ValidationRule {
    fn new(rule: Rule, name: &'static str) -> anyhow::Result<Self> {
        match (rule.claim, rule.expression) {
            (Some(claim), None) if name == CLAIMS => Ok(Self::Equal { claim, value: rule.required_value }),
            (None, Some(text)) => Ok(Self::Holds(compile(&text, name, ResultType::Bool)?, rule.message)),
            _ => bail!("exactly one of claim and expression is required"),
        }
    }

    fn evaluate(&self, claims: &Value, variables: &Variables) -> Result<(), String> {
        match self {
            Self::Equal { claim, value } if claims[claim] == **value => Ok(()),
            Self::Equal { claim, .. } => Err(format!("required claim {claim} value does not match")),
            Self::Holds(rule, _) if rule.evaluate_bool(variables).map_err(|error| error.to_string())? => Ok(()),
            Self::Holds(rule, message) => Err(format!("validation expression '{}' failed: {message}", rule.text())),
        }
    }
}

impl Mapping {
    pub fn new(claim_rules: Vec<Rule>, given: Claims, user_rules: Vec<Rule>) -> anyhow::Result<Self> {
        let checks = |rules: Vec<Rule>, name| {
            rules.into_iter().map(|rule| ValidationRule::new(rule, name)).collect::<anyhow::Result<Vec<_>>>()
        };
        check_email(&given, &claim_rules)?;
        let mut extra: Vec<(String, Source)> = Vec::new();
        for Extra { key, value_expression } in given.extra {
            // Keys in these domains carry privileges, such as binding a ServiceAccount to a node.
            let is_reserved =
                |domain: &str| [".kubernetes.io", ".k8s.io"].iter().any(|own| format!(".{domain}").ends_with(own));
            let fits = key.split_once('/').is_some_and(|(domain, _)| !is_reserved(domain)) && key == key.to_lowercase();
            ensure!(
                fits,
                "claimMappings.extra: key {key:?} must be a lowercase domain-prefixed path (such as example.com/team) \
                 outside kubernetes.io and k8s.io"
            );
            ensure!(extra.iter().all(|(other, _)| *other != key), "claimMappings.extra: duplicate key {key:?}");
            extra.push((
                key,
                Source::Computed(compile(&value_expression, CLAIMS, ResultType::Any).context("claimMappings.extra")?),
            ));
        }
        Ok(Self {
            claim_rules: checks(claim_rules, CLAIMS).context("claimValidationRules")?,
            name: Source::new(given.username, true, ResultType::String).context("claimMappings.username")?,
            groups: given
                .groups
                .map(|of| Source::new(of, true, ResultType::Any))
                .transpose()
                .context("claimMappings.groups")?,
            uid: given
                .uid
                .map(|of| Source::new(of, false, ResultType::String))
                .transpose()
                .context("claimMappings.uid")?,
            extra,
            user_rules: checks(user_rules, "user").context("userValidationRules")?,
        })
    }

    pub fn user(&self, claims: &Value) -> Result<User, String> {
        let mut variables = Variables::default();
        variables.bind_object(CLAIMS, &with_doubles(claims));
        self.claim_rules.iter().try_for_each(|check| check.evaluate(claims, &variables))?;
        let is_email = matches!(&self.name, Source::Claim { name, .. } if name == "email");
        if is_email && claims.get("email_verified").is_some_and(|verified| verified != true) {
            return Err("email not verified".to_owned());
        }
        let mut user = User { name: self.name.string_value("username", claims, &variables)?, ..User::default() };
        user.uid =
            self.uid.as_ref().map(|of| of.string_value("uid", claims, &variables)).transpose()?.unwrap_or_default();
        user.groups =
            self.groups.as_ref().map(|of| of.string_values(claims, &variables)).transpose()?.unwrap_or_default();
        for (key, source) in &self.extra {
            user.extra.insert(key.clone(), source.string_values(claims, &variables)?);
        }
        if let Some(id) = claims["jti"].as_str() {
            user.extra.insert("authentication.kubernetes.io/credential-id".to_owned(), vec![format!("JTI={id}")]);
        }
        user.extra.retain(|_, values| !values.is_empty());
        variables.bind_object(
            "user",
            &json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra}),
        );
        self.user_rules.iter().try_for_each(|check| check.evaluate(claims, &variables))?;
        Ok(user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(mappings: Value, claims: &Value, expected: &str) {
        let rule = json!({"expression": "!user.username.startsWith('system:')", "message": "reserved"});
        let rules = vec![serde_json::from_value(rule).expect("a rule")];
        let mapping = Mapping::new(Vec::new(), serde_json::from_value(mappings).expect("mappings"), rules);
        let user = mapping.map_err(|error| format!("{error:#}")).and_then(|mapping| mapping.user(claims));
        let outcome = user.map_or_else(|why| why, |user| format!("{} {:?}", user.name, user.groups));
        assert!(outcome.contains(expected), "{outcome}");
    }

    #[test]
    fn claims_become_a_user_or_a_refusal() {
        let email = json!({"username": {"claim": "email", "prefix": ""}, "groups": {"claim": "g", "prefix": "o:"}});
        check(email.clone(), &json!({"email": "a@b", "g": "x"}), r#"a@b ["o:x"]"#);
        check(email.clone(), &json!({"email": "a@b", "email_verified": "true"}), "email not verified");
        check(email.clone(), &json!({"email": "system:admin"}), "failed: reserved");
        check(email.clone(), &json!({"email": "a@b", "g": 1}), "must be a string or a list");
        check(email, &json!({"sub": "a"}), "username is missing");
        let computed =
            json!({"username": {"expression": "claims.sub + '!'"}, "groups": {"expression": "claims.r.split(',')"}});
        check(computed, &json!({"sub": "a", "r": "x,y"}), r#"a! ["x", "y"]"#);
        let by = |text: &str| json!({"username": {"expression": text}});
        check(by("claims.a__dot__b[0].c__dash__d"), &json!({"a.b": [{"c-d": "deep"}]}), "deep []");
        check(
            by("claims.n / 2.0 == 1.5 && claims.n == 3 && claims.n < 4 ? 'double' : ''"),
            &json!({"n": 3}),
            "double []",
        );
        check(by("claims.sub"), &json!({"sub": ""}), "missing, empty");
        check(json!({"username": {"claim": "sub", "prefix": "o:"}}), &json!({"sub": ""}), "o: []");
        check(by("1"), &json!({}), "must evaluate to string");
        check(json!({"username": {"claim": "sub"}}), &json!({}), "prefix is required");
        check(json!({"username": {"expression": "claims.email"}}), &json!({}), "email_verified must be used");
        check(json!({"username": {"expression": "object.x"}}), &json!({}), "undeclared reference");
        let extra = [json!({"key": "authentication.kubernetes.io/node-name", "valueExpression": "'n'"})];
        check(json!({"username": {"expression": "'a'"}, "extra": extra}), &json!({}), "outside kubernetes.io");
    }

    #[test]
    fn an_address_must_be_verified_however_it_is_selected() {
        let claims = json!({"email": "a@b", "email_id": "7", "email_verified": "yes"});
        let by = |name: &str, extra: &[&Value]| json!({"username": {"expression": name}, "extra": extra});
        let verified = json!({"key": "a.io/verified", "valueExpression": "claims.email_verified"});
        check(by("claims.?email.orValue('')", &[]), &claims, "email_verified must be used");
        check(by("claims.email_id", &[]), &claims, "7 []");
        check(by("claims.email", &[&verified]), &claims, "a@b []");
        check(by("claims.email", &[&verified, &verified]), &claims, "duplicate key");
    }

    #[test]
    fn a_name_is_no_list_and_a_uid_may_be_empty() {
        let both = json!({"username": {"claim": "n", "prefix": ""}, "uid": {"claim": "u"}});
        check(both.clone(), &json!({"n": ["ann"], "u": "1"}), "username is missing");
        check(both, &json!({"n": "ann", "u": ""}), "ann []");
    }
}
