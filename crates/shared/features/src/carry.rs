//! Carries newer fields through the Rust types, which lack them.
//!
//! Before decoding, [`stash`] copies an object's newer fields into its `metadata.selfLink`, which Kubernetes no longer
//! uses. The fields of a pod or Job template go into the template's own metadata, so they take part in comparisons and
//! hashes, and follow it into other objects. After encoding, [`restore`] moves them back.

use std::collections::{BTreeSet, HashMap};
use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde_json::{Value, json};

use crate::fields::{self, Step};

/// Begins a `selfLink` that holds fields.
const MARKER: &str = "coxswain.io/newer-fields:";
/// The fields that hold an object with metadata of its own.
const TEMPLATES: [&str; 2] = ["template", "jobTemplate"];
/// The fields that identify a list item. Controllers add and remove items, so positions do not.
const ITEM_KEYS: [&str; 3] = ["mountPath", "name", "type"];

/// Each newer field of a kind, with the fields that can hold it, as they appear in compact JSON.
type Patterns = Vec<(Finder<'static>, Vec<Finder<'static>>)>;

static PATTERNS: LazyLock<HashMap<&str, Patterns>> = LazyLock::new(|| {
    let key = |name: &str| Finder::new(&format!("\"{name}\":")).into_owned();
    let patterns = |kind| {
        let pairs = BTreeSet::from_iter(fields::newer_names(kind, ""));
        let holders = |name| pairs.iter().filter(move |pair| pair.1 == name).map(|(holder, _)| key(holder)).collect();
        BTreeSet::from_iter(pairs.iter().map(|pair| pair.1))
            .into_iter()
            .map(|name| (key(name), holders(name)))
            .collect()
    };
    fields::kinds().map(|kind| (kind, patterns(kind))).collect()
});

/// Returns false if JSON text with objects of this kind needs no [`stash`]. This is much faster than parsing it.
pub fn may_need_stash(kind: &str, json: &[u8]) -> bool {
    let Some(patterns) = PATTERNS.get(kind) else { return false };
    let is_inside = |name: &Finder<'_>, holder: &Finder<'_>| {
        let is_top_level = holder.needle() == b"\"\":";
        is_top_level
            || holder.find_iter(json).any(|at| name.find(first_value(&json[at + holder.needle().len()..])).is_some())
    };
    let is_used = |(name, holders): &(Finder<'_>, Vec<Finder<'_>>)| {
        name.find(json).is_some() && holders.iter().any(|holder| is_inside(name, holder))
    };
    patterns.iter().any(is_used) || memchr::memmem::find(json, MARKER.as_bytes()).is_some()
}

/// Returns the text up to the end of its first object or list.
fn first_value(json: &[u8]) -> &[u8] {
    let (mut depth, mut in_string, mut is_escaped) = (0_isize, false, false);
    for (at, byte) in json.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => depth += 1,
            b'}' | b']' if !in_string && depth <= 1 => return &json[..at],
            b'}' | b']' if !in_string => depth -= 1,
            _ => {}
        }
    }
    json
}

/// Copies the newer fields of an object into its metadata. Removes any stash that a client wrote there.
pub fn stash(kind: &str, object: &mut Value) {
    for_each_owner(object, &mut |owner| drop(take(owner)));
    let mut stashes: Vec<(Vec<Step>, Vec<Value>)> = Vec::new();
    for field in fields::find(kind, object).into_iter().filter(|field| field.is_newer) {
        let is_template = |step: &Step| matches!(step, Step::Field(name) if TEMPLATES.contains(name));
        let depth = field.parents.iter().rposition(is_template).map_or(0, |at| at + 1);
        let (owner, inside) = field.parents.split_at(depth);
        let mut path = fields::descend(object, owner).map(|owner| keyed_path(owner, inside)).unwrap_or_default();
        path.push(field.name.into());
        let entry = json!([path, field.value]);
        match stashes.iter_mut().find(|(known, _)| known == owner) {
            Some((_, entries)) => entries.push(entry),
            None => stashes.push((owner.to_vec(), vec![entry])),
        }
    }
    for (owner, entries) in stashes {
        if let Some(Value::Object(owner)) = fields::descend(object, &owner) {
            let metadata = owner.entry("metadata").or_insert(Value::Null);
            if metadata.is_object() || metadata.is_null() {
                metadata["selfLink"] = format!("{MARKER}{}", Value::from(entries)).into();
            }
        }
    }
}

/// Returns a path of field names, `[KEY, VALUE]` pairs for items that have a unique key, and positions for others.
fn keyed_path(mut value: &Value, steps: &[Step]) -> Vec<Value> {
    let mut path = Vec::new();
    for step in steps {
        let (segment, next) = match *step {
            Step::Field(name) => (name.into(), &value[name]),
            Step::Item(index) => {
                let item = &value[index];
                let count =
                    |key: &str| value.as_array().into_iter().flatten().filter(|it| it[key] == item[key]).count();
                let key = ITEM_KEYS.into_iter().find(|key| item[key].is_string() && count(key) == 1);
                (key.map_or(index.into(), |key| json!([key, item[key]])), item)
            }
        };
        path.push(segment);
        value = next;
    }
    path
}

