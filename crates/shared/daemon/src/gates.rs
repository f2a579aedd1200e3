//! Parses `--feature-gates`.
//! https://kubernetes.io/docs/reference/command-line-tools-reference/feature-gates/

use std::collections::{BTreeMap, BTreeSet};

use features::{Features, Gate, Version};

use crate::telemetry::warn_once;

const TABLE: &str = include_str!("../data/feature-gates.txt");

/// A section of the gate table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GateSupport {
    On,
    Off,
    Optional,
    Ignored,
}

fn table() -> impl Iterator<Item = (&'static str, GateSupport)> {
    let mut section = GateSupport::On;
    TABLE.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace).filter_map(move |word| {
        section = match word {
            "[on]" => GateSupport::On,
            "[off]" => GateSupport::Off,
            "[optional]" => GateSupport::Optional,
            "[ignored]" => GateSupport::Ignored,
            name => return Some((name, section)),
        };
        None
    })
}

fn support(name: &str) -> Option<GateSupport> {
    table().find(|(gate, _)| *gate == name).map(|(_, support)| support)
}

/// Whether daemons accept either value of a gate and ignore it.
pub fn has_no_effect(name: &str) -> bool {
    support(name) == Some(GateSupport::Ignored)
}

/// Splits `Name=true,Other=false`. The last value of a gate wins.
fn parse_pairs(text: &str) -> Result<BTreeMap<&str, bool>, String> {
    let mut values = BTreeMap::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or_else(|| format!("missing bool value for {pair}"))?;
        let value =
            gosyntax::boolean(value.trim()).ok_or_else(|| format!("invalid value of {pair}: use true or false"))?;
        values.insert(name.trim(), value);
    }
    Ok(values)
}

/// Checks the value of a gate that this daemon cannot switch. Returns the warning to log, if any.
fn check(name: &str, value: bool) -> Result<Option<String>, String> {
    let refuse = |reason| Err(format!("cannot set feature gate {name} to {value}: {reason}"));
    match (support(name), value) {
        (Some(GateSupport::On), false) => refuse("the feature is always enabled"),
        (Some(GateSupport::Off), true) => refuse("the feature is not implemented"),
        (Some(GateSupport::Ignored), _) => Ok(Some(format!("feature gate {name} has no effect"))),
        (Some(_), _) => Ok(None),
        (None, _) if name == "AllBeta" => refuse("beta features cannot be switched together"),
        (None, _) => Err(format!("unrecognized feature gate: {name}")),
    }
}

/// The gates that are on, and the values that were given for those whose default depends on the version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates(BTreeSet<&'static str>, BTreeMap<Gate, bool>);

impl Gates {
    /// Parses `Name=true,Other=false`. `known` are the gates that this daemon has.
    pub fn parse(text: &str, known: &[&'static str]) -> Result<Self, String> {
        let supported = || if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let mut on = BTreeSet::new();
        for (name, value) in parse_pairs(text)? {
            let gate = known.iter().find(|gate| **gate == name);
            let gate =
                gate.ok_or_else(|| format!("unrecognized feature gate: {name}; supported gates: {}", supported()))?;
            on.extend(value.then_some(*gate));
        }
        Ok(Self(on, BTreeMap::new()))
    }

    /// Reads the gates of a Kubernetes daemon. `switchable` gates take either value and start at upstream's default.
    /// Every [`Gate`] also takes either value; see [`Gates::features`]. Other gates are checked against `data/feature-gates.txt`.
    pub fn parse_kubernetes_gates(text: &str, switchable: &[&'static str]) -> Result<Self, String> {
        let mut values = parse_pairs(text)?;
        let is_on = |gate: &&str| values.remove(*gate).unwrap_or_else(|| support(gate) == Some(GateSupport::On));
        let on = switchable.iter().copied().filter(is_on).collect();
        let given = Gate::all().filter_map(|gate| Some((gate, values.remove(gate.name())?))).collect();
        for (name, value) in values {
            check(name, value)?.into_iter().for_each(warn_once);
        }
        Ok(Self(on, given))
    }

    /// Returns the defaults of `version`, overridden by the given values.
    pub fn features(&self, version: Version) -> Features {
        self.1.iter().fold(Features::of(version), |features, (gate, is_on)| features.with(*gate, *is_on))
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.0.contains(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_counts_and_unknown_gates_are_refused() {
        let on = |text| Gates::parse(text, &["A", "B"]).map(|gates| (gates.is_on("A"), gates.is_on("B")));
        assert_eq!(on(""), Ok((false, false)));
        assert_eq!(on("A=true, B=true,A=false"), Ok((false, true)));
        assert_eq!(on("C=true"), Err("unrecognized feature gate: C; supported gates: A, B".into()));
        assert_eq!(on("A=True,B=0"), Ok((true, false)));
        assert_eq!(on("A"), Err("missing bool value for A".into()));
    }

    #[test]
    fn upstream_gates_are_accepted_ignored_or_refused_by_name() {
        let error = |text| Gates::parse_kubernetes_gates(text, &[]).err();
        assert_eq!(error("SidecarContainers=true,KMSv1=false,GangScheduling=true,EventedPLEG=true"), None);
        assert_eq!(error("WatchList=false,WatchList=true"), None);
        for (text, expected) in [
            ("KMSv1=true", "cannot set feature gate KMSv1 to true: the feature is not implemented"),
            ("WatchList=0", "cannot set feature gate WatchList to false: the feature is always enabled"),
            ("Removed=true", "unrecognized feature gate: Removed"),
        ] {
            assert_eq!(error(text).as_deref(), Some(expected));
        }
        assert_eq!(check("EventedPLEG", true), Ok(Some("feature gate EventedPLEG has no effect".into())));
    }

    #[test]
    fn switchable_gates_start_at_the_upstream_default() {
        let on =
            |text| Gates::parse_kubernetes_gates(text, &["WatchList", "KMSv1"]).map(|gates| Vec::from_iter(gates.0));
        assert_eq!(on(""), Ok(vec!["WatchList"]));
        assert_eq!(on("WatchList=false,KMSv1=true"), Ok(vec!["KMSv1"]));
    }

    #[test]
    fn given_values_override_the_defaults_of_the_version() {
        let gates = Gates::parse_kubernetes_gates("SELinuxMount=false,MemoryQoS=true", &[]).expect("valid");
        let on = |version| {
            [Gate::SELinuxMount, Gate::MemoryQoS, Gate::HPAScaleToZero].map(|it| gates.features(version).is_on(it))
        };
        assert_eq!([on(Version::V1_36), on(Version::V1_37)], [[false, true, false], [false, true, true]]);
    }

    #[test]
    fn each_gate_is_listed_once() {
        let mut seen = BTreeSet::from_iter(Gate::all().map(Gate::name));
        for (name, _) in table() {
            assert!(name.chars().all(char::is_alphanumeric) && seen.insert(name), "{name}");
        }
    }
}
