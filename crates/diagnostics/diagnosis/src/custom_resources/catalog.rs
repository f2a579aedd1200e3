//! The custom kinds of a cluster. Each is listed once, and only the objects that can explain a problem are kept.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::Value;
use skim::Fields::{self, All, Only};

use crate::cluster::object::Object as _;
use crate::cluster::source::{Resource, Source};
use crate::cluster::table;
use crate::custom_resources::links::{self, Link};
use crate::custom_resources::operators::{is_built_in, rows};
use crate::custom_resources::status;

const MAX_BYTES: usize = 32 << 20;
/// Lists that are requested at the same time.
const CONCURRENT_LISTS: usize = 8;
const METADATA: Fields =
    Only(&[("name", All), ("namespace", All), ("uid", All), ("generation", All), ("deletionTimestamp", All)]);
const NAME_FIELDS: Fields = Only(&[("name", All), ("namespace", All)]);
const SPEC: Fields = Only(&[
    ("destination", NAME_FIELDS),
    ("paused", All),
    ("secretName", All),
    ("suspend", All),
    ("target", NAME_FIELDS),
    ("type", All),
    ("writeConnectionSecretToRef", NAME_FIELDS),
]);
/// Only these fields of a healthy object are parsed.
const SUMMARY_FIELDS: Fields = Only(&[("metadata", METADATA), ("spec", SPEC), ("status", status::HEALTH_FIELDS)]);

/// A custom resource that needs attention, or that creates other objects.
pub struct Entry {
    pub resource: Rc<Resource>,
    pub namespace: String,
    pub name: String,
    pub outputs: Vec<Link>,
    /// Kept only if the object needs attention.
    json: Option<String>,
}

impl Entry {
    /// Like [`Self::failing_object`], but skips an object whose text lacks `word` without parsing it.
    pub fn failing_object_containing(&self, word: &str) -> Option<Value> {
        parse_object(self.json.as_ref().filter(|json| json.contains(word))?, &self.resource)
    }

    /// The object, if it needs attention.
    pub fn failing_object(&self) -> Option<Value> {
        self.failing_object_containing("")
    }
}

fn parse_object(json: &str, resource: &Resource) -> Option<Value> {
    json.parse().ok().filter(Value::is_object).map(|object| resource.as_kind().add_type_meta(object))
}

pub type ListResult = Result<Rc<Vec<Entry>>, String>;

pub struct Catalog<'a> {
    source: &'a dyn Source,
    /// A scan of the cluster lists each kind across namespaces, whichever one is asked for.
    is_cluster_wide: bool,
    /// The UIDs of objects that need attention because of their events.
    warned: BTreeSet<String>,
    kinds: OnceCell<Result<Vec<Rc<Resource>>, String>>,
    lists: RefCell<BTreeMap<(String, String, String), ListResult>>,
    bytes: Cell<usize>,
}

impl<'a> Catalog<'a> {
    pub fn new(source: &'a dyn Source, is_cluster_wide: bool, warned: BTreeSet<String>) -> Self {
        Self { source, is_cluster_wide, warned, kinds: OnceCell::new(), lists: RefCell::default(), bytes: Cell::new(0) }
    }

    pub fn kinds(&self) -> Result<&[Rc<Resource>], String> {
        let kinds = self.kinds.get_or_init(|| {
            let is_custom = |it: &Resource| !is_built_in(&it.group) && rows("reports", &it.group).next().is_none();
            Ok(self.source.kinds()?.into_iter().filter(is_custom).map(Rc::new).collect())
        });
        kinds.as_deref().map_err(String::clone)
    }

    /// Lists each kind. The results include the objects of `namespace`, and may include others.
    pub fn list(&self, kinds: &[Rc<Resource>], namespace: &str) -> Vec<ListResult> {
        let scope = |kind: &Resource| if self.is_cluster_wide || !kind.namespaced { "" } else { namespace };
        let key = |kind: &Resource| (kind.group.clone(), kind.plural.clone(), scope(kind).to_owned());
        let mut lists = self.lists.borrow_mut();
        let new = Vec::from_iter(kinds.iter().filter(|kind| !lists.contains_key(&key(kind))));
        for batch in new.chunks(CONCURRENT_LISTS) {
            self.source.prefetch(&Vec::from_iter(batch.iter().map(|kind| kind.as_kind().within(scope(kind)))));
            lists.extend(batch.iter().map(|kind| (key(kind), self.load(kind, scope(kind)))));
        }
        kinds.iter().map(|kind| lists[&key(kind)].clone()).collect()
    }

    fn load(&self, resource: &Rc<Resource>, namespace: &str) -> ListResult {
        let mut entries = Vec::new();
        self.source.list_json(resource.as_kind().within(namespace), &mut |json| {
            let entry = self.entry(resource, json).ok_or("the list has an invalid item")?;
            entries.extend((entry.json.is_some() || !entry.outputs.is_empty()).then_some(entry));
            if self.bytes.get() > MAX_BYTES { Err("there are too many for one scan".to_owned()) } else { Ok(()) }
        })?;
        Ok(Rc::new(entries))
    }

    fn entry(&self, resource: &Rc<Resource>, json: &[u8]) -> Option<Entry> {
        let (mut object, mut kept) = (parse_object(&table::prune(json, SUMMARY_FIELDS)?, resource)?, None);
        if status::needs_attention(&object) || self.warned.contains(object.uid()) {
            let json = table::prune(json, table::KEPT_FIELDS)?;
            self.bytes.update(|bytes| bytes + json.len());
            (object, kept) = (parse_object(&json, resource)?, Some(json));
        }
        let (namespace, name, outputs) = (object.namespace().into(), object.name().into(), links::outputs(&object));
        Some(Entry { resource: resource.clone(), namespace, name, outputs, json: kept })
    }
}
