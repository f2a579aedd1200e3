//! `POST /localVolumes/PV_NAME/OPERATION`, which moves, backups and restores call through the API server's node proxy.
//!
//! The method makes every operation need the permission to create `nodes/proxy`, like running a command in a pod.

use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kubelet_common::object_cache::is_valid_name;
use kubelet_pods::backup;
use kubelet_pods::manager::Pods;
use kubelet_volumes::transfer::{Copy, Pass, Volume, capture};
use local_volumes::moves::PROTOCOL;

use crate::body::{self, Body, not_found, text};
use crate::request::Query;
use crate::stats::StatsDeps;

pub async fn serve(
    deps: &dyn StatsDeps,
    pods: &Pods,
    client: Option<&kube::Client>,
    request: Request<Incoming>,
    name: &str,
    operation: &str,
) -> Response<Body> {
    if request.method() != Method::POST {
        return text(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed");
    }
    let Some(client) = client.filter(|_| is_valid_name(name)) else { return not_found() };
    let upgrades = request.headers().get(header::UPGRADE).is_some_and(|protocol| protocol == PROTOCOL);
    if upgrades != matches!(operation, "send" | "receive" | "backup" | "restore") {
        return text(StatusCode::BAD_REQUEST, format!("only operations that copy data upgrade to {PROTOCOL}"));
    }
    let (settings, query) = (deps.settings(), Query::of(request.uri()));
    let (run, volume) = (query.get("run").unwrap_or_default(), Volume::get_moving(settings, client, name));
    let incoming = ["bytes", "files"].map(|name| query.get(name).and_then(|it| it.parse().ok()).unwrap_or(0));
    let respond = async {
        Ok::<_, String>(match (operation, query.get("pass").and_then(Pass::parse)) {
            ("undelete", _) => body::json(&kubelet_volumes::undelete_volume(settings, name).await?),
            ("prepare", _) => body::json(&volume.await?.prepare_move(incoming).await?),
            ("record", _) => body::json(&Volume::get(settings, client, name).await?.save_record().await?),
            ("inventory", _) => body::json(&volume.await?.take_inventory(run).await?),
            ("changes", _) => match volume.await?.changed_files(run).await? {
                Some(list) => body::content_response(StatusCode::OK, "application/octet-stream", list),
                None => text(StatusCode::NO_CONTENT, ""),
            },
            ("finish", _) => body::json(&volume.await?.sync_and_digest_links().await?),
            ("send", _) => upgrade_and_copy(request, volume.await?.send(run).await?),
            ("receive", Some(pass)) => upgrade_and_copy(request, Volume::receive(settings, client, name, pass).await?),
            ("inspect", _) => body::json(&Volume::get(settings, client, name).await?.inspect().await?),
            ("capture", _) => {
                let mut sources = Vec::new();
                for name in query.all("with").iter().map(String::as_str).chain([name]).filter(|it| is_valid_name(it)) {
                    sources.push(Volume::get(settings, client, name).await?.capture_source().await?);
                }
                let node = (settings, deps.cri(), deps.cgroups());
                body::json(&backup::capture(node, pods, sources, query.all("busy")).await?)
            }
            ("backup", _) => upgrade_and_copy(request, capture::take(name)?),
            ("restore", _) => upgrade_and_copy(
                request,
                Volume::restore(settings, client, name, incoming[0], query.get("repository")).await?,
            ),
            _ => not_found(),
        })
    };
    Box::pin(respond).await.unwrap_or_else(|error| text(StatusCode::CONFLICT, error))
}

fn upgrade_and_copy(request: Request<Incoming>, copy: Copy) -> Response<Body> {
    tokio::spawn(async move {
        if let Ok(connection) = hyper::upgrade::on(request).await {
            Box::pin(copy.run(TokioIo::new(connection))).await;
        }
    });
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(PROTOCOL));
    response
}
