//! Migrates stored daemon settings whose values only releases up to 0.2.1 accepted.
//!
//! Each such value is replaced with a valid one that has the effect it had then. Valid values never change. Apply this
//! to stored settings only, so that new input gets the daemon's error.

use clap::Parser as _;
use jiff::SignedDuration;
use kubelet_config::flags::Flags;
use kubelet_config::settings::Settings;
use serde_json::{Map, Value, json};

/// `KubeletConfiguration` fields whose invalid values were ignored.
const IGNORED_IF_INVALID: [&str; 6] = [
    "enableSystemLogQuery",
    "makeIPTablesUtilChains",
    "memoryThrottlingFactor",
    "topologyManagerPolicyOptions",
    "topologyManagerScope",
    "tracing",
];

/// `KubeletConfiguration` fields for which `0` and `{}` meant unset, whatever their type.
const IGNORED_IF_ZERO: [&str; 7] = [
    "cpuCFSQuotaPeriod",
    "cpuManagerPolicyOptions",
    "memoryManagerPolicy",
    "memoryReservationPolicy",
    "memorySwap",
    "reservedMemory",
    "topologyManagerPolicy",
];

/// Rewrites a duration such as `PT90S` or `1min 30s` in Go's syntax.
pub fn migrate_duration(text: &mut String) {
    if gosyntax::duration::parse_signed(text).is_err()
        && let Ok(parsed) = text.parse::<SignedDuration>()
    {
        let sign = if parsed.is_negative() { "-" } else { "" };
        *text = format!("{sign}{:#}", parsed.abs()).replace(' ', "");
    }
}

/// Migrates the value of a daemon's flag. `name` has no leading dashes.
pub fn migrate_flag(daemon: &str, name: &str, value: &mut String) {
    let is_duration = ["duration", "deadline", "period", "timeout"].iter().any(|word| name.contains(word));
    match (daemon, name.replace('_', "-").as_str()) {
        ("kube-scheduler" | "kube-proxy", _) if is_duration => migrate_duration(value),
        ("kube-apiserver", "apiserver-count") if matches!(value.parse::<usize>(), Ok(0) | Err(_)) => {
            *value = "1".into()
        }
        ("kubelet", "topology-manager-scope") if !matches!(value.as_str(), "" | "pod") => *value = "container".into(),
        ("kubelet", "feature-gates") => {
            let migrate = |pair: &str| match pair.split_once('=') {
                Some((_, value)) if value.trim().is_empty() => None,
                Some((gate, value)) if gosyntax::boolean(value.trim()).is_none() => Some(format!("{gate}=false")),
                _ => Some(pair.to_owned()),
            };
            *value = Vec::from_iter(value.split(',').filter_map(migrate)).join(",");
        }
        _ => {}
    }
}

/// Migrates a daemon's arguments of the form `--name=value`.
pub fn arguments(daemon: &str, arguments: &mut [String]) {
    for argument in arguments {
        let Some((name, value)) = argument.split_once('=') else { continue };
        let mut value = value.to_owned();
        migrate_flag(daemon, name.trim_start_matches('-'), &mut value);
        *argument = format!("{name}={value}");
    }
}

/// Migrates the fields of a `KubeletConfiguration`.
pub fn migrate_kubelet_config(fields: &mut Map<String, Value>) {
    migrate_feature_gates(fields);
    let has_policy = !matches!(fields.get("topologyManagerPolicy").and_then(Value::as_str), None | Some("" | "none"));
    fields.retain(|field, value| {
        let was_fatal = has_policy && field == "topologyManagerScope";
        let was_ignored = (IGNORED_IF_INVALID.contains(&field.as_str()) && !was_fatal)
            || (IGNORED_IF_ZERO.contains(&field.as_str()) && (*value == 0 || *value == json!({})));
        !was_ignored || kubelet_accepts(field, value)
    });
}

fn kubelet_accepts(field: &str, value: &Value) -> bool {
    let document = json!({"apiVersion": "kubelet.config.k8s.io/v1beta1", field: value});
    Settings::check(&document, &Flags::parse_from(["kubelet", "--hostname-override=any"])).is_ok()
}

