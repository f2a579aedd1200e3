//! The thresholds of `evictionHard` and `evictionSoft`. They decide when a node is under pressure, when pods are
//! evicted ([`crate::victim`] selects which), and how much is subtracted from allocatable.
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/>

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    MemoryAvailable,
    /// The available memory in the cgroup that contains all pods.
    AllocatableMemoryAvailable,
    NodefsAvailable,
    NodefsInodesFree,
    ImagefsAvailable,
    ImagefsInodesFree,
    PidAvailable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Memory,
    Disk,
    Pid,
}

impl Pressure {
    /// Returns the type of the Node condition that reports this pressure.
    pub fn condition_type(self) -> &'static str {
        match self {
            Pressure::Memory => "MemoryPressure",
            Pressure::Disk => "DiskPressure",
            Pressure::Pid => "PIDPressure",
        }
    }
}

/// The observed value of a signal, in bytes or as a count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SignalLevel {
    pub available: u64,
    pub capacity: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum ThresholdAmount {
    Absolute(u64),
    Percent(f64),
}

const SIGNAL_NAMES: [(&str, Signal); 7] = [
    ("memory.available", Signal::MemoryAvailable),
    ("allocatableMemory.available", Signal::AllocatableMemoryAvailable),
    ("nodefs.available", Signal::NodefsAvailable),
    ("nodefs.inodesFree", Signal::NodefsInodesFree),
    ("imagefs.available", Signal::ImagefsAvailable),
    ("imagefs.inodesFree", Signal::ImagefsInodesFree),
    ("pid.available", Signal::PidAvailable),
];

/// Upstream's default hard thresholds on Linux.
const DEFAULTS: [(&str, &str); 5] = [
    ("memory.available", "100Mi"),
    ("nodefs.available", "10%"),
    ("nodefs.inodesFree", "5%"),
    ("imagefs.available", "15%"),
    ("imagefs.inodesFree", "5%"),
];

/// Returns the thresholds that apply if `evictionHard` is not set. If it is set, the signals that it omits have none.
pub fn defaults() -> BTreeMap<String, String> {
    DEFAULTS.map(|(signal, amount)| (signal.to_owned(), amount.to_owned())).into()
}

/// An entry of `evictionHard` or `evictionSoft`, with its grace period and minimum reclaim.
#[derive(Debug, Clone, PartialEq)]
struct Threshold {
    signal: Signal,
    amount: ThresholdAmount,
    /// How long a soft threshold must be crossed before pods are evicted. `None` for a hard threshold.
    grace: Option<SignedDuration>,
    /// The minimum reclaim: how far above the threshold the signal must rise before evictions stop.
    reclaim: Option<ThresholdAmount>,
}

/// The eviction fields of a `KubeletConfiguration`.
#[derive(Debug, Clone, Default)]
pub struct Config<'a> {
    pub hard: Option<&'a BTreeMap<String, String>>,
    pub soft: Option<&'a BTreeMap<String, String>>,
    pub soft_grace: BTreeMap<String, Duration>,
    pub minimum_reclaim: Option<&'a BTreeMap<String, String>>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Thresholds(Vec<Threshold>);

/// A threshold that is crossed and requires evictions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrossedThreshold {
    pub signal: Signal,
    pub threshold: u64,
    pub available: u64,
    pub soft: bool,
}

/// The state of the thresholds between two observations.
#[derive(Debug, Clone, Default)]
pub struct ThresholdState {
    /// When each threshold was first crossed, by signal and whether it is soft.
    crossed_since: BTreeMap<(Signal, bool), Timestamp>,
    /// The thresholds that currently cause evictions. Only they apply their minimum reclaim.
    met: BTreeSet<(Signal, bool)>,
    /// When each pressure was last observed.
    last_observed: BTreeMap<Pressure, Timestamp>,
}

