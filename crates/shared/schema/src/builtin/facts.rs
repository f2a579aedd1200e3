//! Schema details that the generated types lack: merge strategies, significant zero values, enums
//! and defaults.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::node::{ListType, MergeSettings, Strategy};

const TABLE: &str = include_str!("../../data/merge-facts.tsv");
const SIGNIFICANT_ZEROS: &str = include_str!("../../data/zeros.txt");
const ALWAYS_PRESENT_FIELDS: &str = include_str!("../../data/parts.txt");
const ENUMS: &str = include_str!("../../data/enums.txt");
const DEFAULTS: &str = include_str!("../../data/defaults.txt");

pub(super) struct SchemaTables {
    /// The fields whose zero value is significant, as pairs of definition and field name.
    zeros: HashSet<(&'static str, &'static str)>,
    parts: HashSet<(&'static str, &'static str)>,
    enums: HashMap<(&'static str, &'static str), Vec<&'static str>>,
    defaults: HashMap<(&'static str, &'static str), Value>,
    definitions: HashMap<&'static str, HashMap<&'static str, MergeSettings>>,
}

impl SchemaTables {
    pub fn read() -> Self {
        let mut definitions: HashMap<_, HashMap<_, MergeSettings>> = HashMap::new();
        for line in TABLE.lines().skip(1) {
            let columns: Vec<&'static str> = line.split('\t').collect();
            let [definition, field, fact, value] = columns[..] else {
                panic!("the table of merge facts is built in and has four columns: {line:?}")
            };
            set_merge_attribute(definitions.entry(definition).or_default().entry(field).or_default(), fact, value);
        }
        Self {
            zeros: significant_zeros().collect(),
            parts: always_present_fields().collect(),
            enums: enums().collect(),
            defaults: defaults().collect(),
            definitions,
        }
    }

    pub fn zero_is_significant(&self, definition: &str, field: &str) -> bool {
        self.zeros.contains(&(definition, field))
    }

    pub fn is_always_present(&self, definition: &str, field: &str) -> bool {
        self.parts.contains(&(definition, field))
    }

    /// Returns the enum values of a field, or an empty list if it has none.
    pub fn enum_values(&self, definition: &str, field: &str) -> Vec<&'static str> {
        self.enums.get(&(definition, field)).cloned().unwrap_or_default()
    }

    pub fn default<'a>(&'a self, definition: &'a str, field: &'a str) -> Option<&'a Value> {
        self.defaults.get(&(definition, field))
    }

    pub fn merge_settings(&self, definition: &str, field: &str) -> Option<&MergeSettings> {
        self.definitions.get(definition)?.get(field)
    }

    /// Whether the whole definition is atomic.
    pub fn atomic(&self, definition: &str) -> bool {
        self.merge_settings(definition, "").is_some_and(|merge| merge.map_atomic == Some(true))
    }
}

pub(super) fn significant_zeros() -> impl Iterator<Item = (&'static str, &'static str)> {
    fields(SIGNIFICANT_ZEROS)
}

pub(super) fn always_present_fields() -> impl Iterator<Item = (&'static str, &'static str)> {
    fields(ALWAYS_PRESENT_FIELDS)
}

fn fields(table: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    table.lines().filter(|line| !line.starts_with('#')).flat_map(|line| {
        let (definition, fields) = line.split_once(' ').expect("the table is built in and names fields on each line");
        fields.split(' ').map(move |field| (definition, field))
    })
}

pub(super) fn enums() -> impl Iterator<Item = ((&'static str, &'static str), Vec<&'static str>)> {
    ENUMS.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let mut columns = line.splitn(3, ' ');
        let mut next = || columns.next().expect("the table is built in and has three columns");
        let (field, values) = ((next(), next()), next().split(if line.contains(',') { ',' } else { ' ' }));
        (field, values.map(|value| if value == "\"\"" { "" } else { value }).collect())
    })
}

pub(super) fn defaults() -> impl Iterator<Item = ((&'static str, &'static str), Value)> {
    DEFAULTS.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let mut words = line.splitn(3, ' ');
        let mut next = || words.next().expect("the table is built in and has three columns");
        ((next(), next()), next().parse().expect("the table is built in and its values are JSON"))
    })
}

fn set_merge_attribute(merge: &mut MergeSettings, fact: &str, value: &str) {
    match (fact, value) {
        ("list-type", "map") => merge.list = Some(ListType::Map),
        ("list-type", "set") => merge.list = Some(ListType::Set),
        ("list-type", "atomic") => merge.list = Some(ListType::Atomic),
        ("list-map-keys", keys) => merge.list_keys = keys.split(',').map(Into::into).collect(),
        ("map-type", kind) => merge.map_atomic = Some(kind == "atomic"),
        ("patch-strategy", strategies) => {
            let has = |wanted| strategies.split(',').any(|s| s == wanted);
            merge.strategy = Strategy { merge: has("merge"), replace: has("replace"), retain_keys: has("retainKeys") };
        }
        ("patch-merge-key", key) => merge.merge_key = Some(key.into()),
        _ => panic!("the table of merge facts is built in and knows no fact {fact}={value}"),
    }
}
