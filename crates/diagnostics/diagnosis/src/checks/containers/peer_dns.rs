//! DNS names of the form `POD.SERVICE`, with which the members of a StatefulSet find each other.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::{POD, STATEFUL_SET};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;

pub fn check(cx: &mut Investigation<'_>, client: &Value, service: &Value, host: &str) -> Option<()> {
    let (name, _) = host.split_once('.').filter(|(name, _)| *name != service.name() && name.parse::<u8>().is_err())?;
    let headless = "Set serviceName to a Service with clusterIP: None that selects the pods.";
    let is_waiting = !client.is_ready() && client.is_selected_by(&service.selector());
    let (certainty, reason, fix) = match cx.get(POD, service.namespace(), name) {
        Lookup::Found(pod) if pod.text("/spec/subdomain") != service.name() => (
            Certainty::Certain,
            format!("its subdomain (the StatefulSet's serviceName) is {:?}", pod.text("/spec/subdomain")),
            headless,
        ),
        Lookup::Found(_) if !service.is_headless() => {
            (Certainty::Advice, format!("Service {} is not headless", service.name()), headless)
        }
        Lookup::Found(pod) if is_waiting && !pod.is_ready() && !service.flag("/spec/publishNotReadyAddresses") => {
            (Certainty::Symptom, "it is not ready".to_owned(), "Set publishNotReadyAddresses: true in the Service.")
        }
        Lookup::Missing => {
            let (set, ordinal) = name.rsplit_once('-')?;
            let (ordinal, set) =
                (ordinal.parse::<i64>().ok()?, cx.get(STATEFUL_SET, service.namespace(), set).found()?);
            if ordinal >= set.int("/spec/ordinals/start") + set.int("/spec/replicas") {
                let reason = format!("its StatefulSet has replicas: {}", set.int("/spec/replicas"));
                (Certainty::Certain, reason, "Scale the StatefulSet up, or correct the list of peers.")
            } else if is_waiting && set.text("/spec/podManagementPolicy") == "OrderedReady" {
                let reason = format!("with OrderedReady, it is created only after {} is ready", client.name());
                (Certainty::Certain, reason, "Recreate the StatefulSet with podManagementPolicy: Parallel.")
            } else {
                return None;
            }
        }
        _ => return None,
    };
    cx.suspect(certainty, Cause::DNSFailure, &format!("Pod {name} lacks the DNS name {host}: {reason}")).fix(fix);
    Some(())
}
