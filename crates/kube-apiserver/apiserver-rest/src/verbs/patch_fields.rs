//! Field validation of the patch document itself, as opposed to the patched object.

use apiserver_model::http::yaml;
use skim::{Error, Skim};

/// How many fields of a JSON patch are reported.
const MAX_REPORTED: usize = 100;
const OPERATION_FIELDS: [&str; 4] = ["op", "path", "from", "value"];

/// Returns the unknown and duplicate fields in the operations of a valid JSON patch, in document order.
pub(super) fn of_json_patch(patch: &[u8]) -> Vec<String> {
    let (mut found, mut index) = (Vec::new(), 0);
    let mut report = |problem: &str, path: String| {
        let text = format!("json patch {problem} field \"{path}\"");
        if found.len() < MAX_REPORTED && !found.contains(&text) {
            found.push(text);
        }
    };
    // The only valid patch that cannot be scanned is `null`, which has no fields.
    let _: Result<(), Error> = Skim::new(patch).items(|operation| {
        let mut seen = [false; OPERATION_FIELDS.len()];
        operation.members(|json, name| {
            let (name, value) = (String::from_utf8_lossy(name), json.skip()?);
            let Some(known) = OPERATION_FIELDS.iter().position(|field| *field == name) else {
                report("unknown", format!("[{index}].{}", api::field::shortened(&name)));
                return Ok(());
            };
            if std::mem::replace(&mut seen[known], true) {
                report("duplicate", format!("[{index}].{name}"));
            }
            let dot = if value.starts_with(b"[") { "" } else { "." };
            for nested in schema::duplicate_fields(value) {
                let path = nested.split_once('"').and_then(|(_, rest)| rest.rsplit_once('"'));
                report("duplicate", format!("[{index}].{name}{dot}{}", path.unwrap_or_default().0));
            }
            Ok(())
        })?;
        index += 1;
        Ok(())
    });
    found
}

/// Returns the duplicate keys of an apply configuration in JSON. Upstream parses it as YAML, and reports them so.
pub(super) fn of_json_configuration(json: &[u8]) -> Vec<String> {
    let repeats = schema::duplicate_fields(json);
    if repeats.is_empty() {
        return repeats;
    }
    std::str::from_utf8(json).ok().and_then(yaml::duplicate_keys).map_or(repeats, |error| vec![error])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_checked_in_order() {
        let patch = br#"[{"op": "remove", "x": 1, "x": 2, "path": "/a", "path": "/b"},
            {"op": "add", "path": "/a", "value": [{"k": 1, "k": 2}]}]"#;
        let expected = [
            r#"json patch unknown field "[0].x""#,
            r#"json patch duplicate field "[0].path""#,
            r#"json patch duplicate field "[1].value[0].k""#,
        ];
        assert_eq!(of_json_patch(patch), expected);
        assert!(of_json_patch(b"null").is_empty());
    }
}
