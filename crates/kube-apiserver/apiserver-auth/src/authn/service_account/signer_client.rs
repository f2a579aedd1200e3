//! The gRPC client of `v1.ExternalJWTSigner`, and its metrics.

use std::error::Error as _;
use std::time::{Duration, Instant};

use api::table::Text;
use apiserver_model::metrics::{Counters, Histograms, family, histograms};
use apiserver_model::unix_socket;
use http::uri::PathAndQuery;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use prost::Message;
use tonic::transport::Channel;
use tonic::{Code, Status};
use traces::Span;

const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);
const BUCKETS: &[f64] = &[0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];

#[derive(Clone, Message)]
pub struct SignRequest {
    #[prost(string, tag = 1)]
    pub claims: String,
}

#[derive(Message)]
pub struct SignResponse {
    #[prost(string, tag = 1)]
    pub header: String,
    #[prost(string, tag = 2)]
    pub signature: String,
}

#[derive(Message)]
pub struct FetchKeysResponse {
    #[prost(message, repeated, tag = 1)]
    pub keys: Vec<Key>,
    #[prost(message, tag = 2)]
    pub data_timestamp: Option<prost_types::Timestamp>,
    #[prost(int64, tag = 3)]
    pub refresh_hint_seconds: i64,
}

#[derive(PartialEq, Message)]
pub struct Key {
    #[prost(string, tag = 1)]
    pub id: String,
    /// A DER-encoded `SubjectPublicKeyInfo`.
    #[prost(bytes, tag = 2)]
    pub der: Vec<u8>,
    #[prost(bool, tag = 3)]
    pub exclude_from_oidc_discovery: bool,
}

#[derive(Message)]
pub struct MetadataResponse {
    #[prost(int64, tag = 1)]
    pub max_token_expiration_seconds: i64,
}

#[derive(Debug, thiserror::Error)]
#[error("rpc error: code = {:?} desc = {}", .0.code(), .0.message())]
struct RpcError(Status);

pub struct Client {
    channel: Channel,
    durations: Histograms<2>,
    pub signatures: Counters<1>,
    pub fetches: Counters<1>,
    pub fetched_at: Gauge,
    pub data_timestamp: Gauge,
}

impl Client {
    pub fn new(socket: &str, registry: &mut Registry) -> Self {
        let r = registry.sub_registry_with_prefix("apiserver_externaljwt");
        let (fetched_at, data_timestamp): (Gauge, Gauge) = Default::default();
        r.register("fetch_keys_success_timestamp", "Unix time of the last successful key fetch", fetched_at.clone());
        r.register("fetch_keys_data_timestamp", "Unix time at which the signer read its keys", data_timestamp.clone());
        let help = "Duration of calls to the external signer";
        Self {
            channel: unix_socket::channel(unix_socket::path(socket)),
            durations: histograms(r, "request_duration_seconds", help, ["method", "code"], BUCKETS),
            signatures: family(r, "sign_request", "Number of attempts to sign a token", ["code"]),
            fetches: family(r, "fetch_keys_request", "Number of attempts to fetch the public keys", ["code"]),
            fetched_at,
            data_timestamp,
        }
    }

    /// Calls a method, waiting up to `timeout` for a signer that is starting or restarting.
    pub async fn call<R: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message + Clone + 'static,
        timeout: Duration,
    ) -> anyhow::Result<R> {
        let path = PathAndQuery::try_from(format!("/v1.ExternalJWTSigner/{method}"))?;
        let (started, _span) = (Instant::now(), Span::client(&path.as_str()[1..]));
        let mut cause = "the signer did not respond".to_owned();
        let attempts = async {
            let mut grpc = tonic::client::Grpc::new(self.channel.clone());
            loop {
                grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
                let request = tonic::Request::new(request.clone());
                match grpc.unary(request, path.clone(), tonic_prost::ProstCodec::default()).await {
                    // Only transport errors have a source.
                    Err(status) if status.source().is_some() => status.message().clone_into(&mut cause),
                    result => return result.map(tonic::Response::into_inner),
                }
                tokio::time::sleep(RECONNECT_INTERVAL).await;
            }
        };
        let result = tokio::time::timeout(timeout, Box::pin(attempts)).await;
        let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded(cause)));
        let result = result.map_err(|status| RpcError(status).into());
        self.durations.of([path.to_string().into(), code(&result)]).observe(started.elapsed().as_secs_f64());
        result
    }
}

/// Returns the `code` label of a result.
pub fn code<T>(result: &anyhow::Result<T>) -> Text {
    match result.as_ref().map_err(|error| error.downcast_ref().map(|RpcError(status)| status.code())) {
        Ok(_) => "OK".into(),
        Err(None) => "unknown-non-grpc".into(),
        Err(Some(Code::Cancelled)) => "Canceled".into(),
        Err(Some(code)) => format!("{code:?}").into(),
    }
}
