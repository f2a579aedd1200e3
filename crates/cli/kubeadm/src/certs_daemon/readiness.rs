//! The readiness probe of this host's kube-dns.

use std::sync::Arc;
use std::time::Duration;

use host_setup::rest::Api;
use host_setup::system::retry;

use crate::addons::{self, ProbeResult, Readiness};
use crate::config::Host;
use crate::daemons;
use crate::health::HealthEndpoint;

const PERIOD: Duration = Duration::from_secs(1);
/// The number of consecutive failures that make it unready. A restart causes fewer.
const FAILURE_THRESHOLD: u32 = 3;
/// How long a change is retried before it is left to the main loop of kube-certs.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes in the background. Stores each change in `result`, publishes it, and calls `changed`.
pub fn probe(host: &Host, result: Arc<ProbeResult>, changed: impl Fn() + Send + 'static) {
    let (server, domain) = (host.address_with_port(53), host.cluster.networking.dns_domain.clone());
    let (health_endpoint, host) = (health_endpoint(host), host.clone());
    std::thread::spawn(move || {
        let (mut failures, mut last) = (0_u32, None);
        loop {
            let resolved = crate::doctor::dns::resolve_api(server.ip(), server, &domain);
            failures = if resolved.is_ok() { 0 } else { failures.saturating_add(1) };
            let now = match failures {
                0 if health_endpoint.as_ref().is_some_and(|it| it.returns_server_error("/readyz")) => {
                    Some(Readiness::Terminating)
                }
                0 => Some(Readiness::Ready),
                FAILURE_THRESHOLD.. => Some(Readiness::Down),
                _ => last,
            };
            if std::mem::replace(&mut last, now) != now {
                tracing::info!(
                    state = ?now,
                    error = resolved.err().map(|error| format!("{error:#}")),
                    "kube-dns readiness changed"
                );
                *result.lock().expect("the lock is not poisoned") = now;
                // On a busy host, the main loop can take longer than kube-dns keeps answering after SIGTERM.
                let (host, result) = (host.clone(), result.clone());
                let publish = move || addons::publish_readiness(&host.api()?, &host, &result);
                std::thread::spawn(|| retry(PUBLISH_TIMEOUT, publish).unwrap_or_default());
                changed();
            }
            std::thread::sleep(PERIOD);
        }
    });
}

fn health_endpoint(host: &Host) -> Option<Api> {
    let health = HealthEndpoint::of(daemons::of(host).find(|daemon| daemon.name == "kube-dns")?, host)?;
    Api::anonymous(&health.url(health.default_address)).ok()
}
