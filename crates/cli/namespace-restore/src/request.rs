//! The command's arguments.

use clap::Args;

/// The arguments of `restore-namespace`.
#[derive(Debug, Default, Args)]
pub struct Options {
    /// Namespace to restore, or that of the PVC
    #[arg(value_parser = namespace_name)]
    pub namespace: String,
    /// Restore only this PVC
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    pub(crate) pvc: Option<String>,
    /// Name of the new namespace or, with --pvc, of the new PVC [default: the former name]
    #[arg(long = "as", value_name = "NEW_NAME", value_parser = object_name)]
    pub(crate) new_name: Option<String>,
    /// Deleted or Released volume for the PVC, or a volume backup as PV_NAME@NUMBER [default: the volume that it was last
    /// bound to]
    #[arg(long, value_name = "PV_NAME", requires = "pvc", value_parser = volume_name)]
    pub(crate) volume: Option<String>,
    /// Also restore PVCs whose data is gone, with new and empty volumes, and the workloads that need them
    #[arg(long, conflicts_with = "volume")]
    pub(crate) allow_empty_volumes: bool,
    /// Print the plan without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Restore without prompting for confirmation
    #[arg(long, short)]
    pub(crate) force: bool,
}

impl Options {
    /// The namespace in which objects are created.
    pub(crate) fn target(&self) -> &str {
        self.new_name.as_deref().filter(|_| self.pvc.is_none()).unwrap_or(&self.namespace)
    }
}

pub fn namespace_name(text: &str) -> Result<String, &'static str> {
    let is_valid = api::names::dns_1123_label(text).is_empty();
    is_valid.then(|| text.to_owned()).ok_or("a namespace name must be a lowercase RFC 1123 label")
}

fn object_name(text: &str) -> Result<String, &'static str> {
    let is_valid = api::names::dns_1123_subdomain(text).is_empty();
    is_valid.then(|| text.to_owned()).ok_or("the name must be a lowercase RFC 1123 subdomain")
}

fn volume_name(text: &str) -> Result<String, &'static str> {
    let name = text.split_once('@').filter(|(_, number)| number.parse::<u64>().is_ok()).map_or(text, |(name, _)| name);
    object_name(name).map(|_| text.to_owned())
}
