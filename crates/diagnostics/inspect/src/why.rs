//! Runs a diagnosis or a scan against an API server.

use diagnosis::{ClusterFault, Destination, Diagnosis, NAMESPACE, POD, Resource};
use jiff::Timestamp;
use serde_json::Value;

use crate::discovery::resolve;
use crate::remote;
use crate::target::{Target, valid_namespace};
use crate::transport::{Error, Transport, get_json, get_response};

/// Diagnoses an object or, with `to`, a connection from a pod. `flags` are added to the suggested commands.
///
/// Fails if an argument is invalid or the object itself cannot be read, unless a failing operator explains its absence.
/// Other failed reads are listed in the result.
pub async fn explain(
    api: &dyn Transport,
    namespace: &str,
    target: &Target,
    to: Option<&str>,
    flags: &[String],
) -> Result<Diagnosis, Error> {
    let to = to.map(str::parse::<Destination>).transpose().map_err(Error::Invalid)?;
    let resource = resolve(api, &target.resource).await?;
    if to.is_some() && (&*resource.group, &*resource.kind) != ("", "Pod") {
        return Err(Error::Invalid(format!("the source of a connection must be a Pod, not a {}", resource.kind)));
    }
    let namespace = if resource.namespaced { valid_namespace(namespace)? } else { "" };
    let (object, now) = match read(api, &resource.path(namespace, &target.name)).await {
        Err(Error::Api { code: 404, message }) => {
            if to.is_none()
                && let Some(diagnosis) = explain_absence(api, resource.clone(), namespace, &target.name).await
            {
                return Ok(with_flags(diagnosis, flags));
            }
            return Err(not_found(api, resource, namespace, target, flags, message).await);
        }
        other => other?,
    };
    let object = resource.as_kind().add_type_meta(object);
    remote::run(api, move |source| diagnosis::explain(source, &object, to.as_ref(), now))
        .await
        .map(|it| with_flags(it, flags))
}

/// Diagnoses the custom resource that should have created a missing object, if there is one and it is failing.
async fn explain_absence(api: &dyn Transport, resource: Resource, namespace: &str, name: &str) -> Option<Diagnosis> {
    let now = server_time(api).await;
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    remote::run(api, move |source| diagnosis::explain_absence(source, resource.as_kind(), &namespace, &name, now))
        .await
        .ok()?
}

fn with_flags(mut diagnosis: Diagnosis, flags: &[String]) -> Diagnosis {
    flags.iter().for_each(|flag| diagnosis.add_flag(flag));
    diagnosis
}

/// Diagnoses every object of a namespace, or of the cluster if `namespace` is `None`, and groups them by root cause.
///
/// Fails if the namespace does not exist or its pods cannot be listed. Other failed reads are listed in the result.
pub async fn scan(api: &dyn Transport, namespace: Option<&str>, flags: &[String]) -> Result<Diagnosis, Error> {
    let scope = namespace.map(valid_namespace).transpose()?.unwrap_or_default();
    let (_, now) = read(api, &(POD.path(scope, "") + "?limit=1")).await?;
    // Check that the namespace exists, because a mistyped one would have no objects and look healthy.
    if namespace.is_some()
        && let Some(error) = missing_namespace(api, scope).await
    {
        let (name, flags) = (scope.to_owned(), flags.to_vec());
        let hint =
            remote::run(api, move |source| diagnosis::describe_deletion(source, NAMESPACE, "", &name, &flags, now));
        return Err(with_hint(error.to_string(), hint.await));
    }
    let namespace = namespace.map(str::to_owned);
    let result = remote::run(api, move |source| diagnosis::scan(source, namespace.as_deref(), now)).await?;
    result.map(|it| with_flags(it, flags)).map_err(|reason| Error::Transport(format!("failed to list pods: {reason}")))
}

/// Finds the current faults of the cluster itself, as opposed to workloads: one for each cause, worst first.
///
/// Reads no logs, history or custom kinds. Fails if pods cannot be listed, or if another read fails and no fault was found.
pub async fn cluster_faults(api: &dyn Transport) -> Result<Vec<ClusterFault>, Error> {
    let (_, now) = read(api, &(POD.path("", "") + "?limit=1")).await?;
    remote::run(api, move |source| diagnosis::cluster_faults(source, now)).await?.map_err(Error::Transport)
}

/// The API server's error, if the namespace does not exist and the user may know that.
pub(crate) async fn missing_namespace(api: &dyn Transport, name: &str) -> Option<Error> {
    get_json(api, &NAMESPACE.path("", name)).await.err().filter(|error| error.code() == 404)
}

/// Also returns the server's time, so that a wrong local clock does not change the ages of events.
async fn read(api: &dyn Transport, path: &str) -> Result<(Value, Timestamp), Error> {
    let response = get_response(api, path).await?;
    let date = response.headers().get(http::header::DATE);
    let now = date.and_then(|date| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok());
    Ok((response.into_body(), now.unwrap_or_else(Timestamp::now)))
}

async fn server_time(api: &dyn Transport) -> Timestamp {
    read(api, "/version").await.map_or_else(|_| Timestamp::now(), |(_, now)| now)
}

async fn not_found(
    api: &dyn Transport,
    resource: Resource,
    namespace: &str,
    target: &Target,
    flags: &[String],
    mut message: String,
) -> Error {
    if resource.namespaced {
        message += &format!(" in namespace {namespace}");
    }
    let (namespace, name) = (namespace.to_owned(), target.name.clone());
    let (flags, now) = (flags.to_vec(), server_time(api).await);
    let hint = remote::run(api, move |source| {
        diagnosis::describe_deletion(source, resource.as_kind(), &namespace, &name, &flags, now)
            .or_else(|| diagnosis::suggest_name(source, resource.as_kind(), &namespace, &name).ok()?)
    });
    with_hint(message, hint.await)
}

fn with_hint(mut message: String, hint: Result<Option<String>, Error>) -> Error {
    if let Ok(Some(hint)) = hint {
        message += &format!(". {hint}");
    }
    Error::Api { code: 404, message }
}
