//! Delays between attempts to reach the API server.

use std::time::Duration;

const INITIAL_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(5);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);

/// Returns a random duration between 0.5 and 1.5 times `mean`, so that clients that failed together retry apart.
pub fn jitter(mean: Duration) -> Duration {
    mean.mul_f64(0.5 + rand::random::<f64>())
}

/// Returns a delay that doubles with each consecutive error.
pub(crate) fn retry_delay(errors: u32) -> Duration {
    jitter(INITIAL_DELAY.saturating_mul(1 << errors.saturating_sub(1).min(10)).min(MAX_DELAY))
}

/// Like [`retry_delay`], plus the delay that the server asked for.
pub(crate) fn delay_after_error(error: &kube::Error, errors: u32) -> Duration {
    let seconds = match error {
        kube::Error::Api(status) => status.details.as_ref().map_or(0, |details| details.retry_after_seconds),
        _ => 0,
    };
    Duration::from_secs(seconds.into()).min(MAX_RETRY_AFTER) + retry_delay(errors)
}

/// Returns whether the server was unreachable, overloaded or failing.
pub(crate) fn is_transient(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code == 429 || status.code >= 500,
        kube::Error::Service(_) | kube::Error::HyperError(_) | kube::Error::ReadEvents(_) => true,
        _ => false,
    }
}

/// Sends a request and returns the response body. Unlike kube's methods, it copies `Retry-After` into the error,
/// because upstream's flow control sends only that header.
pub(crate) async fn send(client: &kube::Client, request: http::Request<Vec<u8>>) -> kube::Result<kube::client::Body> {
    let (head, body) = client.send(request.map(kube::client::Body::from)).await?.into_parts();
    if !head.status.is_client_error() && !head.status.is_server_error() {
        return Ok(body);
    }
    let body = body.collect_bytes().await?;
    let as_text = |_| kube::core::Status::failure(String::from_utf8_lossy(&body).trim(), "");
    let mut status = serde_json::from_slice(&body).unwrap_or_else(as_text).with_code(head.status.as_u16());
    let requested = head.headers.get(http::header::RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse::<u32>().ok());
    match (&mut status.details, requested) {
        (_, None) => {}
        (Some(details), Some(seconds)) => details.retry_after_seconds = seconds,
        (details, _) => *details = serde_json::from_value(serde_json::json!({"retryAfterSeconds": requested})).ok(),
    }
    Err(kube::Error::Api(status.boxed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_and_are_spread() {
        for (errors, mean) in [(1, 100), (3, 400), (100, 5_000)] {
            let delays = Vec::from_iter((0..200).map(|_| retry_delay(errors).as_millis()));
            assert!(delays.iter().all(|delay| (mean / 2..=mean * 3 / 2).contains(delay)));
            assert!(delays.iter().any(|delay| *delay < mean * 3 / 4) && delays.iter().any(|delay| *delay > mean));
        }
    }
}
