//! `/statusz` and `/flagz`: the server's version, start time and flags. They are plain text, unless the client requests
//! the structured form by its kind.

use std::collections::BTreeMap;

use api::{ApiError, meta};
use apiserver_model::http::reply::{JSON, Payload, Reply, YAML};
use apiserver_model::http::yaml;
use apiserver_request::request::Request;
use http::StatusCode;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::state::Api;

const COMPONENT: &str = "kube-apiserver";
const GROUP: &str = "config.k8s.io";
const VERSIONS: [&str; 2] = ["v1beta1", "v1alpha1"];
const PATHS: [&str; 7] = ["/flagz", "/healthz", "/livez", "/metrics", "/readyz", "/statusz", "/version"];

#[derive(Debug, PartialEq, Eq)]
enum Format<'a> {
    Text,
    Object { media_type: &'a str, version: &'a str },
}

pub fn statusz(api: &Api, request: &Request) -> Result<Reply, ApiError> {
    let up = request.now.duration_since(api.started).as_secs().max(0);
    let version = api.builtin.features.version();
    let fields = json!({"startTime": meta::format_time(api.started), "uptimeSeconds": up,
        "binaryVersion": version.git_version()[1..], "emulationVersion": version.to_string(), "paths": PATHS});
    page(request, "Statusz", fields, &status_text(version, api.started, up))
}

pub fn flagz(api: &Api, request: &Request) -> Result<Reply, ApiError> {
    page(request, "Flagz", json!({"flags": api.config.flags.texts}), &flags_text(&api.config.flags.texts))
}

fn status_text(version: features::Version, started: Timestamp, up: i64) -> String {
    let lines = [
        format!("Started: {}", started.strftime("%a %b %e %H:%M:%S UTC %Y")),
        format!("Up: {} hr {:02} min {:02} sec", up / 3600, up / 60 % 60, up % 60),
        format!("Binary version: {}", &version.git_version()[1..]),
        format!("Emulation version: {version}"),
        format!("Paths: {}", PATHS.join(" ")),
    ];
    lines.join("\n")
}

fn flags_text(flags: &BTreeMap<String, String>) -> String {
    flags.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("\n")
}

fn page(request: &Request, kind: &str, mut object: Value, text: &str) -> Result<Reply, ApiError> {
    let wanted = negotiate(request.header("accept"), kind)
        .ok_or_else(|| ApiError::not_acceptable(&[JSON, YAML, "text/plain"]))?;
    let Format::Object { media_type, version } = wanted else {
        let head = format!(
            "{COMPONENT} {}\nWarning: this output is not meant to be machine parsed; its format may change.",
            kind.to_lowercase()
        );
        return Ok(Reply::text(StatusCode::OK, format!("\n{head}\n\n{text}\n")));
    };
    object["kind"] = kind.into();
    object["apiVersion"] = format!("{GROUP}/{version}").into();
    object["metadata"] = json!({"name": COMPONENT});
    if media_type == YAML {
        return Ok(Reply::new(StatusCode::OK, YAML, Payload::Bytes(yaml::write(&object).into())));
    }
    Ok(Reply::ok(&object))
}

/// Returns the first Accept clause that can be served. Plain JSON cannot, because the client would not know which
/// version it gets.
fn negotiate<'a>(accept: &'a str, kind: &str) -> Option<Format<'a>> {
    accept.split(',').find_map(|clause| {
        let mut parts = clause.split(';').map(str::trim);
        let media_type = parts.next()?;
        if matches!(media_type, "" | "*/*" | "text/*" | "text/plain") {
            return Some(Format::Text);
        }
        let parameter = |name: &str| parts.clone().find_map(|part| part.strip_prefix(name));
        let version = parameter("v=").filter(|version| VERSIONS.contains(version))?;
        let is_known = [JSON, YAML].contains(&media_type) && parameter("g=")? == GROUP && parameter("as=")? == kind;
        is_known.then_some(Format::Object { media_type, version })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_asked_for_by_kind_and_version() {
        let check =
            |accept: &str, expected: Option<Format<'_>>| assert_eq!(negotiate(accept, "Flagz"), expected, "{accept}");
        check("", Some(Format::Text));
        check("application/json, */*", Some(Format::Text));
        check("application/json", None);
        check("application/json;g=config.k8s.io;v=v1;as=Flagz", None);
        check("application/json;g=config.k8s.io;v=v1beta1;as=Statusz", None);
        let object = Format::Object { media_type: YAML, version: "v1alpha1" };
        check("application/yaml; as=Flagz; v=v1alpha1; g=config.k8s.io, text/plain", Some(object));
    }
}
