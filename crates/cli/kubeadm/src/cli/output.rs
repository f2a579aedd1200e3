//! Output as a table, JSON or YAML.

use jiff::SignedDuration;
use serde_json::Value;

pub const API_VERSION: &str = "output.kubeadm.k8s.io/v1alpha3";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Text,
    Json,
    Yaml,
}

#[derive(Debug, clap::Args)]
pub struct Output {
    /// Output format
    #[arg(long, short, default_value = "text")]
    output: Format,
}

impl Output {
    pub fn print(&self, objects: &[Value], text: impl FnOnce() -> String) {
        match self.output {
            Format::Text => print!("{}", text()),
            Format::Json => objects.iter().for_each(|object| println!("{object:#}")),
            Format::Yaml => print!("{}", Vec::from_iter(objects.iter().map(host_setup::yaml::render)).join("---\n")),
        }
    }
}

/// Formats a remaining time in its largest unit.
pub fn remaining_time(time: SignedDuration) -> String {
    let units = [(365 * 86_400, 'y'), (86_400, 'd'), (3600, 'h'), (60, 'm'), (1, 's')];
    let unit = units.into_iter().find(|(seconds, _)| time.as_secs() >= *seconds);
    unit.map_or_else(|| "<invalid>".to_owned(), |(seconds, unit)| format!("{}{unit}", time.as_secs() / seconds))
}
