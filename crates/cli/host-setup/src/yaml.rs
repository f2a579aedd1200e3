//! Splits and writes YAML.

use serde_json::Value;

/// Renders a value as one YAML document.
pub fn render(value: &Value) -> String {
    serde_saphyr::to_string(value).expect("JSON is valid YAML")
}

/// Splits a YAML file into its documents. Each keeps its line numbers, so that errors name the right line.
pub fn documents(text: &str) -> Vec<String> {
    Vec::from_iter(daemon::config::documents(text).into_iter().map(|(above, document)| "\n".repeat(above) + &document))
}
