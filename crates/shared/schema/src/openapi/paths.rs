//! Renders the paths of a document: the operations on each resource, with the parameters that clients probe for.

use std::sync::Arc;

use api::table::{Resource, Sub, Verbs};
use serde_json::{Map, Value, json};

use super::definitions::{self, gvk, list_name};
use super::{Dialect, discovery, parameters};
use crate::builtin::Schemas;

const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
pub(super) const JSON: &str = "application/json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const PATCH_TYPES: &[&str] =
    &["application/json-patch+json", "application/merge-patch+json", STRATEGIC, "application/apply-patch+yaml"];

/// The query parameters of a list request. The first and the last are for watches only.
const LIST_PARAMETERS: &[&str] = &[
    "allowWatchBookmarks",
    "continue",
    "fieldSelector",
    "labelSelector",
    "limit",
    "resourceVersion",
    "resourceVersionMatch",
    "sendInitialEvents",
    "timeoutSeconds",
    "watch",
];

const DELETE_PARAMETERS: &[&str] = &["dryRun", "gracePeriodSeconds", "orphanDependents", "propagationPolicy"];
const LOG: &[&str] = &["container", "follow", "limitBytes", "previous", "sinceSeconds", "tailLines", "timestamps"];
const EXEC_PARAMETERS: &[&str] = &["command", "container", "stderr", "stdin", "stdout", "tty"];
const STREAM_METHODS: &[&str] = &["get", "post"];
const PROXY_METHODS: &[&str] = &["delete", "get", "head", "options", "patch", "post", "put"];

pub(super) fn render(dialect: Dialect, schemas: &Schemas, rows: &[&Arc<Resource>]) -> Value {
    let mut paths = discovery::paths(dialect, rows);
    for row in rows {
        let at = Renderer { dialect, schemas, row };
        let root = if row.group.is_empty() { "/api/v1".to_owned() } else { format!("/apis/{}", row.api_version()) };
        let (collection, scope) = match row.namespaced() {
            true => (format!("{root}/namespaces/{{namespace}}/{}", row.plural), vec![path_parameter("namespace")]),
            false => (format!("{root}/{}", row.plural), Vec::new()),
        };
        if row.namespaced() && row.verbs != Verbs::Create {
            paths.insert(format!("{root}/{}", row.plural), json!({"get": at.read("list", "ForAllNamespaces")}));
        }
        let named = [scope.clone(), vec![path_parameter("name")]].concat();
        if row.verbs == Verbs::Stored && row.custom.is_none() {
            paths.extend(at.watch_paths(&root, &collection, &scope, &named));
        }
        paths.insert(collection.clone(), at.collection_operations(&scope));
        if row.verbs != Verbs::Create {
            paths.insert(format!("{collection}/{{name}}"), at.item_operations(&named));
        }
        for &sub in &row.subresources {
            paths.insert(format!("{collection}/{{name}}/{}", sub.name()), at.subresource(sub, &named));
        }
        if row.has_subresource(Sub::Proxy) {
            let operations = at.connect_operations(Sub::Proxy, "ProxyWithPath", PROXY_METHODS, &[]);
            let below = at.with_parameters(operations, &[named, vec![path_parameter("path")]].concat());
            paths.insert(format!("{collection}/{{name}}/proxy/{{path}}"), below);
        }
    }
    Value::Object(paths)
}

fn path_parameter(name: &'static str) -> (&'static str, &'static str) {
    ("path", name)
}

struct Renderer<'a> {
    dialect: Dialect,
    schemas: &'a Schemas,
    row: &'a Resource,
}

type Parameters = Vec<(&'static str, &'static str)>;

