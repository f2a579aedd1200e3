//! The flags and background tasks of the mixed-version proxy.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use apiserver_extensions::aggregation::peers::{self, PeerProxy};
use apiserver_extensions::aggregation::{AggregationContext, Aggregator};
use apiserver_model::egress::Dialer;
use daemon::gates::Gates;
use daemon::metrics::Metrics;

pub const GATE: &str = "UnknownVersionInteroperabilityProxy";

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
#[group(id = "peers")]
pub struct Flags {
    /// CA file used to verify peer API servers. Enables proxying requests for resources that only a peer serves
    #[arg(long, requires = "proxy_client_cert_file")]
    peer_ca_file: Option<PathBuf>,
    /// IP address at which peer API servers reach this one. Defaults to --advertise-address
    #[arg(long)]
    peer_advertise_ip: Option<IpAddr>,
    /// Port at which peer API servers reach this one. Defaults to --secure-port
    #[arg(long)]
    peer_advertise_port: Option<NonZeroU16>,
}

impl Flags {
    fn is_any_set(&self) -> bool {
        *self != Self::default()
    }

    pub fn validate(&self, gates: &Gates) -> anyhow::Result<()> {
        ensure!(gates.is_on(GATE) || !self.is_any_set(), "the --peer-* flags require the {GATE} feature gate");
        Ok(())
    }

    pub fn proxy(
        &self,
        aggregated: &Aggregator,
        dialer: Dialer,
        metrics: &Metrics,
    ) -> anyhow::Result<Option<PeerProxy>> {
        let proxy = self.peer_ca_file.as_ref().map(|ca| PeerProxy::new(ca, aggregated, dialer, metrics));
        proxy.transpose().context("failed to load --peer-ca-file")
    }

    /// Advertises this server and discovers its peers. Returns only if no `--peer-*` flag is set.
    pub async fn run(&self, api: &dyn AggregationContext, proxy: Option<&PeerProxy>, advertised: SocketAddr) {
        if !self.is_any_set() {
            return;
        }
        let port = self.peer_advertise_port.map_or(advertised.port(), NonZeroU16::get);
        let own = SocketAddr::new(self.peer_advertise_ip.unwrap_or(advertised.ip()), port);
        let discover = async {
            if let Some(proxy) = proxy {
                Box::pin(proxy.discover(api, own)).await;
            }
        };
        tokio::join!(Box::pin(peers::advertise(api, own)), discover);
    }
}
