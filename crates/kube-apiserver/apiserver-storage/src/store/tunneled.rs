//! An etcd client for egress proxies and Unix sockets. tonic's balancer accepts no connector, so this one replaces it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use apiserver_model::egress::Dialer;
use apiserver_model::unix_socket;
use etcd_client::{BalancedChannelBuilder, Client, ConnectOptions};
use http::{Request, Response, Uri};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::transport::channel::Change;
use tonic::transport::{Channel, Endpoint, Error};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt as _};

/// How long a member is skipped after a connection error, unless all others have failed too.
const BACKOFF: Duration = Duration::from_secs(30);

type Endpoints = mpsc::Sender<Change<Uri, Endpoint>>;

pub async fn connect(servers: &[String], options: ConnectOptions, dialer: &Dialer) -> anyhow::Result<Client> {
    let balancer = Arc::<RoundRobin>::default();
    // The client applies the options to each endpoint and reports it here.
    let (endpoints, mut reported) = mpsc::channel(servers.len().max(1));
    let builder = Builder(balancer.clone(), endpoints);
    let (urls, sockets): (Vec<_>, Vec<_>) = servers.iter().map(|server| split_socket(server)).unzip();
    let client = Client::connect_with_balanced_channel(urls, Some(options), builder).await?;
    let mut members = Vec::new();
    while let Ok(Change::Insert(_, endpoint)) = reported.try_recv() {
        let channel = match sockets[members.len()] {
            Some(path) => unix_socket::channel_with(&endpoint, path.into()),
            None => dialer.channel(&endpoint),
        };
        members.push(Member { channel, failed: Mutex::default() });
    }
    balancer.members.get_or_init(|| members);
    Ok(client)
}

/// Returns the URL to use in requests, and the path if the server is `unix://PATH`, or `unixs://PATH` with TLS.
pub fn split_socket(server: &str) -> (&str, Option<&str>) {
    match server.split_once("://") {
        Some(("unix", path)) => ("http://localhost", Some(path)),
        Some(("unixs", path)) => ("https://localhost", Some(path)),
        _ => (server, None),
    }
}

struct Builder(Arc<RoundRobin>, Endpoints);

impl BalancedChannelBuilder for Builder {
    type Error = Error;

    fn balanced_channel(self, _: usize) -> Result<(etcd_client::Channel, Endpoints), Error> {
        let Self(balancer, endpoints) = self;
        let service = tower::service_fn(move |request| balancer.clone().send(request)).map_err(BoxError::from);
        Ok((etcd_client::Channel::Custom(BoxCloneSyncService::new(service)), endpoints))
    }
}

#[derive(Default)]
struct RoundRobin {
    members: OnceLock<Vec<Member>>,
    next: AtomicUsize,
}

struct Member {
    channel: Channel,
    failed: Mutex<Option<Instant>>,
}

impl RoundRobin {
    fn pick(&self) -> &Member {
        let members = self.members.get().expect("set before the client is returned");
        let first = self.next.fetch_add(1, Ordering::Relaxed) % members.len();
        let is_usable = |member: &&Member| member.failed.lock().is_none_or(|time| time.elapsed() > BACKOFF);
        members[first..].iter().chain(members).find(is_usable).unwrap_or(&members[first])
    }

    async fn send(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Error> {
        let member = self.pick();
        let result = member.channel.clone().oneshot(request).await;
        *member.failed.lock() = result.is_err().then(Instant::now);
        result
    }
}
