//! Scrapes kubelets on demand and keeps their last samples, because CPU usage is the difference between two samples.
//! Nothing is scraped while there are no requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use client::kube::Client;
use client::kube::client::Body;
use http::Request;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::sample::Sample;

/// A sample that is younger than this is reused.
const MAX_REUSE_AGE: SignedDuration = SignedDuration::from_secs(10);
/// A sample that is older than this is too old to be the baseline for current usage.
const MAX_BASELINE_AGE: SignedDuration = SignedDuration::from_secs(90);
const FIRST_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size limit of a kubelet's response, which is enough for thousands of containers.
const MAX_ANSWER_BYTES: usize = 8 << 20;

/// Two samples, of which the second is the later.
pub type SamplePair = (Arc<Sample>, Arc<Sample>);

pub struct Collector {
    client: Client,
    nodes: Mutex<HashMap<String, Arc<Kubelet>>>,
}

struct Kubelet {
    client: Client,
    /// The last two samples. Concurrent requests for one node wait on this lock and share a scrape.
    last_window: tokio::sync::Mutex<Option<SamplePair>>,
    /// The time of the last scrape, if it failed.
    failed: Mutex<Option<Instant>>,
}

impl Collector {
    /// The client must accept absolute URLs.
    pub fn new(client: Client) -> Self {
        Self { client, nodes: Mutex::default() }
    }

    /// Returns `None` if the kubelet does not respond. One that failed recently is scraped again in the background,
    /// without waiting.
    pub async fn node_samples(&self, node: &str, url: &str) -> Option<SamplePair> {
        let new =
            || Arc::new(Kubelet { client: self.client.clone(), last_window: None.into(), failed: Mutex::default() });
        let kubelet = self.nodes.lock().entry(node.to_owned()).or_insert_with(new).clone();
        if !kubelet.has_failed_within(MAX_BASELINE_AGE) {
            return kubelet.latest_samples(node, url).await;
        }
        if kubelet.last_window.try_lock().is_ok() {
            let (node, url) = (node.to_owned(), url.to_owned());
            tokio::spawn(async move { kubelet.latest_samples(&node, &url).await });
        }
        None
    }

    pub fn retain_nodes(&self, exists: impl Fn(&str) -> bool) {
        self.nodes.lock().retain(|node, _| exists(node));
    }
}

impl Kubelet {
    fn has_failed_within(&self, time: SignedDuration) -> bool {
        self.failed.lock().is_some_and(|at| at.elapsed() < time.unsigned_abs())
    }

    async fn latest_samples(&self, node: &str, url: &str) -> Option<SamplePair> {
        let mut last_window = self.last_window.lock().await;
        if self.has_failed_within(MAX_REUSE_AGE) {
            return None;
        }
        let newer = self.refresh(last_window.as_ref(), url).await;
        *self.failed.lock() = newer.is_err().then(Instant::now);
        match newer {
            Ok(window) => {
                *last_window = Some(window.clone());
                Some(window)
            }
            Err(error) => {
                tracing::warn!(node, "failed to scrape kubelet metrics: {error:#}");
                None
            }
        }
    }

    async fn refresh(&self, last_window: Option<&SamplePair>, url: &str) -> anyhow::Result<SamplePair> {
        // The difference is negative after the clock has been set back.
        let age = |sample: &Sample| Timestamp::now().duration_since(sample.at).abs();
        match last_window {
            Some(window) if age(&window.1) < MAX_REUSE_AGE => Ok(window.clone()),
            Some((earlier, last)) if age(last) < MAX_BASELINE_AGE => {
                let next = self.scrape(url).await?;
                Ok((Arc::new(last.baseline(earlier, &next)), next))
            }
            _ => {
                let first = self.scrape(url).await?;
                tokio::time::sleep(FIRST_SAMPLE_INTERVAL).await;
                Ok((first, self.scrape(url).await?))
            }
        }
    }

    async fn fetch_metrics_text(&self, url: &str) -> anyhow::Result<String> {
        let request = Request::get(url).body(Body::from(Vec::<u8>::new()))?;
        let (head, body) = self.client.send(request).await?.into_parts();
        let text = client::read_limited_text(body, MAX_ANSWER_BYTES).await?;
        anyhow::ensure!(head.status.is_success(), "{}: {text:.200}", head.status);
        Ok(text)
    }

    async fn scrape(&self, url: &str) -> anyhow::Result<Arc<Sample>> {
        let answered = tokio::time::timeout(SCRAPE_TIMEOUT, self.fetch_metrics_text(url)).await;
        let text = answered.context("request timed out")?;
        let text = text.with_context(|| format!("GET {url}"))?;
        Ok(Arc::new(Sample::parse(&text, Timestamp::now())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_kubelet_delays_only_one_request() {
        let begun = Instant::now();
        let back = begun + 4 * SCRAPE_TIMEOUT;
        let service = tower::service_fn(move |_: Request<Body>| async move {
            tokio::time::sleep_until(back).await;
            http::Response::builder().body(Body::from(Vec::<u8>::new()))
        });
        let collector = Collector::new(Client::new(service, "default"));
        let scrape = || collector.node_samples("n", "https://n/metrics/resource");
        assert_eq!(futures::future::join(scrape(), scrape()).await, (None, None));
        assert!(begun.elapsed() < 2 * SCRAPE_TIMEOUT);
        tokio::time::sleep_until(back).await;
        assert!(scrape().await.is_none(), "nobody waits for the next try");
        tokio::time::sleep(SCRAPE_TIMEOUT).await;
        assert!(scrape().await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_bounded() {
        let service = tower::service_fn(|_: Request<Body>| async {
            http::Response::builder().body(Body::from(vec![b'#'; MAX_ANSWER_BYTES + 1]))
        });
        let collector = Collector::new(Client::new(service, "default"));
        assert!(collector.node_samples("n", "https://n/metrics/resource").await.is_none());
    }
}
