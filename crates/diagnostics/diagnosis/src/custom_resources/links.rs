//! The objects that a custom resource refers to, and those that it creates.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::custom_resources::operators::rows_with;

const MAX_LINKS: usize = 20;
const MAX_DEPTH: usize = 8;
/// Fields that embed other objects or Helm values, and so are not searched for references.
const EMBEDDED_OBJECT_FIELDS: [&str; 7] =
    ["values", "valuesObject", "template", "patches", "postRenderers", "rules", "ignoreDifferences"];

/// A reference whose kind has not been looked up.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub group: Option<String>,
    /// The kind of the target, in upper or lower case.
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// The field that holds the reference.
    pub field: String,
    /// The custom resource cannot work without it. Other links count only if its status or events name them.
    pub is_required: bool,
    /// The kind was guessed from the field's name, so it is looked up only among the same operator's kinds.
    pub is_guessed: bool,
}

impl Link {
    /// Reads a name, or an object with `name` and optionally `kind`, `namespace` and a group.
    pub fn new(from: &Value, target: &Value, kind: &str) -> Option<Self> {
        let name = target.as_str().or(target["name"].as_str()).filter(|name| !name.is_empty())?;
        let group = target["group"].as_str().or(target["apiGroup"].as_str());
        Some(Self {
            group: group.or(target.has("/apiVersion").then(|| target.group())).map(str::to_owned),
            kind: target["kind"].as_str().filter(|it| !it.is_empty()).unwrap_or(kind).to_owned(),
            namespace: target["namespace"].as_str().filter(|it| !it.is_empty()).unwrap_or(from.namespace()).to_owned(),
            name: name.to_owned(),
            ..Self::default()
        })
    }

    pub fn to_owner(object: &Value) -> Option<Self> {
        Self::new(object, object.at("/metadata/ownerReferences/0"), "")
    }

    pub fn refers_to(&self, kind: &str, namespace: &str, name: &str) -> bool {
        self.kind.eq_ignore_ascii_case(kind) && self.namespace == namespace && self.name == name
    }
}

pub fn inputs(object: &Value) -> Vec<Link> {
    let mut links = Vec::new();
    collect_references(object, &object["spec"], &mut vec!["spec"], &mut links);
    links
}

fn collect_references<'a>(object: &Value, value: &'a Value, path: &mut Vec<&'a str>, links: &mut Vec<Link>) {
    if let Value::Array(items) = value {
        return items.iter().for_each(|item| collect_references(object, item, path, links));
    }
    if links.len() >= MAX_LINKS || path.len() > MAX_DEPTH || value.flag("/optional") {
        return;
    }
    links.extend(parse_reference(object, value, path));
    // The template of a schedule is the spec of each run.
    let is_searched =
        |key: &str| !EMBEDDED_OBJECT_FIELDS.contains(&key) || (key == "template" && value.has("/schedule"));
    for (key, member) in value.as_object().into_iter().flatten().filter(|(key, _)| is_searched(key)) {
        path.push(key);
        collect_references(object, member, path, links);
        path.pop();
    }
}

fn parse_reference(object: &Value, value: &Value, path: &[&str]) -> Option<Link> {
    let (key, field) = (*path.last()?, path.join("."));
    let pointer = format!("/{}", path.join("/"));
    let is_output = rows_with("output", object.group(), object.text("/kind")).any(|row| row[2] == pointer);
    // cert-manager creates the key of an ACME account.
    if is_output || key == "privateKeySecretRef" {
        return None;
    }
    let stem = key.strip_suffix("Ref").or(key.strip_suffix("Refs"));
    let noun = stem.unwrap_or(key).trim_end_matches("Name").trim_end_matches("Key").to_lowercase();
    let core = ["secret", "configmap", "serviceaccount"].into_iter().find(|kind| noun.ends_with(kind));
    let (kind, is_required) = match rows_with("reference", object.group(), key).next() {
        Some([_, kind, _]) => (if kind == "*" { object.text("/kind") } else { kind }, true),
        None if stem.is_some() && value.is_object() => (core.unwrap_or(&noun), core.is_some() || path.len() == 2),
        None if value.has("/kind") || value.has("/key") => ("secret", false),
        None => (core?, false),
    };
    let is_guessed = kind == noun && core.is_none() && !value.has("/kind");
    Some(Link { field, is_required, is_guessed, ..Link::new(object, value, kind)? })
}

/// The objects that its controller should create.
pub fn outputs(object: &Value) -> Vec<Link> {
    let mut links = deployed_objects(object);
    for [_, kind, names] in rows_with("output", object.group(), object.text("/kind")) {
        links.extend(names.split(',').filter_map(|name| match name {
            // An ExternalSecret's target has the same name by default.
            "/spec/target" if !object.has("/spec/target/name") => Link::new(object, &object.name().into(), kind),
            _ if name.starts_with('/') => Link::new(object, object.at(name), kind),
            _ => Link::new(object, &name.replace('*', object.name()).into(), kind),
        }));
    }
    links
}

/// The objects that Argo CD or Flux has applied to this cluster.
pub fn deployed_objects(object: &Value) -> Vec<Link> {
    let destination = object.at("/spec/destination");
    let is_local = destination["name"] == "in-cluster" || destination.text("/server").contains("kubernetes.default");
    let resources = object.items("/status/resources").filter(|_| is_local);
    let of_argo =
        resources.filter_map(|it| Some(Link { group: Some(it.scalar("/group")), ..Link::new(object, it, "")? }));
    let entries = object.items("/status/inventory/entries").filter(|_| !object.has("/spec/kubeConfig"));
    let of_flux = entries.filter_map(|entry| {
        let [namespace, name, group, kind] =
            Vec::from_iter(entry.text("/id").split('_').map(str::to_owned)).try_into().ok()?;
        Some(Link { group: Some(group), kind, namespace, name, ..Link::default() })
    });
    of_argo.chain(of_flux).collect()
}

/// The words of a message, without quotes and punctuation.
pub fn words(message: &str) -> impl Iterator<Item = &str> {
    let words = message.split(|c: char| !c.is_ascii_alphanumeric() && !"-./".contains(c));
    words.map(|word| word.trim_matches('.')).filter(|word| !word.is_empty())
}

/// The objects that a message names as `Kind/namespace/name` or `Kind 'namespace/name'`, as Flux does.
pub fn objects_in_message(message: &str) -> Vec<Link> {
    let pairs = [""].into_iter().chain(words(message)).zip(words(message));
    let links = pairs.filter_map(|(previous, word)| {
        let (kind, namespace, name) = match Vec::from_iter(word.split('/'))[..] {
            [kind, namespace, name] => (kind, namespace, name),
            [namespace, name] => (previous, namespace, name),
            _ => return None,
        };
        let [kind, namespace, name] = [kind, namespace, name].map(str::to_owned);
        let is_valid = kind.starts_with(|c: char| c.is_ascii_uppercase()) && !namespace.is_empty() && !name.is_empty();
        is_valid.then(|| Link { kind, namespace, name, ..Link::default() })
    });
    links.take(MAX_LINKS).collect()
}
