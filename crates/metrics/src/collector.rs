//! Asks kubelets when somebody wants to know, and remembers what they said: between two samples lies what was used. Nobody
//! is asked while nobody wants to know.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use client::kube::Client;
use http::Request;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use crate::sample::Sample;

/// A younger sample is as good as a new one.
const FRESH: SignedDuration = SignedDuration::from_secs(10);
/// What was used since an older one says little of now.
const STALE: SignedDuration = SignedDuration::from_secs(90);
/// Between the first two.
const FIRST_WINDOW: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(5);

/// The later one is the second.
pub type Window = (Arc<Sample>, Arc<Sample>);

pub struct Collector {
    client: Client,
    /// Who wants to know of the same node waits for the same answer.
    nodes: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Option<Window>>>>>,
}

impl Collector {
    /// The client sends to whole URLs.
    pub fn new(client: Client) -> Self {
        Self { client, nodes: Mutex::default() }
    }

    /// `None` when the node does not answer.
    pub async fn window(&self, node: &str, url: &str) -> Option<Window> {
        let known = self.nodes.lock().entry(node.to_owned()).or_default().clone();
        let mut known = known.lock().await;
        match self.newer(known.as_ref(), url).await {
            Ok(window) => {
                *known = Some(window.clone());
                Some(window)
            }
            Err(error) => {
                tracing::warn!(node, "{error:#}");
                None
            }
        }
    }

    async fn newer(&self, known: Option<&Window>, url: &str) -> anyhow::Result<Window> {
        let age = |sample: &Sample| Timestamp::now().duration_since(sample.at);
        match known {
            Some(window) if age(&window.1) < FRESH => Ok(window.clone()),
            Some((earlier, last)) if age(last) < STALE => {
                let next = self.ask(url).await?;
                Ok((Arc::new(last.baseline(earlier, &next)), next))
            }
            _ => {
                let first = self.ask(url).await?;
                tokio::time::sleep(FIRST_WINDOW).await;
                Ok((first, self.ask(url).await?))
            }
        }
    }

    async fn ask(&self, url: &str) -> anyhow::Result<Arc<Sample>> {
        let request = Request::get(url).body(Vec::new())?;
        let answered = tokio::time::timeout(PATIENCE, self.client.request_text(request)).await;
        let text = answered.context("no answer")?;
        let text = text.with_context(|| format!("cannot read {url}"))?;
        Ok(Arc::new(Sample::parse(&text, Timestamp::now())))
    }

    /// Forgets nodes that are no more.
    pub fn retain(&self, is_there: impl Fn(&str) -> bool) {
        self.nodes.lock().retain(|node, _| is_there(node));
    }
}
