//! One entry of the API server's timeline.

use serde::Deserialize;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    pub time: String,
    pub resource_version: String,
    pub operation: String,
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub user: Option<String>,
    pub manager: Option<String>,
    pub fields: Vec<Field>,
    pub omitted_fields: usize,
}

#[derive(Deserialize)]
pub struct Field {
    pub path: String,
    pub before: Option<String>,
    pub after: Option<String>,
}
