//! The flags that select how the endpoints of the `kubernetes` Service are maintained.

use std::num::NonZeroUsize;

use apiserver_rest::bootstrap::control_plane::EndpointReconciler;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Type {
    Lease,
    MasterCount,
    None,
}

#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Flags {
    /// How the endpoints of the kubernetes Service are maintained. With none, another program must write them
    #[arg(long, value_name = "TYPE", default_value = "lease")]
    pub endpoint_reconciler_type: Type,
    /// Number of API servers, for --endpoint-reconciler-type=master-count
    #[arg(long, value_name = "COUNT", default_value = "1", value_parser = parse_server_count)]
    pub apiserver_count: NonZeroUsize,
}

fn parse_server_count(text: &str) -> Result<NonZeroUsize, String> {
    text.parse().map_err(|_| format!("--apiserver-count should be a positive number, but value '{text}' provided"))
}

impl Flags {
    pub fn reconciler(&self) -> EndpointReconciler {
        match self.endpoint_reconciler_type {
            Type::Lease => EndpointReconciler::Lease,
            Type::MasterCount => EndpointReconciler::MasterCount(self.apiserver_count),
            Type::None => EndpointReconciler::None,
        }
    }
}
