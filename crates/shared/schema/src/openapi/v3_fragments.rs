//! Renders the OpenAPI v3 document of custom resources in fragments, so that a changed CRD renders only its own.
//!
//! A document is the first common part, each resource's definitions, the second part, the resources' paths with commas
//! between them, and the third part.

use std::sync::Arc;

use api::table::{Resource, Table};
use serde_json::{Map, Value, json};

use super::{Dialect, Release, bearer_token, bytes, custom, definitions, paths};
use crate::builtin::Schemas;

/// Returns the definitions and the paths of one version of a custom resource.
pub fn v3_fragment(schemas: &Schemas, row: &Arc<Resource>, schema: Option<Value>) -> [Vec<u8>; 2] {
    let definitions = Map::from_iter(custom::definitions_for_schema(Dialect::V3, row, schema));
    let [mut definitions, mut paths] = [definitions.into(), paths::render(Dialect::V3, schemas, &[row])].map(unclosed);
    definitions[0] = b',';
    paths.remove(0);
    [definitions, paths]
}

fn unclosed(object: Value) -> Vec<u8> {
    let mut json = bytes(&object);
    json.pop();
    json
}

impl Release<'_> {
    /// Returns the parts that are the same for all groups. `table` has the built-in resources.
    pub fn v3_common_parts(self, schemas: &Schemas, table: &Table, has_scale: bool) -> [Vec<u8>; 3] {
        let shared = unclosed(definitions::render_crd_dependencies(schemas, table, has_scale));
        let (security, info) =
            (json!({"BearerToken": bearer_token()}), json!({"title": "Kubernetes", "version": self.0}));
        [
            [br#"{"components":{"schemas":"#, &shared[..]].concat(),
            format!(r#"}},"securitySchemes":{security}}},"info":{info},"openapi":"3.0.0","paths":{{"#).into(),
            b"}}".into(),
        ]
    }
}
