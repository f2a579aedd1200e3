//! The objects of one kind that a scan has listed, kept as JSON text and indexed.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::Value;
use skim::Fields::{self, All, Except, Only};

use crate::cluster::health::is_healthy;
use crate::cluster::object::{Object as _, POD_COPIES_FIELD, statuses};
use crate::cluster::source::{Kind, Query, Source};

/// Leaves out the large fields that no check reads.
pub const KEPT_FIELDS: Fields = Except(&[
    (
        "metadata",
        Except(&[
            ("managedFields", Fields::None),
            ("annotations", Except(&[("kubectl.kubernetes.io/last-applied-configuration", Fields::None)])),
        ]),
    ),
    ("status", Except(&[("images", Fields::None)])),
]);
const OWNERS: (&str, Fields) = ("ownerReferences", Only(&[("uid", All), ("kind", All), ("apiVersion", All)]));
const RESTARTS: Fields = Only(&[("restartCount", All)]);
const VOLUMES: Fields = Only(&[("configMap", All), ("secret", All), ("persistentVolumeClaim", All)]);
/// Healthy pods that agree in these fields are kept once, so most pods are never parsed.
const POD_DEDUP_FIELDS: Fields = Only(&[
    ("metadata", Only(&[("namespace", All), ("labels", All), ("deletionTimestamp", All), OWNERS])),
    ("spec", Only(&[("containers", Except(&[("volumeMounts", Fields::None)])), ("volumes", VOLUMES)])),
    (
        "status",
        Only(&[
            ("phase", All),
            ("conditions", Only(&[("type", All), ("status", All)])),
            ("containerStatuses", RESTARTS),
            ("initContainerStatuses", RESTARTS),
        ]),
    ),
]);
const ADDRESS_FIELDS: Fields = Only(&[
    ("metadata", Only(&[("name", All), ("namespace", All), ("deletionTimestamp", All)])),
    ("spec", Only(&[("nodeName", All), ("hostNetwork", All)])),
    ("status", Only(&[("phase", All), ("podIPs", All)])),
]);
const INDEXED_FIELDS: Fields = Only(&[
    ("metadata", Only(&[("name", All), ("namespace", All), ("labels", All), ("deletionTimestamp", All), OWNERS])),
    (
        "spec",
        Only(&[
            ("volumes", VOLUMES),
            ("scaleTargetRef", All),
            ("rules", Only(&[("host", All)])),
            ("template", Only(&[("metadata", All)])),
        ]),
    ),
    ("status", Only(&[("reason", All)])),
    ("involvedObject", All),
]);

