//! The `/containerLogs` endpoint.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use jiff::{SignedDuration, Timestamp};
use kubelet_config::settings::Settings;
use kubelet_pods::entry::PodEntry;
use kubelet_pods::manager::Pods;
use kubelet_runtime::logs::{Options, Reader};
use kubelet_runtime::sandbox;
use podsync::{Container, pod as spec};
use tokio::sync::mpsc;

use crate::body::{self, Body, ErrorResponse};
use crate::request::{self, Query};

/// The number of chunks that are buffered for a slow client.
const BUFFERED_CHUNKS: usize = 8;
/// How often a followed log is polled. inotify is not used, because all of root's processes share only 128 instances.
const FOLLOW_POLL_INTERVAL: Duration = Duration::from_millis(200);

fn parse_options(query: &Query, now: Timestamp) -> Result<Options, ErrorResponse> {
    let bad = |message: &str| body::error(StatusCode::UNPROCESSABLE_ENTITY, message);
    let seconds: Option<i64> = query.number("sinceSeconds")?;
    let since = match (query.get("sinceTime"), seconds) {
        (Some(_), Some(_)) => return Err(bad("at most one of `sinceTime` or `sinceSeconds` may be specified")),
        (Some(text), None) => Some(text.parse().map_err(|_| bad("unable to decode query: invalid sinceTime"))?),
        (None, Some(seconds)) if seconds < 1 => return Err(bad("sinceSeconds: must be greater than 0")),
        (None, Some(seconds)) => now.checked_sub(SignedDuration::from_secs(seconds)).ok(),
        (None, None) => None,
    };
    let stream = match query.get("stream") {
        None | Some("All") => None,
        Some("Stdout") => Some("stdout"),
        Some("Stderr") => Some("stderr"),
        Some(_) => return Err(bad("stream: must be All, Stdout or Stderr")),
    };
    Ok(Options {
        follow: query.flag("follow"),
        timestamps: query.flag("timestamps"),
        tail: query.number("tailLines")?,
        since,
        limit: query.number("limitBytes")?,
        stream,
    })
}

pub async fn serve(
    settings: &Settings,
    pods: &Pods,
    request: &Request<Incoming>,
    [namespace, pod, container]: [&str; 3],
) -> Result<Response<Body>, ErrorResponse> {
    let query = Query::of(request.uri());
    let options = parse_options(&query, Timestamp::now())?;
    let entry = request::pod(pods, namespace, pod, None).await?;
    let desired = entry.desired();
    if spec::container(&desired.pod, container).is_none() {
        let message = format!("container {container:?} not found in pod {pod:?}");
        return Err(body::error(StatusCode::NOT_FOUND, message));
    }
    let bad = |message: String| body::error(StatusCode::BAD_REQUEST, message);
    let instance = find_container_instance(&entry, container, query.flag("previous")).map_err(bad)?;
    let too_many =
        |_| body::error(StatusCode::TOO_MANY_REQUESTS, format!("too many concurrent log requests for pod {pod:?}"));
    let permit = entry.log_readers.clone().try_acquire_owned().map_err(too_many)?;
    let dir = sandbox::log_dir(settings, &desired.pod).join(container);
    let path = dir.join(format!("{}.log", instance.restart_count));
    let opened = tokio::task::spawn_blocking(move || Reader::open(path, options)).await;
    let reader = opened
        .map_err(std::io::Error::other)
        .flatten()
        .map_err(|e| body::error(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to open log file: {e}")))?;
    let (chunks, receiver) = mpsc::channel(BUFFERED_CHUNKS);
    tokio::spawn(stream_log(reader, chunks, entry, instance.id).map(|()| drop(permit)));
    Ok(body::stream("text/plain", receiver))
}

/// Finds the container instance whose log is requested. The errors have upstream's messages.
fn find_container_instance(entry: &PodEntry, name: &str, previous: bool) -> Result<Container, String> {
    let view = Arc::unwrap_or_clone(entry.view());
    let pod = spec::name(&entry.desired().pod).to_owned();
    let mut instances = view.runtime.containers.into_iter().filter(|c| c.name == name);
    let lists = view
        .status
        .iter()
        .flat_map(|s| [&s.init_container_statuses, &s.container_statuses, &s.ephemeral_container_statuses]);
    let reported = lists.flatten().flatten().find(|it| it.name == name);
    if previous {
        let last = reported.and_then(|it| it.last_state.as_ref()?.terminated.as_ref()?.container_id.as_ref());
        let ended = instances.find(|c| last.is_some_and(|id| id.ends_with(&c.id)));
        return ended.ok_or_else(|| format!("previous terminated container {name:?} in pod {pod:?} not found"));
    }
    let why = match reported.and_then(|it| it.state.as_ref()?.waiting.as_ref()?.reason.as_deref()) {
        Some("ErrImagePull") => "image can't be pulled",
        Some("ImagePullBackOff") => "trying and failing to pull image",
        other => other.unwrap_or("ContainerCreating"),
    };
    let found = instances.find(|c| c.is_running() || c.exit().is_some());
    let has_ended = reported.and_then(|it| it.state.as_ref()).is_some_and(|state| state.terminated.is_some());
    let has_failed = view.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Failed"));
    let state = if has_ended {
        "terminated".to_owned()
    } else if has_failed {
        "not available".to_owned()
    } else {
        format!("waiting to start: {why}")
    };
    found.ok_or_else(|| format!("container {name:?} in pod {pod:?} is {state}"))
}

/// Reads the next chunk, on a blocking thread if it has to be decompressed.
async fn next_chunk(mut reader: Reader) -> std::io::Result<(Option<Bytes>, Reader)> {
    let is_slow = reader.has_rotated_files();
    let read = move || Ok((reader.next_chunk()?, reader));
    if is_slow { tokio::task::spawn_blocking(read).await? } else { read() }
}

async fn stream_log(mut reader: Reader, chunks: mpsc::Sender<Bytes>, entry: Arc<PodEntry>, id: String) {
    let mut is_running = true;
    while let Ok((chunk, advanced)) = next_chunk(reader).await {
        reader = advanced;
        if let Some(chunk) = chunk {
            if chunks.send(chunk).await.is_err() || reader.is_limit_reached() {
                return;
            }
            continue;
        }
        if reader.follows() && reader.follow_rotation().unwrap_or(false) {
            continue;
        }
        if !reader.follows() || !is_running {
            return;
        }
        // After an exit, one more round reads the last lines.
        is_running = entry.view().runtime.containers.iter().any(|c| c.id == id && c.is_running());
        if is_running && tokio::time::timeout(FOLLOW_POLL_INTERVAL, chunks.closed()).await.is_ok() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_was_removed_is_not_waiting() {
        let reported = serde_json::json!({"name": "c", "state": {"terminated": {"exitCode": 137}}});
        let pod = serde_json::json!({"metadata": {"name": "p"}, "status": {"containerStatuses": [reported]}});
        let entry = PodEntry::new(Arc::new(serde_json::from_value(pod).expect("a pod")));
        assert_eq!(
            find_container_instance(&entry, "c", false).err().as_deref(),
            Some(r#"container "c" in pod "p" is terminated"#)
        );
    }
}
