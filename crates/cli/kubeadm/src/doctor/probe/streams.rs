//! Tries `kubectl logs` and `kubectl exec` on a probe pod.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use client::kube::client::Body;
use host_setup::rest::Api;
use host_setup::system::RUNTIME;
use http::{Request, StatusCode, header};

use crate::doctor::finding::Finding;

/// `pod` is the pod's path in the API.
pub fn check(api: &Api, pod: &str, timeout: Duration) -> Finding {
    let deadline = Instant::now() + timeout;
    let logs = api.with_timeout(timeout).get(&format!("{pod}/log?tailLines=1")).context("cannot read a pod's log");
    Finding::of(logs.and_then(|_| open_exec(api, pod, deadline)).map(|()| "logs and exec work on this node".to_owned()))
}

/// The connection is upgraded once it has reached the runtime's streaming server. No stream is opened, so nothing runs.
fn open_exec(api: &Api, pod: &str, deadline: Instant) -> anyhow::Result<()> {
    let request = Request::post(format!("{pod}/exec?command=true&stdout=true"))
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "SPDY/3.1")
        .header("x-stream-protocol-version", "v4.channel.k8s.io");
    let (client, request) = (api.upgradable_client()?, request.body(Body::empty())?);
    let exchange = async {
        let response = client.send(request).await?;
        let status = response.status();
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&response.into_body().collect_bytes().await?).into_owned();
        // Many clusters forbid exec by policy.
        ensure!(status.is_server_error(), Finding::skip(format!("logs work, and exec is refused: {status}")));
        anyhow::bail!("cannot exec in a pod: {text:.300}")
    };
    RUNTIME
        .block_on(async { tokio::time::timeout_at(deadline.into(), Box::pin(exchange)).await })
        .context("exec did not start in time")?
}
