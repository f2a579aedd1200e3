//! The [`Source`] of a scan. It lists each kind once, and answers checks from the lists. Other reads are cached
//! and limited in number.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use api::selector::{Operator, Selector};
use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::{ConnectResult, Kind, NODE_LEASES, NOTABLE_EVENTS, POD, Query, Resource, Source};
use crate::cluster::table::{Key, ObjectTable};

/// A scan of more pods than this uses the second value of each limit below.
const LARGE_SCAN_PODS: usize = 1000;
/// The limit of reads besides the list of each kind.
const MAX_READS: [usize; 2] = [1000, 100];
/// The limit of each expensive check of healthy objects, such as reading logs or connecting to ports.
const MAX_EXPENSIVE_CHECKS: [usize; 2] = [200, 10];
/// The limit of pods that are decoded to run the scheduler's filters.
const MAX_SCHEDULED_PODS: [usize; 2] = [3000, 0];
/// The limit of objects and names that are visited without an index.
const MAX_UNINDEXED_VISITS: [usize; 2] = [100_000, 10_000];
const MAX_BYTES: usize = 96 << 20;
/// The size limit of a list that only one check needs.
const MAX_EXTRA_BYTES: usize = 4 << 20;
/// The error of a read beyond the limits of a scan.
pub(crate) const LIMIT_REACHED: &str = "the scan reached its limit; name a namespace or an object";

type Cache<T> = RefCell<BTreeMap<String, Result<T, String>>>;

fn cached<T: Clone>(cache: &Cache<T>, key: String, read: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    cache.borrow_mut().entry(key).or_insert_with(read).clone()
}

/// Namespaces and names, sorted.
type Names = Rc<Vec<(String, String)>>;

/// The lists and cached reads of one scan.
pub struct ScanInventory<'a> {
    source: &'a dyn Source,
    /// The scanned namespace, or empty for the whole cluster.
    namespace: &'a str,
    now: Timestamp,
    is_large: bool,
    tables: Cache<Rc<ObjectTable>>,
    names: Cache<Names>,
    objects: Cache<Option<Value>>,
    logs: Cache<String>,
    connections: Cache<ConnectResult>,
    resources: Cache<Resource>,
    bytes: Cell<usize>,
    reads: Cell<usize>,
    samples: RefCell<BTreeMap<&'static str, Cell<usize>>>,
    scheduled_pods: Cell<usize>,
    unindexed: Cell<usize>,
}

impl<'a> ScanInventory<'a> {
    /// Fails if pods cannot be listed.
    pub fn new(source: &'a dyn Source, namespace: &'a str, now: Timestamp) -> Result<Self, String> {
        let inventory = Self {
            source,
            namespace,
            now,
            is_large: false,
            tables: Cache::default(),
            names: Cache::default(),
            objects: Cache::default(),
            logs: Cache::default(),
            connections: Cache::default(),
            resources: Cache::default(),
            bytes: Cell::new(0),
            reads: Cell::new(0),
            samples: RefCell::default(),
            scheduled_pods: Cell::new(0),
            unindexed: Cell::new(0),
        };
        Ok(Self { is_large: inventory.table(POD, namespace)?.objects > LARGE_SCAN_PODS, ..inventory })
    }

    fn count_against_limit(&self, used: &Cell<usize>, amount: usize, limits: [usize; 2]) -> Result<(), String> {
        if used.get() + amount > limits[usize::from(self.is_large)] {
            return Err(LIMIT_REACHED.to_owned());
        }
        used.set(used.get() + amount);
        Ok(())
    }

    /// Counts one read against the limits, and returns the underlying source.
    fn remote(&self) -> Result<&dyn Source, String> {
        self.count_against_limit(&self.bytes, 0, [MAX_BYTES; 2])?;
        self.count_against_limit(&self.reads, 1, MAX_READS).map(|()| self.source)
    }