impl Thresholds {
    pub fn parse(config: &Config) -> Result<Thresholds, String> {
        let mut all = Vec::<Threshold>::new();
        for (name, text) in config.hard.into_iter().flatten() {
            all.extend(parse_threshold(name, text, None, config).map_err(|e| format!("evictionHard: {e}"))?);
        }
        // The hard threshold of `memory.available` also applies to the pods' cgroup, unless that has its own.
        let signal = Signal::AllocatableMemoryAvailable;
        if config.hard.is_some_and(|hard| !hard.contains_key(signal.name())) {
            let of_node = all.iter().find(|t| t.signal == Signal::MemoryAvailable).cloned();
            all.extend(of_node.map(|of_node| Threshold { signal, ..of_node }));
        }
        for (name, text) in config.soft.into_iter().flatten() {
            let grace = config.soft_grace.get(name).and_then(|grace| SignedDuration::try_from(*grace).ok());
            let missing =
                || format!("evictionSoftGracePeriod: a grace period is required for the evictionSoft signal {name}");
            let grace = grace.ok_or_else(missing)?;
            all.extend(parse_threshold(name, text, Some(grace), config).map_err(|e| format!("evictionSoft: {e}"))?);
        }
        all.sort_by_key(|t| (t.signal, t.grace.is_some()));
        Ok(Thresholds(all))
    }

    /// Returns the hard threshold, which is subtracted from allocatable so that pods can use all of that without
    /// pressure.
    pub fn hard_threshold(&self, signal: Signal, capacity: u64) -> u64 {
        let hard = self.0.iter().find(|t| t.signal == signal && t.grace.is_none());
        hard.map_or(0, |threshold| threshold.amount.of(capacity))
    }

    /// Returns the higher of the hard and the soft threshold, below which the node reports pressure.
    pub fn highest_threshold(&self, signal: Signal, capacity: u64) -> u64 {
        self.0.iter().filter(|t| t.signal == signal).map(|t| t.amount.of(capacity)).max().unwrap_or(0)
    }
}

/// Parses one threshold. As upstream, 0% and 100% disable it.
fn parse_threshold(
    name: &str,
    text: &str,
    grace: Option<SignedDuration>,
    config: &Config,
) -> Result<Option<Threshold>, String> {
    let found = SIGNAL_NAMES.iter().find(|(known, _)| *known == name);
    let (_, signal) = found.ok_or_else(|| format!("unsupported eviction signal {name}"))?;
    let reclaim = config.minimum_reclaim.and_then(|all| all.get(name)).map(|text| parse_amount(text));
    let reclaim = reclaim.transpose().map_err(|e| format!("evictionMinimumReclaim: {e}"))?;
    Ok(match parse_amount(text)? {
        ThresholdAmount::Absolute(0) => return Err(format!("eviction threshold {text} must be positive")),
        ThresholdAmount::Percent(off) if off == 0.0 || off == 100.0 => None,
        amount => Some(Threshold { signal: *signal, amount, grace, reclaim }),
    })
}

impl ThresholdState {
    /// Records an observation. Returns the pressure conditions that hold now or held within `transition`, and the
    /// thresholds that require evictions. Signals that are missing from `levels` are skipped.
    pub fn observe(
        &mut self,
        thresholds: &Thresholds,
        levels: &BTreeMap<Signal, SignalLevel>,
        transition: Duration,
        now: Timestamp,
    ) -> (Vec<Pressure>, Vec<CrossedThreshold>) {
        let mut due = Vec::new();
        for threshold in &thresholds.0 {
            let Some(level) = levels.get(&threshold.signal) else { continue };
            let key = (threshold.signal, threshold.grace.is_some());
            let extra = threshold.reclaim.filter(|_| self.met.contains(&key));
            let wanted = threshold.amount.of(level.capacity) + extra.map_or(0, |extra| extra.of(level.capacity));
            if level.available >= wanted {
                self.crossed_since.remove(&key);
                self.met.remove(&key);
                continue;
            }
            self.last_observed.insert(threshold.signal.pressure(), now);
            let since = *self.crossed_since.entry(key).or_insert(now);
            if threshold.grace.is_none_or(|grace| now.duration_since(since) >= grace) {
                self.met.insert(key);
                let (signal, available) = (threshold.signal, level.available);
                due.push(CrossedThreshold { signal, threshold: wanted, available, soft: key.1 });
            }
        }
        let transition = SignedDuration::try_from(transition).unwrap_or(SignedDuration::MAX);
        self.last_observed.retain(|_, at| *at == now || now.duration_since(*at) < transition);
        (self.pressures(), due)
    }