/// Moves stashed fields back, in an object and its templates. A field is lost if its parent has been removed.
pub fn restore(object: &mut Value) {
    for_each_owner(object, &mut |owner| {
        for (mut path, value) in take(owner) {
            let name = path.pop();
            let parent = path.iter().try_fold(&mut *owner, follow);
            if let (Some(Value::Object(parent)), Some(Value::String(name))) = (parent, name) {
                parent.entry(name).or_insert(value);
            }
        }
    });
}

/// Returns a stashed field of a decoded object. In `path`, a list item is named by its key, as in
/// `["spec", "volumes", "cache", "emptyDir", "mode"]`.
pub fn get(self_link: Option<&str>, path: &[&str]) -> Option<Value> {
    let is_wanted = |found: &[Value]| {
        let names = found.iter().map(|segment| segment.get(1).unwrap_or(segment).as_str());
        names.eq(path.iter().copied().map(Some))
    };
    entries(self_link?).into_iter().find(|(found, _)| is_wanted(found)).map(|(_, value)| value)
}

fn follow<'a>(value: &'a mut Value, segment: &Value) -> Option<&'a mut Value> {
    match segment {
        Value::String(name) => value.get_mut(name),
        Value::Number(index) => value.get_mut(usize::try_from(index.as_u64()?).ok()?),
        pair => {
            let key = pair[0].as_str()?;
            value.as_array_mut()?.iter_mut().find(|item| item[key] == pair[1])
        }
    }
}

fn entries(self_link: &str) -> Vec<(Vec<Value>, Value)> {
    self_link.strip_prefix(MARKER).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

/// Removes an object's own stash and returns its entries.
fn take(owner: &mut Value) -> Vec<(Vec<Value>, Value)> {
    let Some(link) = owner["metadata"]["selfLink"].as_str().filter(|link| link.starts_with(MARKER)) else {
        return Vec::new();
    };
    let found = entries(link);
    owner["metadata"].as_object_mut().map(|metadata| metadata.remove("selfLink"));
    found
}

fn for_each_owner(owner: &mut Value, visit: &mut dyn FnMut(&mut Value)) {
    visit(owner);
    for name in TEMPLATES {
        let holder = if owner.get(name).is_some() { Some(&mut *owner) } else { owner.get_mut("spec") };
        if let Some(template) = holder.and_then(|holder| holder.get_mut(name)) {
            for_each_owner(template, visit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cron_job() -> Value {
        let probe = json!({"httpGet": {"port": 80, "protocol": "HTTP2"}});
        let pod = json!({
            "containers": [{"name": "c", "readinessProbe": probe}],
            "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "emptyDir": {"mode": 448}}],
        });
        let job = json!({"scheduling": {"schedulingPolicy": {"basic": {}}}, "template": {"metadata": {}, "spec": pod}});
        json!({"metadata": {"name": "a"}, "spec": {"jobTemplate": {"metadata": {}, "spec": job}}})
    }

    /// Stashes the fields, and drops them as decoding does.
    fn decoded(kind: &str, mut object: Value) -> Value {
        stash(kind, &mut object);
        fields::find(kind, &object).iter().for_each(|field| field.remove(&mut object));
        object
    }

    #[test]
    fn a_round_trip_keeps_newer_fields() {
        let mut object = decoded("CronJob", cron_job());
        assert_eq!(fields::find("CronJob", &object), []);
        restore(&mut object);
        assert_eq!(object, cron_job());
    }

    #[test]
    fn fields_follow_their_template_and_their_list_item() {
        let mut pod = decoded("CronJob", cron_job())["spec"]["jobTemplate"]["spec"]["template"].take();
        let link = pod["metadata"]["selfLink"].as_str();
        assert_eq!(get(link, &["spec", "volumes", "b", "emptyDir", "mode"]), Some(448.into()));
        assert_eq!(get(link, &["spec", "volumes", "a", "emptyDir", "mode"]), None);
        pod["spec"]["volumes"].as_array_mut().expect("a list").insert(0, json!({"name": "z", "emptyDir": {}}));
        restore(&mut pod);
        let found = Vec::from_iter(fields::find("Pod", &pod).iter().map(fields::Found::path));
        assert_eq!(found, ["spec.containers[0].readinessProbe.httpGet.protocol", "spec.volumes[2].emptyDir.mode"]);
    }

    #[test]
    fn a_stash_from_a_client_is_discarded() {
        let forged = format!("{MARKER}{}", json!([[["spec", "hostPID"], true]]));
        let mut object = json!({"spec": {"template": {"metadata": {"selfLink": forged}, "spec": {}}}});
        assert!(may_need_stash("Deployment", object.to_string().as_bytes()));
        stash("Deployment", &mut object);
        restore(&mut object);
        assert_eq!(object, json!({"spec": {"template": {"metadata": {}, "spec": {}}}}));
    }

    #[test]
    fn ordinary_objects_need_no_stash() {
        let container = json!({"readinessProbe": {"httpGet": {"path": "/\"}"}}, "ports": [{"protocol": "TCP"}]});
        let mut pod = json!({"spec": {"containers": [container]}, "status": {"containerStatuses": [{"user": {}}]}});
        assert!(!may_need_stash("Pod", pod.to_string().as_bytes()));
        pod["spec"]["containers"][0]["readinessProbe"]["httpGet"]["protocol"] = "HTTP2".into();
        assert!(may_need_stash("Pod", pod.to_string().as_bytes()));
        assert!(may_need_stash("CronJob", cron_job().to_string().as_bytes()));
        assert!(may_need_stash("CSINode", br#"{"status":{}}"#));
    }
}
