//! The rows of the comparison, and their medians, spread and ratios.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use super::Sizes;
use crate::control_plane::{PerDaemon, rounded};
use crate::measure::median;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Row {
    /// From starting the store until a controller creates the default ServiceAccount
    Start,
    /// Resident memory of the four daemons with one node
    IdleMemory,
    /// The anonymous part of that memory
    IdleAnonymousMemory,
    /// CPU of the four daemons with one node, in percent of a core
    IdleCpu,
    /// CPU time of the four daemons per pod; the pods name their node and stay Pending
    PodCreate,
    /// Resident memory of the four daemons with those pods
    Memory,
    /// The anonymous part of that memory
    AnonymousMemory,
    /// A consistent, uncompressed list of those pods
    ListJson,
    /// The same list as protobuf
    ListProtobuf,
    /// The same list as a Table
    ListTable,
    /// From patching a pod until the last watcher has the event
    WatchFanOut,
    /// CPU time of the four daemons above idle, per Lease renewal of separately connected nodes
    LeaseRenewal,
    /// Resident memory that each of those nodes adds to the four daemons
    NodeMemory,
    /// The anonymous part of that memory
    NodeAnonymousMemory,
    /// The p99 latency of those nodes' Lease renewals
    LeaseP99,
    /// CPU time of the API server per Service event that it delivers to a separately connected node
    WatchEvent,
    /// Server-side applies that each change a label of a Deployment
    Apply,
    /// Creates of a custom resource with CEL rules
    Httproute,
    /// From creating the first pod until all are bound
    Scheduling,
    /// The same, with three running pods to preempt for each
    Preemption,
    /// A rolling update of all Deployments at once
    Rollout,
    /// CPU time of the four daemons per CRD; the details compare the CRDs after the 100th with the last ones
    CrdCreate,
    /// The slowest first write to one of those kinds
    CrdFirstWrite,
    /// CPU time of the four daemons per created Certificate
    CustomCreate,
    /// The same per merge patch of a Certificate's status
    CustomStatus,
    /// The same per renewal of 30 leader election Leases
    LeaderRenewal,
    /// The same per first read of a group's OpenAPI v3 document
    OpenapiDocument,
    /// The same per later read
    OpenapiReread,
    /// Resident memory of the four daemons after all that
    CrdMemory,
    /// The anonymous part of that memory
    CrdAnonymousMemory,
    /// CPU time of the four daemons per created Helm release Secret
    SecretCreate,
    /// The same per upgrade, which creates, updates and deletes a Secret
    HelmUpgrade,
    /// Resident memory of the four daemons with the CRDs and the Secrets
    HelmMemory,
    /// The anonymous part of that memory
    HelmAnonymousMemory,
    /// CPU time of the four daemons per custom resource that one of four clients creates, among --crds kinds
    SpreadCreate,
    /// The same per merge patch of a status
    SpreadStatus,
    /// The same per Secret of 130 kB
    SpreadSecret,
}

impl Row {
    pub fn name(self) -> String {
        json!(self).as_str().unwrap_or_default().to_owned()
    }

