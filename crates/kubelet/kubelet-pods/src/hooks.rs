//! postStart and preStop handlers.

use std::time::Duration;

use client::recorder::Type;
use cri::v1::ContainerState;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, LifecycleHandler, Pod};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasCri, HasEvents};

use crate::clock;
use crate::probes::{http, tls};
use crate::runtime_status::container_state;

dependencies! {
    /// Dependencies of lifecycle hooks.
    pub trait HookDeps: HasCri + HasEvents {}
}

/// The timeout of a hook request that has no time limit. It only catches a server that never responds.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often a hook that is still running checks on its container.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a hook. An error is the text that follows "hook failed: " in upstream's messages. A zero `limit` means no
/// timeout.
///
/// A hook ends when its container exits, because there is no start or stop left to delay.
pub async fn run(
    deps: &dyn HookDeps,
    pod: &Pod,
    container: &Container,
    id: &str,
    pod_ip: Option<&str>,
    handler: &LifecycleHandler,
    limit: Duration,
) -> Result<(), String> {
    let run_handler = async {
        if let Some(exec) = &handler.exec {
            let command = exec.command.clone().unwrap_or_default();
            let result = deps.cri().exec_sync(id, command.clone(), limit).await.map_err(|e| e.to_string())?;
            return match result.exit_code {
                0 => Ok(()),
                code => {
                    let stderr = String::from_utf8_lossy(&result.stderr);
                    Err(format!("command '{}' exited with {code}: {stderr}", command.join(" ")))
                }
            };
        }
        let timeout = if limit.is_zero() { MAX_REQUEST_TIMEOUT } else { limit };
        // Upstream accepts `tcpSocket` in a hook, but always fails it.
        if let Some(tcp) = &handler.tcp_socket {
            let host = tcp.host.as_deref().filter(|host| !host.is_empty()).or(pod_ip).unwrap_or_default();
            return http::connect(host, http::port(container, &tcp.port)?, timeout).await.map(drop);
        }
        if let Some(action) = &handler.http_get {
            let target = http::Target::of(container, action, pod_ip.unwrap_or_default())?;
            let options = http::RequestOptions { action, user_agent: &http::hook_user_agent(), timeout };
            if http_get(&target, &options).await? == Transport::WithoutTls {
                let host = target.authority();
                let text =
                    format!("request to HTTPS lifecycle hook {host} got HTTP response, retry with HTTP succeeded");
                deps.events().pod(pod, Type::Warning, "LifecycleHTTPFallback", &text);
            }
            return Ok(());
        }
        if let Some(sleep) = &handler.sleep {
            tokio::time::sleep(Duration::from_secs(sleep.seconds.max(0).unsigned_abs())).await;
            return Ok(());
        }
        Err("invalid handler".into())
    };
    clock::select! {
        outcome = Box::pin(run_handler) => outcome,
        () = wait_for_exit(deps.cri(), id) => Ok(()),
    }
}

/// Returns the rest of a hook that began at `began_at`. A sleep continues; other handlers start over.
pub(crate) fn handler_to_resume(handler: &LifecycleHandler, began_at: Timestamp) -> LifecycleHandler {
    let mut handler = handler.clone();
    if let Some(sleep) = &mut handler.sleep {
        sleep.seconds = sleep.seconds.saturating_sub(clock::now().duration_since(began_at).as_secs().max(0));
    }
    handler
}

async fn wait_for_exit(cri: &cri::Client, id: &str) {
    loop {
        tokio::time::sleep(EXIT_CHECK_INTERVAL).await;
        match container_state(cri, id).await {
            Ok(Some(ContainerState::ContainerExited)) => return,
            Err(error) if error.is_not_found() => return,
            _ => {}
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Transport {
    AsRequested,
    WithoutTls,
}

/// Sends a hook's request. Any response counts as success. If an HTTPS request reaches a plain HTTP server, it is
/// repeated without TLS, because hooks relied on that before Kubernetes honored `scheme`.
async fn http_get(target: &http::Target, options: &http::RequestOptions<'_>) -> Result<Transport, String> {
    match http::get(target, options).await {
        Ok(_) => Ok(Transport::AsRequested),
        Err(error) if error.contains(tls::PLAIN_HTTP_ERROR) => {
            let action = without_credentials(options.action);
            let plain =
                http::RequestOptions { action: &action, user_agent: options.user_agent, timeout: options.timeout };
            // The first error is more informative than that of the fallback.
            http::get(&target.without_tls(), &plain).await.map(|_| Transport::WithoutTls).map_err(|_| error)
        }
        Err(error) => Err(error),
    }
}

fn without_credentials(action: &HTTPGetAction) -> HTTPGetAction {
    let mut action = action.clone();
    action.http_headers.get_or_insert_default().retain(|header| !header.name.eq_ignore_ascii_case("authorization"));
    action
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

    #[tokio::test]
    async fn any_http_response_is_a_success() {
        let check = async |scheme: &str, answer: &str, expected: Option<Transport>| {
            let port = http::tests::serve(&[answer]).await;
            let action = HTTPGetAction {
                port: IntOrString::Int(port.into()),
                scheme: Some(scheme.into()),
                ..HTTPGetAction::default()
            };
            let target = http::Target::of(&Container::default(), &action, "127.0.0.1").expect("a target");
            let options = http::RequestOptions {
                action: &action,
                user_agent: "kube-lifecycle/1.36",
                timeout: Duration::from_secs(30),
            };
            assert_eq!(http_get(&target, &options).await.ok(), expected, "{scheme} {answer:?}");
        };
        check("HTTP", "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", Some(Transport::AsRequested)).await;
        check("HTTP", "HTTP/1.1 500 Oops\r\ncontent-length: 0\r\n\r\n", Some(Transport::AsRequested)).await;
        check("HTTPS", "HTTP/1.1 404 No\r\ncontent-length: 0\r\n\r\n", Some(Transport::WithoutTls)).await;
        check("HTTP", "", None).await;
        check("HTTPS", "rubbish", None).await;
    }

    #[test]
    fn the_http_fallback_sends_no_authorization_header() {
        let with = |names: &[&str]| -> HTTPGetAction {
            let headers = Vec::from_iter(names.iter().map(|name| serde_json::json!({"name": name, "value": "v"})));
            serde_json::from_value(serde_json::json!({"port": 1, "httpHeaders": headers})).expect("an action")
        };
        assert_eq!(without_credentials(&with(&["Authorization", "Accept"])), with(&["Accept"]));
    }
}
