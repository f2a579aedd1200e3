//! Taints and tolerations.

use k8s_openapi::api::core::v1 as core;
use serde::{Deserialize, Serialize};

/// Set by `kubectl cordon` together with `spec.unschedulable`.
pub const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// The key of a taint that exists only in the scheduler. It is not a valid key in the API, and no pod tolerates it.
const SHUTTING_DOWN: &str = "node is shutting down";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub enum Effect {
    NoSchedule,
    PreferNoSchedule,
    NoExecute,
}

impl Effect {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "NoSchedule" => Some(Effect::NoSchedule),
            "PreferNoSchedule" => Some(Effect::PreferNoSchedule),
            "NoExecute" => Some(Effect::NoExecute),
            _ => None,
        }
    }

    /// Whether the effect prevents scheduling.
    pub fn prevents_scheduling(self) -> bool {
        self != Effect::PreferNoSchedule
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct Taint {
    pub key: Box<str>,
    pub value: Box<str>,
    pub effect: Effect,
}

impl Taint {
    pub fn new(taint: &core::Taint) -> Option<Self> {
        let effect = Effect::parse(&taint.effect)?;
        Some(Taint { key: taint.key.as_str().into(), value: taint.value.as_deref().unwrap_or_default().into(), effect })
    }

    /// Returns a taint for a node in graceful shutdown, whose kubelet rejects every pod. Kubelets report that state only
    /// in the message of the Ready condition.
    pub(crate) fn for_node_shutdown(node: &core::Node) -> Option<Self> {
        let ready = node.status.as_ref()?.conditions.iter().flatten().find(|it| it.type_ == "Ready")?;
        let is_shutting_down = ready.status == "False" && ready.message.as_ref()?.contains(SHUTTING_DOWN);
        is_shutting_down.then(|| Taint { key: SHUTTING_DOWN.into(), value: "".into(), effect: Effect::NoSchedule })
    }

    pub(crate) fn is_shutdown_taint(&self) -> bool {
        &*self.key == SHUTTING_DOWN
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct Toleration {
    /// Empty with `Exists` tolerates every key.
    key: Box<str>,
    value: TolerationValue,
    /// `None` tolerates every effect.
    effect: Option<Effect>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize, Serialize)]
enum TolerationValue {
    Any,
    Equal(Box<str>),
    Gt(i64),
    Lt(i64),
    Never,
}

impl From<&core::Toleration> for Toleration {
    fn from(t: &core::Toleration) -> Self {
        let text = t.value.as_deref().unwrap_or_default();
        let bound = |make: fn(i64) -> TolerationValue| text.parse().map_or(TolerationValue::Never, make);
        let value = match t.operator.as_deref() {
            None | Some("" | "Equal") => TolerationValue::Equal(text.into()),
            Some("Exists") => TolerationValue::Any,
            Some("Gt") => bound(TolerationValue::Gt),
            Some("Lt") => bound(TolerationValue::Lt),
            Some(_) => TolerationValue::Never,
        };
        let effect = t.effect.as_deref().filter(|e| !e.is_empty()).and_then(Effect::parse);
        Toleration { key: t.key.as_deref().unwrap_or_default().into(), value, effect }
    }
}

impl Toleration {
    pub fn tolerates(&self, taint: &Taint) -> bool {
        if self.effect.is_some_and(|e| e != taint.effect) || (!self.key.is_empty() && self.key != taint.key) {
            return false;
        }
        let number = || taint.value.parse::<i64>().ok();
        match &self.value {
            TolerationValue::Any => true,
            TolerationValue::Equal(value) => *value == taint.value,
            TolerationValue::Gt(bound) => number().is_some_and(|n| n > *bound),
            TolerationValue::Lt(bound) => number().is_some_and(|n| n < *bound),
            TolerationValue::Never => false,
        }
    }

    /// Whether it applies to PreferNoSchedule taints.
    pub(crate) fn applies_to_prefer_no_schedule(&self) -> bool {
        self.effect.is_none_or(|e| e == Effect::PreferNoSchedule)
    }
}

/// The first taint that keeps the pod off the node.
pub fn untolerated<'a>(taints: &'a [Taint], tolerations: &[Toleration]) -> Option<&'a Taint> {
    let is_tolerated = |taint: &Taint| !taint.is_shutdown_taint() && tolerations.iter().any(|t| t.tolerates(taint));
    taints.iter().find(|taint| taint.effect.prevents_scheduling() && !is_tolerated(taint))
}