/// Migrates the fields of a `KubeProxyConfiguration`.
pub fn migrate_proxy_config(fields: &mut Map<String, Value>) {
    migrate_feature_gates(fields);
    for (name, value) in fields.values_mut().filter_map(Value::as_object_mut).flatten() {
        if let Value::String(text) = value
            && (name.ends_with("Period") || name.ends_with("Timeout"))
        {
            migrate_duration(text);
        }
    }
}

/// Gates that were not a map were ignored. A value could be any of Go's spellings of a boolean, or else meant false.
fn migrate_feature_gates(fields: &mut Map<String, Value>) {
    match fields.get_mut("featureGates") {
        Some(Value::Object(gates)) => {
            gates.retain(|_, value| value != "");
            for value in gates.values_mut().filter(|value| !value.is_null()) {
                *value = gosyntax::boolean(value.to_string().trim_matches('"').trim()).unwrap_or(false).into();
            }
        }
        None | Some(Value::Null) => {}
        Some(_) => drop(fields.remove("featureGates")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn migrated(migrate: fn(&mut Map<String, Value>), mut document: Value) -> Value {
        migrate(document.as_object_mut().expect("an object"));
        document
    }

    #[test]
    fn durations_keep_their_length() {
        for text in ["PT90S", "1h 30m", "2 hours, 1 sec", "PT0S", "-PT1.000001001S", "1min ago", "PT8760H"] {
            let mut migrated = text.to_owned();
            migrate_duration(&mut migrated);
            assert_eq!(gosyntax::duration::parse_signed(&migrated).ok(), Some(text.parse().expect(text)), "{migrated}");
        }
    }

    #[test]
    fn only_values_that_the_daemon_accepted_change() {
        for (daemon, stored, expected) in [
            ("kube-scheduler", "--leader-elect-renew-deadline=PT90S", "--leader-elect-renew-deadline=1m30s"),
            ("kube-proxy", "--conntrack_udp_timeout_stream=2min", "--conntrack_udp_timeout_stream=2m"),
            ("kube-apiserver", "--apiserver-count=0", "--apiserver-count=1"),
            ("kubelet", "--topology-manager-scope=Pod", "--topology-manager-scope=container"),
            ("kubelet", "--feature-gates=A=yes,B=True,C=", "--feature-gates=A=false,B=True"),
        ] {
            let mut all = [stored.to_owned(), expected.to_owned()];
            arguments(daemon, &mut all);
            assert_eq!(all, [expected; 2]);
        }
        let kept = ["--iptables-sync-period=90s", "--hostname-override=5min", "--feature-gates=A=yes", "--cleanup"];
        let mut all = kept.map(str::to_owned);
        arguments("kube-proxy", &mut all);
        assert_eq!(all, kept);
    }

    #[test]
    fn the_kubelet_loses_only_the_values_that_it_ignored() {
        let stored = json!({
            "featureGates": {"A": "true", "B": "yes", "C": true}, "tracing": {"other": 1}, "makeIPTablesUtilChains": 1,
            "enableSystemLogQuery": 0, "topologyManagerScope": "Pod", "topologyManagerPolicyOptions": [],
            "memoryThrottlingFactor": 2, "cpuCFSQuotaPeriod": 0, "reservedMemory": {}, "memoryReservationPolicy": 0,
        });
        assert_eq!(
            migrated(migrate_kubelet_config, stored),
            json!({"featureGates": {"A": true, "B": false, "C": true}})
        );
        let kept = json!({
            "tracing": {"endpoint": ""}, "makeIPTablesUtilChains": false, "topologyManagerScope": "Pod",
            "memoryThrottlingFactor": 0.9, "memorySwap": {}, "memoryReservationPolicy": "TieredReservation",
            "topologyManagerPolicyOptions": {"prefer-closest-numa-nodes": true}, "topologyManagerPolicy": "typo",
        });
        assert_eq!(migrated(migrate_kubelet_config, kept.clone()), kept);
    }

    #[test]
    fn kube_proxy_keeps_its_periods_and_timeouts() {
        let stored = json!({"featureGates": [], "ipvs": {"syncPeriod": "PT9S"}, "conntrack": {"udpTimeout": "1m 5s"}});
        let expected = json!({"ipvs": {"syncPeriod": "9s"}, "conntrack": {"udpTimeout": "1m5s"}});
        assert_eq!(migrated(migrate_proxy_config, stored), expected);
    }
}
