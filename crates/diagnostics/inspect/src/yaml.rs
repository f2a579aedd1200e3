//! YAML output that is safe to print to a terminal.

use diagnosis::{escape, json_text};
use serde_json::Value;

/// Encodes a value without loss. Falls back to JSON, which is also YAML, if characters would stay unescaped.
pub fn yaml_text(value: &Value) -> String {
    // kubectl cannot read a block scalar that starts with a tab.
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    let text = serde_saphyr::to_string_with_options(value, options).ok();
    text.filter(|text| text.split('\n').all(|line| escape(line) == line)).unwrap_or_else(|| json_text(value))
}
