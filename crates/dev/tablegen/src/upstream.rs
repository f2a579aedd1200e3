//! The parsed upstream tree, and the choice of packages that the tables cover.

use std::collections::BTreeSet;

use crate::error::Result;
use crate::exceptions::{PRERELEASE_PACKAGES, PROMOTED_TYPES};
use crate::{go, openapi, proto};

/// A field that a later version added or removed.
pub(crate) struct ChangedField {
    pub definition: String,
    pub name: String,
    /// `None` if the whole definition was added or removed.
    pub gate: Option<String>,
}

pub(crate) struct Upstream {
    pub openapi: openapi::Document,
    pub go: go::Declarations,
    pub messages: proto::Messages,
    /// The fields that were added from a later version. The other members include them.
    pub added: Vec<ChangedField>,
    /// The fields that the later version no longer has, so that the Rust types lack them.
    pub removed: Vec<ChangedField>,
}

/// A property of an OpenAPI definition, joined with its Go field.
pub(crate) struct Property<'a> {
    pub definition: &'a str,
    pub name: &'a str,
    pub required: bool,
    /// Whether the Go type is a struct, or a pointer to one. OpenAPI has references for exactly those.
    pub is_struct: bool,
    /// The schema, with a reference resolved.
    pub schema: &'a openapi::Schema,
    pub field: &'a go::Field,
}

impl Upstream {
    /// Returns whether `name` is a list kind such as `PodList`. The API server encodes those without tables.
    pub fn is_list(&self, name: &str) -> bool {
        let fields = self.messages.get(name).into_iter().flatten().map(|field| &field.name);
        name.ends_with("List") && fields.eq(["metadata", "items"])
    }

    /// Returns whether the tables cover a type.
    pub fn is_served(&self, name: &str) -> bool {
        is_served(package_of(name))
            || PROMOTED_TYPES.iter().any(|prefix| name.starts_with(prefix))
            || self.added.iter().any(|field| field.definition == name)
    }

    /// Returns the properties of all served definitions, sorted by definition and name.
    ///
    /// Fails if one is missing from the Go or `.proto` files, because the tables would silently lose that field.
    pub fn properties(&self) -> Result<Vec<Property<'_>>> {
        self.check_prerelease_packages()?;
        let mut properties = Vec::new();
        for (definition, object) in &self.openapi.definitions {
            if !self.is_served(definition) || self.is_list(definition) {
                continue;
            }
            for (name, schema) in &object.properties {
                let missing = |place| self.openapi.error(definition, &format!("{name} is missing from {place}"));
                let (owner, field) = self.go.field(definition, name).ok_or_else(|| missing("the Go struct"))?;
                if !self.messages.get(owner).into_iter().flatten().any(|proto| Some(proto.number) == field.number) {
                    return Err(missing("generated.proto, or its Go tag has another number"));
                }
                let (required, is_struct) = (object.required.contains(name), schema.reference.is_some());
                let dangling = || self.openapi.error(definition, &format!("{name} refers to an unknown definition"));
                let schema = self.openapi.resolve(schema).ok_or_else(dangling)?;
                properties.push(Property { definition, name, required, is_struct, schema, field });
            }
        }
        Ok(properties)
    }

    /// Fails if a group no longer has the alpha or beta version that we serve, whose rows would silently be dropped.
    fn check_prerelease_packages(&self) -> Result<()> {
        let names = || self.openapi.definitions.keys();
        for &package in PRERELEASE_PACKAGES {
            let sibling = names().find(|name| package_of(package_of(name)) == package_of(package));
            if let Some(sibling) = sibling.filter(|_| names().all(|name| package_of(name) != package)) {
                let message = format!("{package} no longer exists; update crates/dev/tablegen/src/exceptions.rs");
                return Err(self.openapi.error(sibling, &message));
            }
        }
        Ok(())
    }
}

/// Returns the packages whose Go and `.proto` files are needed.
pub(crate) fn packages(openapi: &openapi::Document) -> BTreeSet<&str> {
    let is_promoted = |package| PROMOTED_TYPES.iter().any(|prefix| package_of(prefix) == package);
    let all = openapi.definitions.keys().map(|name| package_of(name));
    all.filter(|package| is_served(package) || is_promoted(*package)).collect()
}

/// Moves a row or name of a promoted type to the `v1` package.
pub(crate) fn with_v1_package(row: String) -> String {
    let name = row.trim_start_matches(openapi::PREFIX).to_lowercase();
    let Some(prefix) = PROMOTED_TYPES.iter().find(|prefix| name.starts_with(&prefix.to_lowercase())) else {
        return row;
    };
    let beta = package_of(prefix);
    row.replace(beta, &format!("{}.v1", package_of(beta)))
}

pub(crate) fn package_of(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(package, _)| package)
}

fn is_served(package: &str) -> bool {
    let stable = package.rsplit_once(".v").is_some_and(|(_, version)| version.parse::<u32>().is_ok());
    stable || PRERELEASE_PACKAGES.contains(&package)
}
