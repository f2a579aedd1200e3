//! The rows of the resource table that are built in, one file per group of kinds.

mod admission;
mod apps;
mod auth;
mod batch;
mod cluster;
mod core;
mod device;
mod network;
mod policy;
mod promoted;
mod workload;

use features::{Features, Version};
use serde_json::Value;

use crate::conversion::Conversion;
use crate::names::NameRule;
use crate::table::{FieldGetter, FieldReader, Printer, Resource, Scope, Sub, Table, Verbs};

impl Table {
    /// Returns the table of [`all`] built-in kinds.
    pub fn builtin() -> Self {
        Self::new(all())
    }
}

/// Returns the built-in kinds that every version serves, in the order in which discovery lists groups.
pub fn all() -> Vec<Resource> {
    let groups: [fn() -> Vec<Resource>; 10] = [
        core::rows,
        workload::rows,
        apps::rows,
        auth::rows,
        batch::rows,
        network::rows,
        policy::rows,
        admission::rows,
        device::rows,
        cluster::rows,
    ];
    groups.into_iter().flat_map(|rows| rows()).collect()
}

/// Returns the kinds of `scheduling.k8s.io/v1alpha2`, which are served only if they are enabled.
pub fn workload_alpha_kinds() -> Vec<Resource> {
    policy::workloads()
}

/// Returns the kinds of `resource.k8s.io/v1beta2`, which are served only if `--runtime-config` enables them.
pub fn dra_beta_kinds() -> Vec<Resource> {
    device::beta_rows()
}

/// Like [`all`], with the table columns of a version.
pub fn all_in(version: Version) -> Vec<Resource> {
    let printed = |row: Resource| {
        let has_columns = version >= Version::V1_37 && row.kind == "CustomResourceDefinition";
        if has_columns { row.printed(crate::printers::crd::crd_printer()) } else { row }
    };
    all().into_iter().map(printed).collect()
}

/// Returns the kinds that are behind a feature gate which is on, in their stable version.
pub fn gated(features: Features) -> Vec<Resource> {
    promoted::rows(features)
}

/// Returns the beta versions of the [`gated`] kinds, which are served only if `--runtime-config` enables
/// them.
pub fn feature_gated_betas(features: Features) -> Vec<Resource> {
    promoted::beta_rows(features)
}

type GroupVersion = (&'static str, &'static str);

fn stored_resource((group, version): GroupVersion, kind: &'static str, plural: &'static str, scope: Scope) -> Resource {
    Resource {
        group: group.into(),
        version: version.into(),
        kind: kind.into(),
        plural: plural.into(),
        singular: kind.to_lowercase().into(),
        short_names: Vec::new(),
        categories: Vec::new(),
        scope,
        name_rule: NameRule::Subdomain,
        verbs: Verbs::Stored,
        delete_collection: true,
        subresources: Vec::new(),
        selectable: Vec::new(),
        printer: None,
        deprecated: None,
        conversion: None,
        custom: None,
    }
}

fn namespaced(gv: GroupVersion, kind: &'static str, plural: &'static str) -> Resource {
    stored_resource(gv, kind, plural, Scope::Namespaced)
}

fn cluster(gv: GroupVersion, kind: &'static str, plural: &'static str) -> Resource {
    stored_resource(gv, kind, plural, Scope::Cluster)
}

fn review_resource(gv: GroupVersion, kind: &'static str, plural: &'static str, scope: Scope) -> Resource {
    Resource { verbs: Verbs::Create, ..stored_resource(gv, kind, plural, scope) }
}

impl Resource {
    fn short(mut self, names: &[&'static str]) -> Self {
        self.short_names = names.iter().map(|&n| n.into()).collect();
        self
    }

    fn in_category_all(mut self) -> Self {
        self.categories.push("all".into());
        self
    }

    fn subs(mut self, subs: &[Sub]) -> Self {
        self.subresources = subs.to_vec();
        self
    }

    fn fields(mut self, fields: &[(&'static str, FieldReader)]) -> Self {
        self.selectable = fields.iter().map(|&(name, read)| (name.into(), FieldGetter::Builtin(read))).collect();
        self
    }

    fn with_name_rule(mut self, rule: NameRule) -> Self {
        self.name_rule = rule;
        self
    }

    /// Stores the objects in another version.
    fn stored_as(mut self, conversion: Conversion) -> Self {
        self.conversion = Some(conversion);
        self
    }

    /// Marks the kind as deprecated in version `since`. The warning recommends `instead`.
    fn deprecated(mut self, since: &str, instead: &str) -> Self {
        let named = format!("{} {}", self.api_version(), self.kind);
        self.deprecated = Some(format!("{named} is deprecated in {since}+; use {instead}").into());
        self
    }

    fn printed(mut self, printer: Printer) -> Self {
        self.printer = Some(printer);
        self
    }
}

/// Formats a field for a field selector. Numbers and booleans are printed as in Go, and an absent field is empty.
fn text(object: &Value, pointer: &str) -> String {
    // `Value::pointer` allocates twice for each step.
    match pointer.split('/').skip(1).try_fold(object, |value, name| value.get(name)) {
        Some(Value::String(s)) => s.clone(),
        Some(Value::Number(n)) => n.to_string(),
        Some(Value::Bool(b)) => b.to_string(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests;
