//! Decides how long to wait for pods' ports, so that slow ones neither stall a scan nor hide closed ones.

use std::time::Duration;

use diagnosis::ConnectResult::{self, Refused, Silent, TimedOut};

const FIRST_WAIT: Duration = Duration::from_secs(2);
const LATER_WAIT: Duration = Duration::from_secs(1);
/// This is long enough to see a refused connection, because the kernel refuses at once.
const SHORT_WAIT: Duration = Duration::from_millis(200);
const CONFIRMATION_WAIT: Duration = Duration::from_secs(3);
/// After this many timeouts, all waits are short.
const TIMEOUTS_BEFORE_SHORT_WAIT: usize = 10;
const MAX_TIMEOUTS: usize = 100;
/// A port that is normally closed. A refused connection to it shows that the pod is reachable.
const UNUSED_PORT: u16 = 1;

/// Connects to a port of one pod, with HTTP or else TLS, and waits at most the given time.
type ConnectFn<'a> = &'a dyn Fn(u16, bool, Duration) -> Result<ConnectResult, String>;

#[derive(Default)]
pub struct PortProber {
    timeouts: usize,
    /// Whether any pod has answered. Some API servers have no route to pods, so every connection times out.
    has_route: bool,
}

impl PortProber {
    pub fn check(&mut self, port: u16, is_http: bool, attempt: ConnectFn<'_>) -> Result<ConnectResult, String> {
        let wait = match self.timeouts {
            0 => FIRST_WAIT,
            MAX_TIMEOUTS.. => return Err(format!("{MAX_TIMEOUTS} ports did not respond; name a Service")),
            1..TIMEOUTS_BEFORE_SHORT_WAIT if self.has_route => LATER_WAIT,
            _ => SHORT_WAIT,
        };
        let result = attempt(port, is_http, wait)?;
        if result != TimedOut {
            self.has_route = true;
            return Ok(result);
        }
        self.timeouts += 1;
        if !is_http || wait == SHORT_WAIT || attempt(UNUSED_PORT, false, 2 * SHORT_WAIT) != Ok(Refused) {
            return Ok(TimedOut);
        }
        self.has_route = true;
        // A server with a slow or endless page still rejects a TLS handshake at once.
        attempt(port, false, CONFIRMATION_WAIT).map(|result| if result == TimedOut { Silent } else { result })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_pods_cost_little_and_hide_no_closed_port() {
        let (mut ports, waited) = (PortProber::default(), std::cell::Cell::new(Duration::ZERO));
        for _ in 0..10 {
            let result = ports.check(80, true, &|_, _, wait| {
                waited.update(|sum| sum + wait);
                Ok(TimedOut)
            });
            assert_eq!(result, Ok(TimedOut));
        }
        assert!(waited.get() < Duration::from_secs(5));
        assert_eq!(ports.check(80, true, &|_, _, _| Ok(Refused)), Ok(Refused));
    }

    #[test]
    fn a_slow_page_is_not_a_hung_server() {
        for (handshake, expected) in [(TimedOut, Silent), (ConnectResult::Accepted, ConnectResult::Accepted)] {
            let attempt = |port, is_http, _| {
                Ok(match (port, is_http) {
                    (80, true) => TimedOut,
                    (80, false) => handshake,
                    _ => Refused,
                })
            };
            assert_eq!(PortProber::default().check(80, true, &attempt), Ok(expected));
        }
    }
}
