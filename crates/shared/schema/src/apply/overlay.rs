//! Merges a configuration into an object without tracking ownership, as mutating admission policies do.

use serde_json::Value;

use super::merge;
use super::path::{Element, format_path};
use super::typed::{FieldCollector, Structure, Type};
use crate::node::Node;

/// Fails if the configuration does not match the schema, or sets an atomic list or map, whose other content would be
/// lost.
pub fn overlay(live: &Value, config: &Value, node: &Node) -> Result<Value, String> {
    if let Some(type_error) = FieldCollector::from_value(config, node).errors.first() {
        return Err(type_error.to_string());
    }
    let mut atomic_paths = Vec::new();
    collect_atomic_paths(config, Type::of(node), &mut Vec::new(), &mut atomic_paths);
    if !atomic_paths.is_empty() {
        return Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}",
            atomic_paths.join(", ")
        ));
    }
    Ok(merge::merge(live, config, node))
}

fn collect_atomic_paths(value: &Value, of: Type<'_>, path: &mut Vec<Element>, found: &mut Vec<String>) {
    let structure = of.structure([Some(value), None]);
    match (value, &structure) {
        (Value::Object(_) | Value::Array(_), Structure::Leaf) => found.push(format_path(path)),
        (Value::Object(members), _) => {
            for (name, member) in members {
                path.push(Element::field(name));
                collect_atomic_paths(member, structure.member_or_any(name), path, found);
                path.pop();
            }
        }
        (Value::Array(items), _) => {
            for item in items {
                let Ok(element) = structure.item(item) else { continue };
                path.push(element);
                collect_atomic_paths(item, structure.items(), path, found);
                path.pop();
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::builtin::Schemas;

    fn check(config: Value, expected: Result<Value, &str>) {
        let node = Schemas::builtin().kind("apps", "v1", "Deployment").expect("a known kind");
        let live = json!({"metadata": {"name": "d"}, "spec": {"template": {"spec": {"containers": [
            {"name": "a", "image": "i"}]}}}});
        assert_eq!(overlay(&live, &config, node), expected.map_err(str::to_owned));
    }

    #[test]
    fn what_is_made_of_parts_is_merged() {
        check(
            json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"template": {"spec": {"containers": [
                {"name": "a", "tty": true}, {"name": "b", "image": "j"}]}}}}),
            Ok(
                json!({"metadata": {"name": "d", "annotations": {"a": "b"}}, "spec": {"template": {"spec": {"containers": [
                {"name": "a", "image": "i", "tty": true}, {"name": "b", "image": "j"}]}}}}),
            ),
        );
        check(
            json!({"spec": {"selector": {"matchLabels": {"a": "b"}}}}),
            Err("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.selector"),
        );
    }
}
