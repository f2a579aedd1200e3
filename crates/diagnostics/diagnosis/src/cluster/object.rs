//! Field access that works for every kind and server version. Absent fields read as empty or zero.

use api::selector::Selector;
use base64::Engine as _;
use jiff::Timestamp;
use serde_json::Value;

/// In a scan, this field of a healthy pod counts the equal pods that it stands for.
pub(crate) const POD_COPIES_FIELD: &str = "scanCopies";

/// This annotation lists the causes that a diagnosis must not report for an object.
pub const SILENCE_ANNOTATION: &str = "coxswain.io/why-silence";

/// Reads the fields of an object, or of a part of one, by JSON pointer.
pub trait Object {
    /// The value at a JSON pointer, or null.
    fn at(&self, pointer: &str) -> &Value;

    /// Whether the field is present and not null.
    fn has(&self, pointer: &str) -> bool {
        !self.at(pointer).is_null()
    }

    fn text(&self, pointer: &str) -> &str {
        self.at(pointer).as_str().unwrap_or_default()
    }

    fn int(&self, pointer: &str) -> i64 {
        self.at(pointer).as_i64().unwrap_or_default()
    }

    /// Whether the field is `true`.
    fn flag(&self, pointer: &str) -> bool {
        self.at(pointer) == true
    }

    /// An RFC 3339 timestamp.
    fn time(&self, pointer: &str) -> Option<Timestamp> {
        self.text(pointer).parse().ok()
    }

    /// A resource quantity, in its base unit.
    fn quantity(&self, pointer: &str) -> Option<f64> {
        self.scalar(pointer).parse::<api::quantity::Quantity>().ok().map(|quantity| quantity.as_f64())
    }

    fn items(&self, pointer: &str) -> std::slice::Iter<'_, Value> {
        self.at(pointer).as_array().map(Vec::as_slice).unwrap_or_default().iter()
    }

    /// The entries of a map of strings.
    fn pairs(&self, pointer: &str) -> Vec<(&str, &str)> {
        self.at(pointer).as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value.text(""))).collect()
    }

    /// A number or string, without quotes.
    fn scalar(&self, pointer: &str) -> String {
        self.at(pointer).as_i64().map_or_else(|| self.text(pointer).to_owned(), |number| number.to_string())
    }

    fn name(&self) -> &str {
        self.text("/metadata/name")
    }

    fn namespace(&self) -> &str {
        self.text("/metadata/namespace")
    }

    fn uid(&self) -> &str {
        self.text("/metadata/uid")
    }

    fn created(&self) -> Option<Timestamp> {
        self.time("/metadata/creationTimestamp")
    }

    /// The API group, which is empty for the core group.
    fn group(&self) -> &str {
        self.text("/apiVersion").split_once('/').map_or("", |(group, _)| group)
    }

    fn phase(&self) -> &str {
        self.text("/status/phase")
    }

    /// Whether the phase is final.
    fn is_finished(&self) -> bool {
        matches!(self.phase(), "Succeeded" | "Failed")
    }

    /// Whether its deletion has started.
    fn is_deleted(&self) -> bool {
        self.has("/metadata/deletionTimestamp")
    }

    /// Whether a pod is neither finished nor being deleted.
    fn is_active(&self) -> bool {
        !self.is_finished() && !self.is_deleted()
    }

    fn is_headless(&self) -> bool {
        self.text("/spec/clusterIP") == "None"
    }

    /// Whether it has the condition `Ready=True`.
    fn is_ready(&self) -> bool {
        self.condition("Ready", "True").is_some()
    }

    /// Whether an owner reference has the UID of `owner`.
    fn is_owned_by(&self, owner: &Value) -> bool {
        self.items("/metadata/ownerReferences").any(|reference| reference["uid"] == owner["metadata"]["uid"])
    }

    fn is_selected_by(&self, selector: &Selector) -> bool {
        selector.matches_by(|key| self.at("/metadata/labels")[key].as_str())
    }

    /// The condition of this type, if it has this status.
    fn condition(&self, name: &str, status: &str) -> Option<&Value> {
        self.items("/status/conditions").find(|condition| condition["type"] == name && condition["status"] == status)
    }

    /// `spec.selector`, which is a plain map in the core group.
    fn selector(&self) -> Selector {
        if !self.group().is_empty() {
            return Selector::from_value(self.at("/spec/selector")).unwrap_or_else(|_| Selector::nothing());
        }
        match self.pairs("/spec/selector").as_slice() {
            [] => Selector::nothing(),
            pairs => Selector::from_set(&pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect()),
        }
    }
}

impl Object for Value {
    fn at(&self, pointer: &str) -> &Value {
        self.pointer(pointer).unwrap_or(&Value::Null)
    }
}

/// A pod's init containers and containers.
pub fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    pod.items("/spec/initContainers").chain(pod.items("/spec/containers"))
}

/// The statuses of [`containers`].
pub fn statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    pod.items("/status/initContainerStatuses").chain(pod.items("/status/containerStatuses"))
}

/// The decoded value of a Secret's key.
pub(crate) fn secret_value(secret: &Value, key: &str) -> String {
    let decoded = base64::engine::general_purpose::STANDARD.decode(secret["data"][key].text(""));
    String::from_utf8_lossy(&decoded.unwrap_or_default()).into_owned()
}

/// A ReplicaSet keeps its copy of a Deployment's annotation after that is removed, so the copy does not count.
pub(crate) fn silenced_causes(object: &Value) -> &str {
    let is_copy = object["kind"] == "ReplicaSet" && object.has("/metadata/ownerReferences/0");
    if is_copy { "" } else { object["metadata"]["annotations"][SILENCE_ANNOTATION].text("") }
}

/// The protocol of a container, Service or endpoint port.
pub fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// The seconds from `earlier` to `later`, or zero if `earlier` is unknown.
pub fn elapsed(earlier: Option<Timestamp>, later: Timestamp) -> i64 {
    earlier.map_or(0, |earlier| later.as_second() - earlier.as_second())
}

/// Converts to a typed object. Going through bytes reuses the decoders that `codec` has compiled.
pub fn decode<T: serde::de::DeserializeOwned>(object: &Value) -> Result<T, String> {
    let decoded = codec::to_vec(object).and_then(|bytes| codec::from_slice(&bytes));
    decoded.map_err(|error| format!("failed to decode {} {}: {error}", object.text("/kind"), object.name()))
}
