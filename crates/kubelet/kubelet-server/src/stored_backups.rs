//! `POST /storedBackups/OPERATION?path=PATH`, with which kubeadm keeps the backups of other nodes on this one.
//!
//! The method makes every operation need the permission to create `nodes/proxy`, which no node has.

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use kubelet_common::blocking;
use kubelet_config::settings::Settings;
use kubelet_volumes::backup_store::StoredPath;
use tokio::sync::mpsc;

use crate::body::{self, Body, not_found, text};
use crate::request::Query;

/// The number of chunks that may wait between the connection and the disk.
const QUEUED_CHUNKS: usize = 8;

pub async fn serve(settings: &Settings, request: Request<Incoming>, operation: &str) -> Response<Body> {
    if request.method() != Method::POST {
        return text(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed");
    }
    let (query, operation) = (Query::of(request.uri()), operation.to_owned());
    let Some(path) = query.get("path").and_then(|path| StoredPath::new(settings, path)) else {
        return text(StatusCode::BAD_REQUEST, "invalid path");
    };
    let [offset, length] = ["offset", "length"].map(|name| query.get(name).and_then(|it| it.parse().ok()).unwrap_or(0));
    let (sender, mut received) = mpsc::channel::<Bytes>(QUEUED_CHUNKS);
    let work = blocking::spawn(move || {
        Ok(match &*operation {
            "list" => body::json(&path.list()?),
            "verify" => body::json(&path.damaged_files()?),
            "delete" => body::json(&path.remove()?),
            "put" => body::json(&path.write(length, std::iter::from_fn(|| received.blocking_recv()))?),
            "get" => {
                let ((sender, chunks), mut reader) = (mpsc::channel(QUEUED_CHUNKS), path.reader(offset, length)?);
                blocking::spawn(move || reader.all(|chunk| sender.blocking_send(chunk.into()).is_ok()));
                body::stream("application/octet-stream", chunks)
            }
            _ => not_found(),
        })
    });
    let mut incoming = request.into_body();
    while let Some(Ok(frame)) = incoming.frame().await
        && sender.send(frame.into_data().unwrap_or_default()).await.is_ok()
    {}
    drop(sender);
    let response = work.await.unwrap_or_else(|error| Err(error.to_string()));
    response.unwrap_or_else(|error| text(StatusCode::CONFLICT, error))
}