impl Renderer<'_> {
    fn collection_operations(&self, scope: &Parameters) -> Value {
        let mut operations = Map::new();
        if self.row.verbs != Verbs::Create {
            operations.insert("get".to_owned(), self.read("list", ""));
        }
        if self.row.verbs == Verbs::Stored && self.row.delete_collection {
            let query = [DELETE_PARAMETERS, &LIST_PARAMETERS[1..LIST_PARAMETERS.len() - 1]].concat();
            operations.insert("delete".to_owned(), self.delete("deletecollection", "delete collection", &query));
        }
        if self.row.verbs != Verbs::Read {
            operations.insert("post".to_owned(), self.write("post", "create", &self.resource_target(), ""));
        }
        self.with_parameters(operations, scope)
    }

    /// Returns the deprecated `/watch/` paths, which upstream also documents.
    fn watch_paths(
        &self,
        root: &str,
        collection: &str,
        scope: &Parameters,
        named: &Parameters,
    ) -> Vec<(String, Value)> {
        let below = |path: &str| format!("{root}/watch{}", path.strip_prefix(root).unwrap_or(path));
        let watch = |action: &str, suffix: &str, parameters: &Parameters| {
            let mut target = self.resource_target();
            target.definition = Some(definitions::WATCH_EVENT.to_owned());
            let operation = self.operation(action, "watch", &target, suffix, &[]);
            let mut parameters: Vec<Value> = parameters.iter().map(|(at, name)| self.parameter(at, name)).collect();
            parameters.extend(LIST_PARAMETERS.iter().map(|name| self.parameter("query", name)));
            json!({"get": operation, "parameters": parameters})
        };
        let mut paths = vec![
            (below(collection), watch("watchlist", "List", scope)),
            (below(&format!("{collection}/{{name}}")), watch("watch", "", named)),
        ];
        if self.row.namespaced() {
            let all = format!("{root}/{}", self.row.plural);
            paths.push((below(&all), watch("watchlist", "ListForAllNamespaces", &Vec::new())));
        }
        paths
    }

    fn item_operations(&self, named: &Parameters) -> Value {
        let own = self.resource_target();
        let operations = [
            ("get", self.read("get", "")),
            ("put", self.write("put", "replace", &own, "")),
            ("patch", self.patch(&own, "")),
            ("delete", self.delete("delete", "delete", DELETE_PARAMETERS)),
        ];
        let reads = |method: &str| method == "get" || self.row.verbs == Verbs::Stored;
        let operations = operations.into_iter().filter(|(method, _)| reads(method));
        self.with_parameters(operations.map(|(method, op)| (method.to_owned(), op)).collect(), named)
    }

    fn subresource(&self, sub: Sub, named: &Parameters) -> Value {
        let (target, suffix) = (self.subresource_target(sub), capitalized(sub.name()));
        let plain = |verb: &&str| {
            let (method, operation) = match *verb {
                "get" => {
                    ("get", self.operation("get", "read", &target, &suffix, if sub == Sub::Log { LOG } else { &[] }))
                }
                "create" => ("post", self.write("post", "create", &target, &suffix)),
                "update" => ("put", self.write("put", "replace", &target, &suffix)),
                _ => ("patch", self.patch(&target, &suffix)),
            };
            (method.to_owned(), operation)
        };
        let operations = match sub {
            Sub::Exec => self.connect_operations(sub, &suffix, STREAM_METHODS, EXEC_PARAMETERS),
            Sub::Attach => self.connect_operations(sub, &suffix, STREAM_METHODS, &EXEC_PARAMETERS[1..]),
            Sub::PortForward => self.connect_operations(sub, &suffix, STREAM_METHODS, &["ports"]),
            Sub::Proxy => self.connect_operations(sub, &suffix, PROXY_METHODS, &["path"]),
            _ => sub.verbs().iter().map(plain).collect(),
        };
        self.with_parameters(operations, named)
    }

    fn connect_operations(&self, sub: Sub, suffix: &str, methods: &[&str], query: &[&str]) -> Map<String, Value> {
        let operation = |method| {
            self.operation("connect", &format!("connect {method}"), &self.subresource_target(sub), suffix, query)
        };
        methods.iter().map(|method| ((*method).to_owned(), operation(method))).collect()
    }

    fn subresource_target(&self, sub: Sub) -> OperationKind {
        let (group, version, kind) = sub.kind(self.row);
        let target = OperationKind::new(self.schemas, self.row, &group, &version, &kind);
        if sub == Sub::Log { OperationKind { definition: None, ..target } } else { target }
    }

    fn resource_target(&self) -> OperationKind {
        OperationKind::new(self.schemas, self.row, &self.row.group, &self.row.version, &self.row.kind)
    }

    /// Renders a `get` or `list` operation.
    fn read(&self, action: &str, suffix: &str) -> Value {
        let mut target = self.resource_target();
        if action == "get" {
            return self.operation("get", "read", &target, suffix, &[]);
        }
        target.definition = list_name(self.schemas, self.row);
        self.operation("list", "list", &target, suffix, LIST_PARAMETERS)
    }

    fn write(&self, action: &str, verb: &str, target: &OperationKind, suffix: &str) -> Value {
        let query = ["dryRun", "fieldManager", "fieldValidation"];
        let mut operation = self.operation(action, verb, target, suffix, &query);
        self.add_body(&mut operation, target.definition.as_deref(), &["*/*"]);
        operation
    }

    fn patch(&self, target: &OperationKind, suffix: &str) -> Value {
        let query = ["dryRun", "fieldManager", "fieldValidation", "force"];
        let mut operation = self.operation("patch", "patch", target, suffix, &query);
        // Only built-in kinds support strategic merge patches.
        let known = |kind: &&str| self.row.custom.is_none() || *kind != STRATEGIC;
        let types: Vec<&str> = PATCH_TYPES.iter().copied().filter(known).collect();
        self.add_body(&mut operation, Some(&format!("{META}.Patch")), &types);
        operation
    }

    fn delete(&self, action: &str, verb: &str, query: &[&str]) -> Value {
        let mut target = self.resource_target();
        if action != "delete" || !self.row.returns_deleted_object() {
            target.definition = Some(format!("{META}.Status"));
        }
        let mut operation = self.operation(action, verb, &target, "", query);
        self.add_body(&mut operation, Some(&format!("{META}.DeleteOptions")), &["*/*"]);
        operation
    }

    /// Generated clients name their methods after the operation ID, in which group and version follow the first word of
    /// `verb`.
    fn operation(&self, action: &str, verb: &str, target: &OperationKind, suffix: &str, query: &[&str]) -> Value {
        let group = camel_case_group(self.row);
        let tag = format!("{group}_{}", self.row.version);
        let space = if self.row.namespaced() && !suffix.ends_with("ForAllNamespaces") { "Namespaced" } else { "" };
        let (verb, second) = verb.split_once(' ').unwrap_or((verb, ""));
        let middle = [&*group, &self.row.version, second].map(capitalized).concat();
        let id = format!("{verb}{middle}{space}{}{suffix}", self.row.kind);
        let pretty = (action != "connect").then_some(&"pretty");
        let parameters: Vec<Value> = query.iter().chain(pretty).map(|name| self.parameter("query", name)).collect();
        let produces = self.produces(action, target);
        let mut operation = json!({
            "tags": [tag],
            "operationId": id,
            "responses": responses(self.dialect, target.definition.as_deref(), action, &produces),
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": target.gvk,
        });
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        if matches!(self.dialect, Dialect::V2) {
            operation["produces"] = produces.into();
            operation["consumes"] = json!(["*/*"]);
            operation["schemes"] = json!(["https"]);
        }
        operation
    }

    /// Returns the media types of the response.
    fn produces(&self, action: &str, target: &OperationKind) -> Vec<&'static str> {
        if action == "connect" {
            return vec!["*/*"];
        }
        let (is_builtin, streams) = (self.row.custom.is_none(), matches!(action, "list" | "watch" | "watchlist"));
        let types = [
            (target.definition.is_none(), "text/plain"),
            (true, JSON),
            (true, "application/yaml"),
            (is_builtin, "application/vnd.kubernetes.protobuf"),
            (is_builtin && streams, "application/json;stream=watch"),
            (is_builtin && streams, "application/vnd.kubernetes.protobuf;stream=watch"),
        ];
        types.into_iter().filter_map(|(is_offered, name)| is_offered.then_some(name)).collect()
    }

    fn add_body(&self, operation: &mut Value, definition: Option<&str>, types: &[&str]) {
        let Some(name) = definition else { return };
        let required = !name.ends_with(".DeleteOptions");
        let schema = json!({"$ref": self.dialect.reference(name)});
        match self.dialect {
            Dialect::V2 => {
                operation["consumes"] = types.into();
                let body = json!({"name": "body", "in": "body", "required": required, "schema": schema});
                if let Some(parameters) = operation["parameters"].as_array_mut() {
                    parameters.push(body);
                }
            }
            Dialect::V3 => {
                let content = types.iter().map(|kind| ((*kind).to_owned(), json!({"schema": schema})));
                operation["requestBody"] = json!({"content": content.collect::<Map<_, _>>()});
                if required {
                    operation["requestBody"]["required"] = true.into();
                }
            }
        }
    }

    fn parameter(&self, location: &str, name: &str) -> Value {
        let kind = match name {
            "limit" | "timeoutSeconds" | "gracePeriodSeconds" | "limitBytes" | "sinceSeconds" | "tailLines"
            | "ports" => "integer",
            "watch"
            | "allowWatchBookmarks"
            | "sendInitialEvents"
            | "force"
            | "orphanDependents"
            | "follow"
            | "previous"
            | "timestamps"
            | "stderr"
            | "stdin"
            | "stdout"
            | "tty" => "boolean",
            _ => "string",
        };
        let mut parameter = json!({"name": name, "in": location, "uniqueItems": true});
        match self.dialect {
            Dialect::V2 => parameter["type"] = kind.into(),
            Dialect::V3 => {
                parameter = json!({"name": name, "in": location, "schema": {"type": kind, "uniqueItems": true}});
            }
        }
        if let Some(description) = parameters::description(name) {
            parameter["description"] = description.into();
        }
        if location == "path" {
            parameter["required"] = true.into();
        }
        parameter
    }

    fn with_parameters(&self, mut operations: Map<String, Value>, parameters: &Parameters) -> Value {
        if !parameters.is_empty() {
            let parameters: Vec<Value> =
                parameters.iter().map(|(location, name)| self.parameter(location, name)).collect();
            operations.insert("parameters".to_owned(), parameters.into());
        }
        Value::Object(operations)
    }
}