    /// Counts one expensive check of a healthy object against the limit. Each purpose has its own count.
    pub fn sample(&self, purpose: &'static str) -> Result<(), String> {
        self.count_against_limit(self.samples.borrow_mut().entry(purpose).or_default(), 1, MAX_EXPENSIVE_CHECKS)
    }

    /// Reads an object that is missing from its kind's list. It may have been created after that list, and be
    /// referenced by an object that was listed later.
    fn read_unlisted(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Option<Value> {
        let read =
            || Ok(self.sample("unlisted objects").and_then(|()| self.source.get(kind, namespace, name)).ok().flatten());
        cached(&self.objects, kind.path(namespace, name), read).ok()?
    }

    fn count_bytes(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes);
    }

    fn covers_namespace(&self, namespace: &str) -> bool {
        self.namespace.is_empty() || self.namespace == namespace
    }

    fn load(&self, query: Query<'_>, is_extra: bool) -> Result<Rc<ObjectTable>, String> {
        let Query { kind, namespace, labels, fields } = query;
        cached(&self.tables, format!("{} {} {namespace} {labels} {fields}", kind.plural, kind.group), || {
            let free = MAX_BYTES.saturating_sub(self.bytes.get());
            let (source, max_bytes) = if is_extra { (self.remote()?, MAX_EXTRA_BYTES) } else { (self.source, free) };
            ObjectTable::load(source, query, max_bytes, self.now)
                .inspect(|table| self.count_bytes(table.bytes))
                .map(Rc::new)
        })
    }

    /// A table that includes the objects of `namespace`.
    pub fn table(&self, kind: Kind<'_>, namespace: &str) -> Result<Rc<ObjectTable>, String> {
        let fields = if kind.kind == "Event" { NOTABLE_EVENTS } else { "" };
        let scope = if self.covers_namespace(namespace) { self.namespace } else { namespace };
        self.load(kind.within(scope).fields(fields), !self.covers_namespace(namespace))
    }

    /// The sorted namespaces and names of a kind, including those in `namespace`.
    pub(crate) fn all_names(&self, kind: Kind<'_>, namespace: &str) -> Result<Names, String> {
        let scope = if self.covers_namespace(namespace) { self.namespace } else { namespace };
        cached(&self.names, format!("{} {scope}", kind.plural), || {
            let source = if self.covers_namespace(namespace) { self.source } else { self.remote()? };
            let mut names = source.names(kind.within(scope))?;
            names.sort();
            Ok(Rc::new(names))
        })
    }

