//! Decides whether and when a failed request is repeated, with upstream's limits.

use std::error::Error;
use std::io::ErrorKind;
use std::time::Duration;

use http::{Response, header};
use tower::BoxError;

const MAX_REQUESTED_RETRIES: u8 = 10;
const MAX_BACKOFF_RETRIES: u8 = 4;
const BACKOFF_FACTOR: f64 = 1.5;
const BACKOFF_JITTER: f64 = 0.2;

/// The failures after which a request is repeated.
#[derive(Clone, Copy, Debug)]
pub enum Retry {
    /// The request is sent once.
    Never,
    /// A 429 or 5xx response with `Retry-After`.
    IfRequested,
    /// Also a lost connection, 429, and 5xx other than 503, with exponential backoff from this delay.
    Backoff(Duration),
}

impl Retry {
    /// Returns the delay before the next attempt, if there is one. `random` is between 0 and 1.
    pub(super) fn delay<B>(self, result: &Result<Response<B>, BoxError>, retries: u8, random: f64) -> Option<Duration> {
        let (requested, is_transient) = match result {
            Ok(response) if response.status() == 429 || response.status().is_server_error() => {
                let header = response.headers().get(header::RETRY_AFTER);
                (header.and_then(|value| value.to_str().ok()?.parse::<u32>().ok()), response.status() != 503)
            }
            Ok(_) => return None,
            Err(error) => (None, is_connection_lost(&**error)),
        };
        match (self, requested) {
            (Self::Never, _) => None,
            (_, Some(seconds)) if retries < MAX_REQUESTED_RETRIES => Some(Duration::from_secs(seconds.into())),
            (Self::Backoff(first), None) if is_transient && retries < MAX_BACKOFF_RETRIES => {
                Some(first.mul_f64(BACKOFF_FACTOR.powi(retries.into()) * (1.0 + BACKOFF_JITTER * random)))
            }
            _ => None,
        }
    }
}

fn is_connection_lost(error: &(dyn Error + 'static)) -> bool {
    if let Some(io) = error.downcast_ref::<std::io::Error>() {
        return matches!(io.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof)
            || io.get_ref().is_some_and(|inner| is_connection_lost(inner));
    }
    error.downcast_ref().is_some_and(hyper::Error::is_incomplete_message)
        || error.source().is_some_and(is_connection_lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_follow_upstream() {
        let backoff = Retry::Backoff(Duration::from_millis(500));
        let status = |code: u16, after: &str| {
            Ok(Response::builder().status(code).header("retry-after", after).body(()).expect("valid"))
        };
        let io = |kind: ErrorKind| Err(BoxError::from(std::io::Error::other(std::io::Error::from(kind))));
        let growing = vec![500, 750, 1125, 1687];
        for (retry, result, expected) in [
            (backoff, status(500, ""), growing.clone()),
            (backoff, status(429, "soon"), growing.clone()),
            (backoff, io(ErrorKind::ConnectionReset), growing),
            (backoff, io(ErrorKind::ConnectionRefused), vec![]),
            (backoff, status(503, ""), vec![]),
            (backoff, status(403, "1"), vec![]),
            (Retry::IfRequested, status(503, "1"), vec![1000; 10]),
            (Retry::IfRequested, status(500, ""), vec![]),
            (Retry::Never, status(503, "1"), vec![]),
        ] {
            let delays = (0..20).map_while(|retries| retry.delay(&result, retries, 0.0));
            assert_eq!(Vec::from_iter(delays.map(|delay| delay.as_millis())), expected, "{retry:?} {result:?}");
        }
    }
}
