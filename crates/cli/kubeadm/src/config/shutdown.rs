//! The default settings for graceful node shutdown.
//!
//! They are added to each host's file, not to the cluster's KubeletConfiguration, so a host gets them when it is upgraded.

use serde_json::Value;

const DEFAULTS: [(&str, &str); 2] = [("shutdownGracePeriod", "60s"), ("shutdownGracePeriodCriticalPods", "15s")];

/// Adds the defaults to a KubeletConfiguration that has no shutdown settings.
pub fn with_defaults(mut kubelet: Value) -> Value {
    let mut fields = DEFAULTS.iter().map(|(field, _)| *field).chain(["shutdownGracePeriodByPodPriority"]);
    let is_gated_off = kubelet["featureGates"]["GracefulNodeShutdown"] == false;
    if !is_gated_off && fields.all(|field| kubelet[field].is_null()) {
        for (field, value) in DEFAULTS {
            kubelet[field] = value.into();
        }
    }
    kubelet
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::with_defaults;

    #[test]
    fn only_a_configuration_without_shutdown_settings_gets_the_defaults() {
        let expected = json!({"maxPods": 5, "shutdownGracePeriod": "60s", "shutdownGracePeriodCriticalPods": "15s"});
        assert_eq!(with_defaults(json!({"maxPods": 5})), expected);
        for given in [
            json!({"shutdownGracePeriod": "0s"}),
            json!({"shutdownGracePeriodByPodPriority": []}),
            json!({"featureGates": {"GracefulNodeShutdown": false}}),
        ] {
            assert_eq!(with_defaults(given.clone()), given);
        }
    }
}
