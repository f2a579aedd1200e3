//! Schema information that CEL values cannot hold: which lists are unordered, and which maps are objects. It is keyed
//! by the value's address, and a weak reference prevents reuse of that address.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use kube_cel::cel::Value;
use kube_cel::cel::objects::{Key, Map};

/// The fields that identify an item of a list of type `map`. A set has none: the whole item counts.
pub(crate) type ListKeys = Arc<[String]>;
type Unordered = (Weak<Vec<Value>>, ListKeys);

#[derive(Default)]
pub(crate) struct SchemaHints {
    unordered: RefCell<HashMap<usize, Unordered>>,
    objects: HashMap<usize, Weak<HashMap<Key, Value>>>,
}

impl SchemaHints {
    /// Creates a list of type `set` or `map`, whose order does not matter.
    pub fn unordered_list(&self, items: Vec<Value>, keys: ListKeys) -> Value {
        let items = Arc::new(items);
        self.unordered.borrow_mut().insert(Arc::as_ptr(&items).addr(), (Arc::downgrade(&items), keys));
        Value::List(items)
    }

    /// Returns the keys of an unordered list, or `None` for an ordinary one.
    pub fn keys_of(&self, items: &Arc<Vec<Value>>) -> Option<ListKeys> {
        self.unordered.borrow().get(&Arc::as_ptr(items).addr()).map(|(_, keys)| keys.clone())
    }

    /// Marks a map as an object. Expressions escape the names of an object's fields, but not the keys of a map.
    pub fn mark_object(&mut self, fields: &Map) {
        self.objects.insert(Arc::as_ptr(&fields.map).addr(), Arc::downgrade(&fields.map));
    }

    pub fn mark_objects_recursively(&mut self, value: &Value) {
        match value {
            Value::Map(fields) => {
                self.mark_object(fields);
                fields.map.values().for_each(|value| self.mark_objects_recursively(value));
            }
            Value::List(items) => items.iter().for_each(|item| self.mark_objects_recursively(item)),
            _ => {}
        }
    }

    pub fn is_object(&self, members: &Map) -> bool {
        self.objects.contains_key(&Arc::as_ptr(&members.map).addr())
    }
}
