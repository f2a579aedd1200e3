//! The gRPC health check, `grpc.health.v1.Health/Check`.

use std::time::Duration;

use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::http::{authority, probe_user_agent};

pub async fn check(host: &str, port: i32, service: &str, timeout: Duration) -> Result<(), String> {
    let address = authority(host, port);
    let timed_out =
        || format!("timeout: failed to connect service {address:?} within {}", podsync::duration::go(timeout));
    let call = async {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.and_then(|to| to.user_agent(probe_user_agent())).map_err(|e| e.to_string())?;
        let mut client = HealthClient::new(endpoint.connect().await.map_err(|_| timed_out())?);
        // Unlike upstream, the request carries no deadline. The timeout applies only in the kubelet.
        client.check(HealthCheckRequest { service: service.to_owned() }).await.map_err(rpc_error_message)
    };
    let status = tokio::time::timeout(timeout, call).await.map_err(|_| timed_out())??.into_inner().status;
    if status == ServingStatus::Serving as i32 { Ok(()) } else { Err(unhealthy_message(status)) }
}

fn rpc_error_message(status: tonic::Status) -> String {
    if status.code() == tonic::Code::Unimplemented {
        let protocol = "the grpc health protocol (grpc.health.v1.Health)";
        return format!("error: this server does not implement {protocol}: {}", status.message());
    }
    format!("error: health rpc probe failed: {}", cri::rpc_error("probe", status))
}

fn unhealthy_message(status: i32) -> String {
    let name = ServingStatus::try_from(status).map_or(status.to_string(), |known| known.as_str_name().to_owned());
    format!("service unhealthy (responded with {name:?})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serving_status_is_reported_by_name() {
        assert_eq!(unhealthy_message(2), r#"service unhealthy (responded with "NOT_SERVING")"#);
        let words = "error: health rpc probe failed: rpc error: code = NotFound desc = unknown service";
        assert_eq!(rpc_error_message(tonic::Status::not_found("unknown service")), words);
    }
}