    fn unit(self) -> &'static str {
        match self {
            Row::Start | Row::Rollout => "s",
            Row::IdleMemory | Row::IdleAnonymousMemory | Row::Memory | Row::AnonymousMemory => "MiB",
            Row::CrdMemory | Row::CrdAnonymousMemory | Row::HelmMemory | Row::HelmAnonymousMemory => "MiB",
            Row::NodeMemory | Row::NodeAnonymousMemory => "KiB",
            Row::WatchEvent => "µs",
            Row::IdleCpu => "%",
            Row::PodCreate
            | Row::LeaseRenewal
            | Row::ListJson
            | Row::ListProtobuf
            | Row::ListTable
            | Row::WatchFanOut
            | Row::LeaseP99
            | Row::CrdCreate
            | Row::CrdFirstWrite
            | Row::CustomCreate
            | Row::CustomStatus
            | Row::LeaderRenewal
            | Row::OpenapiDocument
            | Row::OpenapiReread
            | Row::SecretCreate
            | Row::SpreadCreate
            | Row::SpreadStatus
            | Row::SpreadSecret
            | Row::HelmUpgrade => "ms",
            Row::Apply | Row::Httproute => "writes/s",
            Row::Scheduling | Row::Preemption => "pods/s",
        }
    }

    fn label(self, sizes: &Sizes) -> String {
        let Sizes { pods, watchers, deployments, crds, releases, .. } = sizes;
        match self {
            Row::Start => "Start to first controller action".into(),
            Row::IdleMemory => "Idle memory".into(),
            Row::IdleCpu => "Idle CPU".into(),
            Row::PodCreate => "CPU per pod create".into(),
            Row::Memory => format!("Memory with {pods} pods"),
            Row::ListJson => format!("List {pods} pods, JSON"),
            Row::ListProtobuf => format!("List {pods} pods, protobuf"),
            Row::ListTable => format!("List {pods} pods, Table"),
            Row::WatchFanOut => format!("Event to {watchers} watchers"),
            Row::IdleAnonymousMemory => "Idle memory, anonymous".into(),
            Row::AnonymousMemory => format!("Anonymous with {pods} pods"),
            Row::LeaseRenewal => "CPU per Lease renewal".into(),
            Row::NodeMemory => "Memory per node".into(),
            Row::NodeAnonymousMemory => "Memory per node, anonymous".into(),
            Row::WatchEvent => "CPU per watch event".into(),
            Row::Apply => "Server-side apply".into(),
            Row::Httproute => "HTTPRoute create".into(),
            Row::LeaseP99 => "p99 of a Lease renewal".into(),
            Row::Scheduling => "Scheduling".into(),
            Row::Preemption => "Preemption".into(),
            Row::Rollout => format!("Rollout of {deployments} Deployments"),
            Row::CrdCreate => "CPU per CRD".into(),
            Row::CrdFirstWrite => "Slowest first write to a kind".into(),
            Row::CustomCreate => "CPU per custom resource".into(),
            Row::CustomStatus => "CPU per status patch".into(),
            Row::LeaderRenewal => "CPU per leader renewal".into(),
            Row::OpenapiDocument => "CPU per first OpenAPI read".into(),
            Row::OpenapiReread => "CPU per later OpenAPI read".into(),
            Row::CrdMemory => format!("Memory with {crds} CRDs"),
            Row::CrdAnonymousMemory => format!("Anonymous with {crds} CRDs"),
            Row::SecretCreate => "CPU per Helm Secret".into(),
            Row::SpreadCreate => format!("CPU per create, {crds} kinds"),
            Row::SpreadStatus => format!("CPU per patch, {crds} kinds"),
            Row::SpreadSecret => "CPU per 130 kB Secret".into(),
            Row::HelmUpgrade => "CPU per Helm upgrade".into(),
            Row::HelmMemory => format!("Memory with {releases} releases"),
            Row::HelmAnonymousMemory => format!("Anonymous with {releases} releases"),
        }
    }
}

/// One round's result for one row.
pub struct Figure {
    pub value: f64,
    /// Supporting numbers, in nested objects.
    pub details: Value,
}

impl Figure {
    pub fn total(parts: &PerDaemon<f64>) -> Self {
        Self { value: parts.values().sum(), details: json!(parts) }
    }
}

pub type Figures = BTreeMap<Row, Figure>;

#[derive(Serialize)]
struct RoundStatistics {
    #[serde(skip)]
    median: f64,
    rounds: Vec<f64>,
    /// The range of the rounds, as a fraction of their median.
    spread: f64,
    /// Dropped Events in each round, because a median would hide one bad round. Null if the daemons do not count them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    dropped_events: Vec<Value>,
    /// Events in each round that were dropped, or expected but not found in the API.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_events: Vec<u64>,
    medians: Value,
}

impl RoundStatistics {
    fn new(row: Row, rounds: &[Figures]) -> Self {
        let values = || rounds.iter().map(|figures| figures[&row].value);
        let details: Vec<_> = rounds.iter().map(|figures| &figures[&row].details).collect();
        let range = values().fold(f64::MIN, f64::max) - values().fold(f64::MAX, f64::min);
        Self {
            median: median(values()),
            rounds: values().map(rounded).collect(),
            spread: rounded(range / median(values())),
            dropped_events: details.iter().filter_map(|details| details.get("dropped_events").cloned()).collect(),
            missing_events: details.iter().filter_map(|details| details["missing_events"].as_u64()).collect(),
            medians: medians(&details),
        }
    }
}

