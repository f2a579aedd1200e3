//! Protects the specs of the mandatory FlowSchemas and priority levels.

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::validation;
use serde_json::Value;

use super::defaults;

pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";

pub const LEVELS: &str = "prioritylevelconfigurations";

/// Returns the spec of `wanted`, keeping the exempt level's administrator-defined shares from `given`.
pub fn fixed_spec(wanted: &Value, given: &Value) -> Value {
    let mut spec = wanted["spec"].clone();
    if spec["type"] == "Exempt" {
        meta::copy_field(&mut spec, &given["spec"], "exempt");
    }
    spec
}

/// Rejects changes to the `exempt` objects, which always admit administrators, and the `catch-all` ones, which match
/// every request.
pub fn check_mandatory(kind: &Kind, object: &Value) -> Result<(), ApiError> {
    let name = meta::name(object);
    if kind.row.group != GROUP || !defaults::MANDATORY.contains(&name) {
        return Ok(());
    }
    let all = if kind.row.plural == LEVELS { defaults::levels() } else { defaults::schemas() };
    let mut wanted = all.into_iter().find(|wanted| meta::name(wanted) == name).expect("it is built in");
    kind.strategy.default(&mut wanted).map_err(|e| validation::decode_error(&kind.row, &e))?;
    let why = format!("spec of '{name}' must equal the fixed value");
    let changed = (object["spec"] != fixed_spec(&wanted, object))
        .then(|| Error::invalid(&Path::new("spec"), object["spec"].clone(), &why));
    validation::require_valid(kind, object, &ErrorList::from_iter(changed))
}
