//! The gRPC health check, `grpc.health.v1.Health/Check`.

use std::time::Duration;

use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;

use super::http::probe_agent;

#[derive(Clone, PartialEq, prost::Message)]
struct CheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

const SERVING: i32 = 1;

pub async fn check(host: &str, port: i32, service: &str, timeout: Duration) -> Result<(), String> {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let address = format!("{host}:{port}");
    let call = async {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.and_then(|to| to.user_agent(probe_agent())).map_err(|e| e.to_string())?;
        let channel = endpoint.connect().await.map_err(|_| {
            format!("timeout: failed to connect service {address:?} within {}", podsync::duration::go(timeout))
        })?;
        let mut client = tonic::client::Grpc::new(channel);
        client.ready().await.map_err(|e| e.to_string())?;
        let codec = tonic_prost::ProstCodec::<CheckRequest, CheckResponse>::default();
        let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
        // Unlike upstream, the request carries no deadline. The timeout applies only in the kubelet.
        let request = tonic::Request::new(CheckRequest { service: service.to_owned() });
        client.unary(request, path, codec).await.map_err(refused)
    };
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(answer)) if answer.get_ref().status == SERVING => Ok(()),
        Ok(Ok(answer)) => Err(unhealthy(answer.get_ref().status)),
        Ok(Err(error)) => Err(error),
        Err(_) => {
            Err(format!("timeout: failed to connect service {address:?} within {}", podsync::duration::go(timeout)))
        }
    }
}

fn refused(status: tonic::Status) -> String {
    if status.code() == tonic::Code::Unimplemented {
        let protocol = "the grpc health protocol (grpc.health.v1.Health)";
        return format!("error: this server does not implement {protocol}: {}", status.message());
    }
    format!("error: health rpc probe failed: {}", cri::rpc_error("probe", status))
}

fn unhealthy(status: i32) -> String {
    let name = match status {
        0 => "UNKNOWN".to_owned(),
        2 => "NOT_SERVING".to_owned(),
        3 => "SERVICE_UNKNOWN".to_owned(),
        other => other.to_string(),
    };
    format!("service unhealthy (responded with {name:?})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serving_status_is_reported_by_name() {
        assert_eq!(unhealthy(2), r#"service unhealthy (responded with "NOT_SERVING")"#);
        let words = "error: health rpc probe failed: rpc error: code = NotFound desc = unknown service";
        assert_eq!(refused(tonic::Status::not_found("unknown service")), words);
    }
}