/// Takes the median of each number in objects of the same shape. A number that any round lacks is null.
fn medians(rounds: &[&Value]) -> Value {
    if let Some(fields) = rounds[0].as_object() {
        let field = |name: &String| medians(&Vec::from_iter(rounds.iter().map(|round| &round[name])));
        return fields.keys().map(|name| (name, field(name))).collect();
    }
    let numbers: Option<Vec<f64>> = rounds.iter().map(|round| round.as_f64()).collect();
    numbers.map(|numbers| rounded(median(numbers.into_iter()))).into()
}

pub struct Comparison {
    row: Row,
    ours: RoundStatistics,
    peer: Option<RoundStatistics>,
}

impl Comparison {
    pub fn new(row: Row, ours: &[Figures], peer: &[Figures]) -> Self {
        Self {
            row,
            ours: RoundStatistics::new(row, ours),
            peer: (!peer.is_empty()).then(|| RoundStatistics::new(row, peer)),
        }
    }

    /// A control plane that lost Events did less work than the other, so the ratio would be unfair.
    pub fn stored_all_events(&self) -> bool {
        self.peer.iter().chain([&self.ours]).flat_map(|side| &side.missing_events).all(|missing| *missing == 0)
    }

    /// Above 1 if ours is better. `None` without a peer, or if a figure was too small to measure.
    fn ratio(&self) -> Option<f64> {
        let (ours, peer) = (self.ours.median, self.peer.as_ref()?.median);
        Some(if self.row.unit().ends_with("/s") { ours / peer } else { peer / ours })
            .filter(|ratio| ratio.is_normal() && ours > 0.0 && peer > 0.0)
    }

    pub fn line(&self) -> Value {
        json!({"bench": self.row, "unit": self.row.unit(), "ours": rounded(self.ours.median),
            "peer": self.peer.as_ref().map(|peer| rounded(peer.median)), "all_events_stored": self.stored_all_events(),
            "ratio": self.ratio().map(rounded), "details": {"ours": self.ours, "peer": self.peer}})
    }

    /// Returns the label and the ratio for the chart.
    pub(super) fn chart_bar(&self, sizes: &Sizes) -> Option<(String, f64)> {
        let [ours, peer] = [self.ours.median, self.peer.as_ref()?.median].map(|value| {
            let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
            format!("{value:.decimals$}")
        });
        Some((format!("{}: {ours} vs {peer} {}", self.row.label(sizes), self.row.unit()), self.ratio()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(row: Row, ours: [f64; 3], peer: [f64; 3]) -> Value {
        let round = |value: f64, dropped: Option<f64>| {
            Figures::from([(
                row,
                Figure { value, details: json!({"cpu": {"store": value}, "dropped_events": dropped}) },
            )])
        };
        Comparison::new(row, &ours.map(|value| round(value, Some(value))), &peer.map(|value| round(value, None))).line()
    }

    #[test]
    fn ratios_above_one_favor_ours() {
        assert_eq!(line(Row::Apply, [30.0, 10.0, 20.0], [5.0; 3])["ratio"], 4.0);
        assert_eq!(line(Row::Rollout, [30.0, 10.0, 20.0], [5.0; 3])["ratio"], 0.25);
        assert!(line(Row::IdleCpu, [0.0; 3], [5.0; 3])["ratio"].is_null());
    }

    #[test]
    fn one_round_with_missing_events_on_either_side_is_reported() {
        let round = |missing: u64| {
            Figures::from([(Row::Rollout, Figure { value: 1.0, details: json!({"missing_events": missing}) })])
        };
        let (complete, lossy) = ([0, 0, 0].map(round), [0, 7, 0].map(round));
        assert!(Comparison::new(Row::Rollout, &complete, &complete).stored_all_events());
        assert!(!Comparison::new(Row::Rollout, &complete, &lossy).stored_all_events());
        let alone = Comparison::new(Row::Rollout, &lossy, &[]).line();
        assert_eq!((&alone["all_events_stored"], &alone["ratio"]), (&json!(false), &Value::Null));
    }

    #[test]
    fn details_keep_the_spread_and_unknown_counts() {
        let details = &line(Row::Apply, [40.0, 10.0, 20.0], [5.0; 3])["details"];
        assert_eq!(details["ours"]["spread"], 1.5);
        assert_eq!(details["ours"]["dropped_events"], json!([40.0, 10.0, 20.0]));
        assert_eq!(details["peer"]["medians"], json!({"cpu": {"store": 5.0}, "dropped_events": null}));
    }
}
