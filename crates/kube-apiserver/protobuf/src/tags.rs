//! The protobuf tags of each field, from `data/tags.txt`. Each line is a message, with lowercase names whose case the
//! schema restores: `api.core.v1.pod 1:metadata 2:spec>api.core.v1.podspec`. The name after `>` is the field's message.
//! It is needed where Go embeds a struct, whose fields belong to the outer object in JSON.

use std::collections::HashMap;
use std::sync::OnceLock;

const TAGS: &str = include_str!("../data/tags.txt");

pub struct Tag {
    pub name: &'static str,
    pub message: &'static str,
}

type Messages = HashMap<&'static str, Vec<(u32, Tag)>>;

fn messages() -> &'static Messages {
    static MESSAGES: OnceLock<Messages> = OnceLock::new();
    MESSAGES.get_or_init(|| TAGS.lines().filter_map(parse_message_line).collect())
}

fn parse_message_line(line: &'static str) -> Option<(&'static str, Vec<(u32, Tag)>)> {
    let (name, fields) = line.split_once(' ')?;
    Some((name, fields.split(' ').filter_map(parse_field_tag).collect()))
}

fn parse_field_tag(text: &'static str) -> Option<(u32, Tag)> {
    let (number, rest) = text.split_once(':')?;
    let (name, message) = rest.split_once('>').unwrap_or((rest, ""));
    Some((number.parse().ok()?, Tag { name, message }))
}

/// Returns the fields of a message. Its name is the OpenAPI definition name in lower case, without `io.k8s.`.
pub fn fields_of(message: &str) -> &'static [(u32, Tag)] {
    // The served beta versions use the field numbers of v1.
    if let Some((group, name)) = message.split_once(".v1beta2.").or_else(|| message.split_once(".v1beta1.")) {
        return fields_of(&format!("{group}.v1.{name}"));
    }
    messages().get(message).map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use schema::{Object, Schemas};

    use super::*;

    #[test]
    fn every_field_of_the_common_kinds_is_known() {
        let schemas = Schemas::builtin();
        let check = |definition: &str| {
            let found = schemas.definition(&format!("io.k8s.{definition}")).expect("a definition");
            let object = found.node().object().expect("an object");
            let tags = &messages()[definition.to_lowercase().as_str()];
            for field in object.fields.iter().filter(|f| !matches!(&*f.name, "apiVersion" | "kind")) {
                let name = field.name.to_lowercase();
                assert!(tags.iter().any(|(_, tag)| tag.name == name), "{definition}.{name}");
            }
        };
        check("api.core.v1.Namespace");
        check("api.core.v1.Container");
        check("api.core.v1.Service");
        check("api.core.v1.ServiceSpec");
        check("api.apps.v1.DeploymentSpec");
        check("api.rbac.v1.PolicyRule");
        check("apimachinery.pkg.apis.meta.v1.ObjectMeta");
        check("apimachinery.pkg.apis.meta.v1.DeleteOptions");
    }

    /// A message field that the schema lacks must be an embedded struct, whose fields the outer object has.
    #[test]
    fn only_embedded_structs_stand_for_fields_of_others() {
        let schemas = Schemas::builtin();
        let mut found: Vec<&str> = Vec::new();
        for definition in schemas.definitions() {
            let Some(object) = definition.node().object() else { continue };
            let message = definition.name.trim_start_matches("io.k8s.").to_lowercase();
            let known = |tag: &Tag| object.fields.iter().any(|f| f.name.eq_ignore_ascii_case(tag.name));
            found.extend(
                fields_of(&message).iter().filter(|(_, t)| !t.message.is_empty() && !known(t)).map(|(_, t)| t.name),
            );
        }
        found.sort_unstable();
        found.dedup();
        let embedded = [
            "deviceconfiguration",
            "ephemeralcontainercommon",
            "handler",
            "ingressrulevalue",
            "localobjectreference",
            "persistentvolumesource",
            "rule",
            "rulewithoperations",
            "volumesource",
        ];
        assert_eq!(found, embedded);
    }

    /// Fields without a tag would be lost.
    #[test]
    fn every_field_of_every_kind_has_a_tag() {
        let schemas = Schemas::builtin();
        let mut missing: Vec<String> = Vec::new();
        for definition in schemas.definitions() {
            let Some(object) = definition.node().object() else { continue };
            let message = definition.name.trim_start_matches("io.k8s.").to_lowercase();
            let all = with_embedded(&message, object);
            for field in object.fields.iter().filter(|f| !matches!(&*f.name, "apiVersion" | "kind")) {
                if !all.contains(&field.name.to_lowercase().as_str()) {
                    missing.push(format!("{message}.{}", field.name));
                }
            }
        }
        // `/version` has no message.
        missing.retain(|field| !field.starts_with("apimachinery.pkg.version."));
        assert_eq!(missing, [""; 0]);
    }

    /// Returns the names of a message's fields, including those of embedded structs.
    fn with_embedded(message: &str, object: &Object) -> Vec<&'static str> {
        let embedded =
            |tag: &Tag| !tag.message.is_empty() && !object.fields.iter().any(|f| f.name.eq_ignore_ascii_case(tag.name));
        let inner = |tag: &Tag| if embedded(tag) { with_embedded(tag.message, object) } else { Vec::new() };
        fields_of(message).iter().flat_map(|(_, tag)| std::iter::once(tag.name).chain(inner(tag))).collect()
    }
}