/// An index key, which selects rows without parsing the others.
#[derive(Clone, Copy)]
pub enum Key<'a> {
    Any,
    Name(&'a str),
    /// A label's key and value.
    Label(&'a str, &'a str),
    /// A label of a workload's pod template.
    Template(&'a str, &'a str),
    /// The UID of an owner, or of the object that an event is about.
    Parent(&'a str),
    /// Events about the pods of the controller with this name.
    PodsOf(&'a str),
    /// A pod's PVC, an autoscaler's target or an Ingress's host.
    Uses(&'a str),
    /// Pods that have a `status.reason`.
    Failed,
}

impl Key<'_> {
    fn within(self, namespace: &str) -> String {
        let [tag, first, second] = match self {
            Self::Any => ["", "", ""],
            Self::Name(name) => ["name", name, ""],
            Self::Label(key, value) => ["label", key, value],
            Self::Template(key, value) => ["template", key, value],
            Self::Parent(uid) => return uid.to_owned(),
            Self::PodsOf(name) => ["pods", name, ""],
            Self::Uses(name) => ["uses", name, ""],
            Self::Failed => ["failed", "", ""],
        };
        format!("{namespace} {tag} {first} {second}")
    }
}

pub(crate) struct CachedObject {
    json: String,
    namespace: String,
    pub name: String,
    /// The number of equal healthy pods that were merged into this row.
    copies: usize,
    /// Whether a built-in workload owns it. A scan then reaches it through that workload.
    pub is_dependent: bool,
    /// It is a pod that has not finished, and is not ready or not stable.
    pub is_unhealthy: bool,
}

impl CachedObject {
    /// The object, with its type and its number of [`POD_COPIES_FIELD`].
    pub fn parse(&self, kind: Kind<'_>) -> Value {
        let mut object = kind.add_type_meta(self.json.parse().unwrap_or_default());
        if object.is_object() {
            object[POD_COPIES_FIELD] = self.copies.into();
        }
        object
    }
}

/// The result of one list.
#[derive(Default)]
pub struct ObjectTable {
    /// The objects, in the order in which the API server listed them.
    pub rows: Vec<CachedObject>,
    /// The number of objects, including copies.
    pub objects: usize,
    /// The size of the text that is kept.
    pub bytes: usize,
    /// The IPs that several running pods have, with each pod's namespace, name and node. Copies are included.
    pub shared_addresses: BTreeMap<String, Vec<[String; 3]>>,
    index: BTreeMap<String, Vec<usize>>,
    row_by_dedup_key: BTreeMap<String, usize>,
}

/// Keeps some fields of a JSON text. `None` if it is invalid.
pub fn prune(json: &[u8], fields: Fields) -> Option<String> {
    let mut kept = Vec::new();
    skim::prune(&mut skim::Skim::new(json), fields, &mut kept).ok()?;
    kept.shrink_to_fit();
    String::from_utf8(kept).ok()
}

impl ObjectTable {
    /// Fails if the list cannot be read, or needs more than `max_bytes`.
    pub fn load(source: &dyn Source, query: Query<'_>, max_bytes: usize, now: Timestamp) -> Result<Self, String> {
        let mut table = Self::default();
        let merges_copies = query.kind.kind == "Pod" && query.fields.is_empty();
        source.list_json(query, &mut |json| {
            table.add(json, merges_copies, now).ok_or("the list has an invalid item")?;
            if table.bytes > max_bytes { Err("there are too many for one scan".to_owned()) } else { Ok(()) }
        })?;
        table.row_by_dedup_key.clear();
        table.shared_addresses.retain(|_, pods| pods.len() > 1);
        Ok(table)
    }

    fn add(&mut self, json: &[u8], merges_copies: bool, now: Timestamp) -> Option<()> {
        self.objects += 1;
        let mut is_unhealthy = false;
        if merges_copies {
            self.add_addresses(&prune(json, ADDRESS_FIELDS)?.parse().ok()?);
            let dedup_key = prune(json, POD_DEDUP_FIELDS)?;
            if let Some(&row) = self.row_by_dedup_key.get(&dedup_key) {
                self.rows[row].copies += 1;
                return Some(());
            }
            let pod: Value = dedup_key.parse().ok()?;
            is_unhealthy = !is_healthy(&pod, now) && !pod.is_finished();
            if is_healthy(&pod, now) && !pod.is_deleted() && statuses(&pod).all(|it| it.int("/restartCount") == 0) {
                self.bytes += dedup_key.len();
                self.row_by_dedup_key.insert(dedup_key, self.rows.len());
            }
        }
        let json = prune(json, KEPT_FIELDS)?;
        let object: Value = prune(json.as_bytes(), INDEXED_FIELDS)?.parse().ok()?;
        let namespace = object.namespace().to_owned();
        for key in index_keys(&object) {
            self.index.entry(key.within(&namespace)).or_default().push(self.rows.len());
        }
        let is_workload =
            |owner: &Value| matches!(owner.group(), "apps" | "batch") || owner["kind"] == "ReplicationController";
        let is_dependent = object.items("/metadata/ownerReferences").any(is_workload) && !object.is_deleted();
        self.bytes += json.len();
        self.rows.push(CachedObject {
            json,
            namespace,
            name: object.name().to_owned(),
            copies: 0,
            is_dependent,
            is_unhealthy,
        });
        Some(())
    }

    fn add_addresses(&mut self, pod: &Value) {
        if pod.phase() == "Running" && !pod.is_deleted() && !pod.flag("/spec/hostNetwork") {
            for address in pod.items("/status/podIPs").filter_map(|it| it["ip"].as_str()) {
                let pods = self.shared_addresses.entry(address.to_owned()).or_insert_with(|| Vec::with_capacity(1));
                pods.push([pod.namespace(), pod.name(), pod.text("/spec/nodeName")].map(str::to_owned));
            }
        }
    }

    /// The rows that match the most selective of `keys`. Across namespaces, only [`Key::Parent`] narrows them.
    pub fn find(&self, namespace: &str, keys: &[Key<'_>]) -> Vec<&CachedObject> {
        let is_across = namespace.is_empty() && self.rows.first().is_some_and(|row| !row.namespace.is_empty());
        let usable = keys.iter().chain(&[Key::Any]).filter(|key| !is_across || matches!(key, Key::Parent(_)));
        let lists = usable.map(|key| self.index.get(&key.within(namespace)).map(Vec::as_slice).unwrap_or_default());
        match lists.min_by_key(|rows| rows.len()) {
            Some(rows) => rows.iter().map(|row| &self.rows[*row]).collect(),
            None => self.rows.iter().collect(),
        }
    }
}

fn index_keys(object: &Value) -> Vec<Key<'_>> {
    let mut keys = vec![Key::Any, Key::Name(object.name())];
    keys.extend(object.pairs("/metadata/labels").into_iter().map(|(key, value)| Key::Label(key, value)));
    keys.extend(
        object.pairs("/spec/template/metadata/labels").into_iter().map(|(key, value)| Key::Template(key, value)),
    );
    let parents = object.items("/metadata/ownerReferences").chain(object.get("involvedObject"));
    keys.extend(parents.map(|parent| Key::Parent(parent.text("/uid"))));
    keys.extend(object.text("/involvedObject/name").rsplit_once('-').map(|(owner, _)| Key::PodsOf(owner)));
    let claims = object.items("/spec/volumes").filter_map(|it| it.at("/persistentVolumeClaim/claimName").as_str());
    let hosts = object.items("/spec/rules").map(|rule| rule.text("/host"));
    keys.extend(
        BTreeSet::from_iter(claims.chain(hosts).chain(object.at("/spec/scaleTargetRef/name").as_str()))
            .into_iter()
            .map(Key::Uses),
    );
    keys.extend(object.has("/status/reason").then_some(Key::Failed));
    keys
}