/// The kind that an operation reads or writes.
struct OperationKind {
    gvk: Value,
    definition: Option<String>,
}

impl OperationKind {
    fn new(schemas: &Schemas, row: &Resource, group: &str, version: &str, kind: &str) -> Self {
        let definition = definitions::name(schemas, row, group, version, kind);
        Self { gvk: gvk(group, version, kind), definition }
    }
}

pub(super) fn responses(dialect: Dialect, definition: Option<&str>, action: &str, types: &[&str]) -> Value {
    let successes: &[(&str, &str)] = match action {
        "post" => &[("200", "OK"), ("201", "Created"), ("202", "Accepted")],
        "put" | "patch" => &[("200", "OK"), ("201", "Created")],
        "delete" => &[("200", "OK"), ("202", "Accepted")],
        _ => &[("200", "OK")],
    };
    let mut responses = json!({"401": {"description": "Unauthorized"}});
    for (code, description) in successes {
        let response_type = &mut responses[code];
        *response_type = json!({"description": description});
        // A response without a definition is a stream.
        let schema =
            definition.map_or_else(|| json!({"type": "string"}), |name| json!({"$ref": dialect.reference(name)}));
        match dialect {
            Dialect::V2 => response_type["schema"] = schema,
            Dialect::V3 => {
                response_type["content"] = types.iter().map(|name| (*name, json!({"schema": schema}))).collect()
            }
        }
    }
    responses
}

/// Returns the group as it appears in tags and operation IDs, such as `rbacAuthorization`.
pub(super) fn camel_case_group(row: &Resource) -> String {
    match &row.custom {
        Some(_) => row.group.split('.').map(capitalized).collect(),
        None if row.group.is_empty() => "core".to_owned(),
        None => {
            let mut words = row.group.trim_end_matches(".k8s.io").split('.');
            words.next().map(str::to_owned).into_iter().chain(words.map(capitalized)).collect::<String>()
        }
    }
}

pub(super) fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}