    /// Whether an object exists, without reading its content. `None` if its kind cannot be listed.
    pub fn exists(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Option<bool> {
        Some(self.all_names(kind, namespace).ok()?.binary_search(&(namespace.to_owned(), name.to_owned())).is_ok())
    }

    /// Like [`Source::list`], but may leave out objects that lack one of `keys`.
    pub(crate) fn list_by_index(
        &self,
        query: Query<'_>,
        keys: &[Key<'_>],
        visit: &mut dyn FnMut(Value),
    ) -> Result<(), String> {
        let selector = Selector::parse(query.labels).map_err(|error| error.to_string())?;
        let mut keys = keys.to_vec();
        for term in selector.requirements() {
            if let (Operator::Equals | Operator::In, [value]) = (term.operator, &term.values[..]) {
                keys.push(Key::Label(&term.key, value));
            }
        }
        let table = match query.fields {
            "" | NOTABLE_EVENTS => self.table(query.kind, query.namespace)?,
            _ if query.kind.kind == "Event" => {
                self.load(query, true).or_else(|_| self.table(query.kind, query.namespace))?
            }
            _ => self.load(query, true)?,
        };
        let rows = table.find(query.namespace, &keys);
        if keys.is_empty() {
            self.count_against_limit(&self.unindexed, rows.len(), MAX_UNINDEXED_VISITS)?;
        }
        rows.iter().map(|row| row.parse(query.kind)).filter(|it| it.is_selected_by(&selector)).for_each(visit);
        Ok(())
    }

    /// Counts the pods of `query` against the limit, because a run of the scheduler's filters decodes them.
    pub(crate) fn reserve_snapshot(&self, query: Query<'_>) -> Result<(), String> {
        self.count_against_limit(&self.scheduled_pods, 1, MAX_SCHEDULED_PODS)?;
        self.count_against_limit(&self.scheduled_pods, self.load(query, true)?.objects, MAX_SCHEDULED_PODS)
    }
}

impl Source for ScanInventory<'_> {
    fn get(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Option<Value>, String> {
        match kind.kind {
            _ if name.is_empty() => return Ok(None),
            // A scan needs the Lease of every node, so those are listed.
            "Lease" if namespace != NODE_LEASES => {}
            "PodMetrics" => {}
            _ if !self.covers_namespace(namespace) && !namespace.is_empty() => {}
            "ConfigMap" | "Secret" if self.exists(kind, namespace, name) == Some(false) => return Ok(None),
            "ConfigMap" | "Secret" => {}
            _ => {
                if let Ok(table) = self.table(kind, namespace) {
                    let found = table.find(namespace, &[Key::Name(name)]).into_iter().find(|row| row.name == name);
                    // A pod that is not in the table may have been merged with an equal one, so it is read by name.
                    if found.is_some() || kind.kind != "Pod" {
                        return Ok(found
                            .map(|row| row.parse(kind))
                            .or_else(|| self.read_unlisted(kind, namespace, name)));
                    }
                }
            }
        }
        cached(&self.objects, kind.path(namespace, name), || {
            let object = self.remote()?.get(kind, namespace, name)?;
            Ok(object.inspect(|object| self.count_bytes(object.to_string().len())))
        })
    }

    fn list(&self, query: Query<'_>, visit: &mut dyn FnMut(Value)) -> Result<(), String> {
        self.list_by_index(query, &[], visit)
    }

    fn names(&self, query: Query<'_>) -> Result<Vec<(String, String)>, String> {
        if !query.fields.is_empty() {
            let key = format!("{} {} {}", query.kind.plural, query.namespace, query.fields);
            return Ok(cached(&self.names, key, || self.remote()?.names(query).map(Rc::new))?.to_vec());
        }
        let all = self.all_names(query.kind, query.namespace)?;
        let rest = &all[all.partition_point(|(namespace, _)| namespace.as_str() < query.namespace)..];
        let count = rest.partition_point(|(namespace, _)| query.namespace.is_empty() || namespace == query.namespace);
        self.count_against_limit(&self.unindexed, count, MAX_UNINDEXED_VISITS).map(|()| rest[..count].to_vec())
    }

    fn logs(&self, namespace: &str, pod: &str, container: &str, previous: bool) -> Result<String, String> {
        cached(&self.logs, format!("{namespace} {pod} {container} {previous}"), || {
            self.remote()?.logs(namespace, pod, container, previous).inspect(|log| self.count_bytes(log.len()))
        })
    }

    fn resolve_resource(&self, name: &str) -> Result<Resource, String> {
        cached(&self.resources, name.to_owned(), || self.remote()?.resolve_resource(name))
    }

    fn connect(&self, namespace: &str, pod: &str, port: u16, is_http: bool) -> Result<ConnectResult, String> {
        cached(&self.connections, format!("{namespace} {pod} {port}"), || {
            self.remote()?.connect(namespace, pod, port, is_http)
        })
    }

    fn object_history(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Vec<Value>, String> {
        self.remote()?.object_history(kind, namespace, name)
    }

    fn changes(&self, namespace: &str, with_controllers: bool) -> Result<Vec<Value>, String> {
        self.source.changes(namespace, with_controllers)
    }

    fn changes_in_namespaces(&self, namespaces: &[&str]) -> Result<Vec<Value>, String> {
        self.source.changes_in_namespaces(namespaces)
    }
}
