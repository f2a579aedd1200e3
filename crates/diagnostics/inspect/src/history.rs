//! The `coxswain history` command: prints the diffs or a manifest of one object, or the timeline of all objects.

mod change;
mod helm;
pub mod manifest;
mod render;
mod timeline;

use diagnosis::{escape, json_text};
use serde::Deserialize;
use serde_json::Value;

use crate::discovery::resolve;
use crate::target::Target;
use crate::transport::{Error, Transport, get_json};
use crate::why::missing_namespace;
use crate::yaml::yaml_text;

/// The arguments of `coxswain history`.
#[derive(Debug, clap::Args)]
#[group(id = "history")]
pub struct Args {
    /// Object as kubectl names it, for example deploy/web. Without it, all recent changes in the namespace are listed
    #[arg(value_name = "KIND[/NAME]")]
    object: Option<String>,
    /// Name of the object, if the first argument is only the kind
    #[arg(value_name = "NAME")]
    object_name: Option<String>,
    /// Print the version with this revision as a manifest for `kubectl apply -f -`
    #[arg(long, requires = "object", conflicts_with_all = ["last", "timeline"])]
    revision: Option<u64>,
    /// Print the last version as a manifest, also if the object was deleted
    #[arg(long, requires = "object", conflicts_with = "timeline")]
    last: bool,
    /// Print the version before the change with this revision as a manifest, to undo that change and all later ones
    #[arg(long, value_name = "REVISION", requires = "object", conflicts_with_all = ["last", "revision", "timeline"])]
    before: Option<u64>,
    #[command(flatten)]
    timeline: timeline::Args,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Diffs, or YAML for a single version.
    Text,
    Json,
    Yaml,
}

/// The result of the command. Control characters are escaped.
#[derive(Debug)]
pub struct Output {
    /// The text for standard output.
    pub text: String,
    /// Messages for standard error.
    pub warnings: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct History {
    #[serde(rename = "currentUID")]
    current_uid: Option<String>,
    redacted: bool,
    retention_seconds: u32,
    warnings: Vec<String>,
    versions: Vec<Version>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Version {
    resource_version: String,
    uid: String,
    operation: String,
    time: Option<String>,
    manager: Option<String>,
    object: Value,
}

impl History {
    fn retention(&self) -> String {
        format!("{:#}", jiff::SignedDuration::from_secs(self.retention_seconds.into()))
    }

    /// Returns the manifest of the version that `args` select.
    fn manifest(&self, name: &str, args: &Args) -> Result<Value, Error> {
        if self.redacted {
            return Err(Error::Invalid(format!("cannot restore {name}: the history does not keep Secret values")));
        }
        let revision = args.revision.or(args.before);
        let is_wanted =
            |version: &Version| revision.is_none_or(|wanted| version.resource_version.parse() == Ok(wanted));
        let position = self.versions.iter().rposition(is_wanted).ok_or_else(|| {
            Error::Invalid(format!(
                "{name} has no such revision; run the command without --revision or --before to list them"
            ))
        })?;
        let mut version = &self.versions[position];
        if let Some(revision) = args.before {
            let previous = self.versions[..position].last();
            version =
                previous.ok_or_else(|| Error::Invalid(format!("{name} has no version before revision {revision}")))?;
        }
        let current = self.versions.last().filter(|_| self.current_uid.is_some()).map(|last| &last.object);
        Ok(manifest::prepare(version.object.clone(), current, self.current_uid.as_ref() == Some(&version.uid)))
    }
}

/// Fails if the API server has no history or denies access, if it knows neither the object nor the revision, or if a
/// manifest of a Secret is requested.
pub async fn run(api: &dyn Transport, namespace: &str, args: &Args, format: Format) -> Result<Output, Error> {
    let target: Target = match (&args.object, &args.object_name) {
        (Some(kind), Some(name)) => format!("{kind}/{name}").parse()?,
        (Some(object), None) => object.parse()?,
        (None, _) => return run_timeline(api, namespace, &args.timeline, format).await,
    };
    let resource = resolve(api, &target.resource).await?;
    let mut name = format!("{}/{}", resource.kind.to_lowercase(), target.name);
    if resource.namespaced {
        name = format!("{name} in namespace {namespace}");
    }
    let response = match get_json(api, &format!("{}/history", resource.path(namespace, &target.name))).await {
        Ok(response) if response["kind"] == "ObjectHistory" => response,
        Ok(_) | Err(Error::Api { code: 404, .. }) => {
            let message = format!(
                "the API server keeps no history of {}; object history needs Coxswain's kube-apiserver, and covers \
                 only the resources that it stores",
                resource.plural
            );
            return Err(Error::Api { code: 404, message });
        }
        Err(error) => return Err(with_role_hint(error)),
    };
    let mut history = History::deserialize(&response).map_err(invalid_response)?;
    if history.versions.is_empty() {
        if resource.namespaced {
            history.warnings.extend(missing_namespace(api, namespace).await.map(|error| error.to_string()));
        }
        let missing = format!("{name} was not found, and has no history from the last {}", history.retention());
        return Err(Error::Api { code: 404, message: [vec![missing], history.warnings].concat().join("; ") });
    }
    let encode = if format == Format::Json { json_text } else { yaml_text };
    let text = if args.last || args.revision.or(args.before).is_some() {
        let manifest = history.manifest(&name, args)?;
        history.warnings.extend(manifest::warning(&manifest).filter(|_| history.current_uid.is_none()));
        encode(&manifest)
    } else if format == Format::Text {
        render::diffs(&name, &history)
    } else {
        encode(&response)
    };
    Ok(Output { text, warnings: history.warnings.iter().map(|warning| escape(warning)).collect() })
}

async fn run_timeline(
    api: &dyn Transport,
    namespace: &str,
    args: &timeline::Args,
    format: Format,
) -> Result<Output, Error> {
    let response = timeline::fetch(api, namespace, args).await.map_err(with_role_hint)?;
    let mut timeline = timeline::Timeline::deserialize(&response).map_err(invalid_response)?;
    // This is no error, because a deleted namespace still has a history.
    if !args.all_namespaces {
        timeline.warnings.extend(missing_namespace(api, namespace).await.map(|error| error.to_string()));
    }
    let text = match format {
        Format::Text => timeline.render(namespace, args),
        Format::Json => json_text(&response),
        Format::Yaml => yaml_text(&response),
    };
    Ok(Output { text, warnings: timeline.warnings.iter().map(|warning| escape(warning)).collect() })
}

fn with_role_hint(error: Error) -> Error {
    match error {
        Error::Api { code: 403, message } if message.contains("/history") => {
            let message = format!("{message}; the ClusterRole system:history-viewer grants this permission");
            Error::Api { code: 403, message }
        }
        other => other,
    }
}

fn invalid_response(error: serde_json::Error) -> Error {
    Error::Transport(format!("the API server returned an invalid history: {error}"))
}
