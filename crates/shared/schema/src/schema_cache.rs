//! Finds the repeated parts of a schema, so that each is compiled and held once. A CRD cannot refer to a definition, and
//! generated ones spell out a label selector or a TLS configuration dozens of times.

use std::collections::BTreeMap;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;

/// The `properties` of an object.
type Members = BTreeMap<String, JSONSchemaProps>;

/// Limits the comparisons for each object, in a schema whose objects all have the same property names.
const MAX_VARIANTS: usize = 8;

/// The compiled form of each set of properties, by their names.
pub(crate) struct SchemaCache<'a, T>(BTreeMap<Vec<&'a str>, Vec<(&'a Members, T)>>);

impl<T> Default for SchemaCache<'_, T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<'a, T: Clone> SchemaCache<'a, T> {
    /// Returns the compiled form of equal properties.
    pub fn get(&self, members: &'a Members) -> Option<T> {
        let variants = self.0.get(&names(members))?;
        variants.iter().find(|(known, _)| *known == members).map(|(_, compiled)| compiled.clone())
    }

    pub fn insert(&mut self, members: &'a Members, compiled: &T) {
        let variants = self.0.entry(names(members)).or_default();
        if variants.len() < MAX_VARIANTS {
            variants.push((members, compiled.clone()));
        }
    }
}

fn names(members: &Members) -> Vec<&str> {
    members.keys().map(String::as_str).collect()
}
