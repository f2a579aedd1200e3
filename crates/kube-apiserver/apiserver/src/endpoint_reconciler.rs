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
    // A string, so that a configuration with an invalid count still starts after an upgrade.
    #[arg(long, value_name = "COUNT", default_value = "1")]
    pub apiserver_count: String,
}

impl Flags {
    /// Returns the reconciler. An invalid count is only a warning.
    pub fn selected(&self) -> EndpointReconciler {
        match self.endpoint_reconciler_type {
            Type::Lease => EndpointReconciler::Lease,
            Type::MasterCount => {
                let warn = |error: &_| tracing::warn!(%error, "invalid --apiserver-count; using 1");
                let count = self.apiserver_count.parse::<NonZeroUsize>().inspect_err(warn);
                EndpointReconciler::MasterCount(count.unwrap_or(NonZeroUsize::MIN))
            }
            Type::None => EndpointReconciler::None,
        }
    }
}