    /// Returns the pressure conditions at the last observation.
    pub fn pressures(&self) -> Vec<Pressure> {
        self.last_observed.keys().copied().collect()
    }
}

impl Signal {
    pub fn name(self) -> &'static str {
        SIGNAL_NAMES.iter().find(|(_, signal)| *signal == self).map_or("", |(name, _)| name)
    }

    fn pressure(self) -> Pressure {
        match self {
            Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable => Pressure::Memory,
            Signal::PidAvailable => Pressure::Pid,
            _ => Pressure::Disk,
        }
    }
}

impl ThresholdAmount {
    #[expect(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share")]
    fn of(self, capacity: u64) -> u64 {
        match self {
            ThresholdAmount::Absolute(amount) => amount,
            ThresholdAmount::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
        }
    }
}

fn parse_amount(text: &str) -> Result<ThresholdAmount, String> {
    if let Some(number) = text.strip_suffix('%') {
        let percent = f64::from_str(number).map_err(|_| format!("{text:?} is not a valid percentage"))?;
        return match percent {
            0.0..=100.0 => Ok(ThresholdAmount::Percent(percent)),
            _ => Err(format!("eviction percentage threshold {text} must be between 0% and 100%")),
        };
    }
    let quantity: api::quantity::Quantity = text.parse().map_err(|_| format!("{text:?} is not a valid quantity"))?;
    match u64::try_from(quantity.value()) {
        Ok(amount) => Ok(ThresholdAmount::Absolute(amount)),
        Err(_) => Err(format!("eviction threshold {text} must be positive")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    fn hard(config: &BTreeMap<String, String>) -> Result<Thresholds, String> {
        Thresholds::parse(&Config { hard: Some(config), ..Config::default() })
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    #[test]
    fn pressure_begins_below_the_threshold() {
        let check = |config: &[(&str, &str)], signal: Signal, available: u64, expected: &[Pressure]| {
            let thresholds = hard(&map(config)).expect("valid");
            let levels = [(signal, SignalLevel { available, capacity: 1000 })].into();
            let (pressures, due) = ThresholdState::default().observe(&thresholds, &levels, Duration::ZERO, at(0));
            assert_eq!(pressures, expected, "{config:?} {signal:?} {available}");
            assert_eq!(due.is_empty(), expected.is_empty());
        };
        check(&DEFAULTS, Signal::NodefsAvailable, 100, &[]);
        check(&DEFAULTS, Signal::NodefsAvailable, 99, &[Pressure::Disk]);
        check(&DEFAULTS, Signal::ImagefsAvailable, 149, &[Pressure::Disk]);
        check(&DEFAULTS, Signal::NodefsInodesFree, 49, &[Pressure::Disk]);
        check(&DEFAULTS, Signal::MemoryAvailable, 1 << 20, &[Pressure::Memory]);
        check(&DEFAULTS, Signal::MemoryAvailable, 100 << 20, &[]);
        check(&DEFAULTS, Signal::AllocatableMemoryAvailable, 1 << 20, &[Pressure::Memory]);
        let off = [("memory.available", "1Gi"), ("allocatableMemory.available", "0%")];
        check(&off, Signal::AllocatableMemoryAvailable, 0, &[]);
        check(&DEFAULTS, Signal::PidAvailable, 0, &[]);
        check(&[("pid.available", "5%")], Signal::PidAvailable, 49, &[Pressure::Pid]);
        check(&[("pid.available", "20")], Signal::PidAvailable, 20, &[]);
        check(&[("nodefs.available", "0%")], Signal::NodefsAvailable, 0, &[]);
        check(&[], Signal::MemoryAvailable, 0, &[]);
    }

    #[test]
    fn soft_thresholds_wait_and_pressure_lasts() {
        let (soft, reclaim) = (map(&[("memory.available", "100")]), map(&[("memory.available", "50")]));
        let soft_grace = BTreeMap::from([("memory.available".to_owned(), Duration::from_secs(30))]);
        let config = Config { soft: Some(&soft), soft_grace, minimum_reclaim: Some(&reclaim), hard: None };
        let thresholds = Thresholds::parse(&config).expect("valid");
        let mut watch = ThresholdState::default();
        let mut check = |second: i64, available: u64, pressed: bool, due: Option<u64>| {
            let levels = [(Signal::MemoryAvailable, SignalLevel { available, capacity: 1000 })].into();
            let (pressures, crossed) = watch.observe(&thresholds, &levels, Duration::from_secs(300), at(second));
            assert_eq!((!pressures.is_empty(), crossed.first().map(|c| c.threshold)), (pressed, due), "{second}");
        };
        check(0, 100, false, None);
        check(10, 99, true, None);
        check(40, 99, true, Some(100));
        check(50, 149, true, Some(150));
        check(60, 150, true, None);
        check(70, 149, true, None);
        check(349, 149, true, None);
        check(350, 149, false, None);
        check(360, 99, true, None);
        check(370, 120, true, None);
        check(400, 120, true, None);
        assert!(
            Thresholds::parse(&Config { soft: Some(&soft), ..Config::default() }).is_err_and(|e| e.contains("Grace"))
        );
    }

    #[test]
    fn a_lasting_shortage_does_not_hide_another() {
        let signals = [Signal::NodefsAvailable, Signal::NodefsInodesFree];
        let levels = signals.map(|signal| (signal, SignalLevel { available: 0, capacity: 1000 })).into();
        let (_, due) =
            ThresholdState::default().observe(&hard(&defaults()).expect("valid"), &levels, Duration::ZERO, at(0));
        assert_eq!(Vec::from_iter(due.iter().map(|crossed| crossed.signal)), signals);
    }

    #[test]
    fn hard_thresholds_reduce_allocatable() {
        let thresholds = hard(&defaults()).expect("valid");
        assert_eq!(thresholds.hard_threshold(Signal::MemoryAvailable, 1 << 30), 100 << 20);
        assert_eq!(thresholds.hard_threshold(Signal::NodefsAvailable, 1000), 100);
        assert_eq!(thresholds.hard_threshold(Signal::PidAvailable, 1000), 0);
    }

    #[test]
    fn bad_thresholds() {
        let check = |signal: &str, text: &str, expected: &str| {
            let error = hard(&map(&[(signal, text)])).expect_err("refused");
            assert!(error.contains(expected), "{error}");
        };
        check("disk.available", "1Gi", "unsupported eviction signal disk.available");
        check("memory.available", "0", "must be positive");
        check("memory.available", "-1Gi", "must be positive");
        check("memory.available", "lots", "is not a valid quantity");
        check("nodefs.available", "101%", "between 0% and 100%");
        check("nodefs.available", "-1%", "between 0% and 100%");
        check("nodefs.available", "NaN%", "between 0% and 100%");
        check("nodefs.available", "x%", "is not a valid percentage");
    }

    #[test]
    fn a_minimum_reclaim_may_be_zero() {
        let (hard, reclaim) = (defaults(), map(&[("memory.available", "0Mi")]));
        Thresholds::parse(&Config { hard: Some(&hard), minimum_reclaim: Some(&reclaim), ..Config::default() })
            .expect("valid");
    }
}
