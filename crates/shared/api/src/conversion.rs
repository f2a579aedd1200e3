//! Converts built-in kinds that are served in several versions. Objects are stored in one version, and converted on
//! request.

pub mod autoscaling;
pub mod events;

use serde_json::Value;

/// The conversion between a served version and the storage version.
#[derive(Clone, Copy, Debug)]
pub struct Conversion {
    /// The group, version and plural of the storage version.
    pub storage: (&'static str, &'static str, &'static str),
    pub from_storage: fn(Value) -> Value,
    pub to_storage: fn(Value) -> Value,
}

/// Converts a resource between `resource.k8s.io/v1beta2` and v1, which differ only in `apiVersion`.
pub(crate) fn dra_beta_conversion(plural: &'static str) -> Conversion {
    Conversion {
        storage: ("resource.k8s.io", "v1", plural),
        from_storage: |object| renamed(object, "resource.k8s.io/v1beta2", std::iter::empty()),
        to_storage: |object| renamed(object, "resource.k8s.io/v1", std::iter::empty()),
    }
}

/// Converts a kind that became stable in 1.37 between its beta version and v1.
pub(crate) fn beta_to_v1_conversion(group: &'static str, plural: &'static str) -> Conversion {
    fn to_beta(object: Value) -> Value {
        let version = if object["kind"] == "DeviceTaintRule" { "v1beta2" } else { "v1beta1" };
        with_version(object, version)
    }
    Conversion {
        storage: (group, "v1", plural),
        from_storage: to_beta,
        to_storage: |object| with_version(object, "v1"),
    }
}

fn with_version(object: Value, version: &str) -> Value {
    let group = object["apiVersion"].as_str().and_then(|text| text.split('/').next()).unwrap_or_default();
    let api_version = format!("{group}/{version}");
    renamed(object, &api_version, std::iter::empty())
}

/// Pairs of top-level field names that differ between two versions.
pub type Renames = &'static [(&'static str, &'static str)];

/// Renames top-level fields and sets `apiVersion`.
fn renamed(mut object: Value, api_version: &str, names: impl Iterator<Item = (&'static str, &'static str)>) -> Value {
    let Some(members) = object.as_object_mut() else { return object };
    let taken: Vec<(&str, Value)> = names.filter_map(|(from, to)| Some((to, members.remove(from)?))).collect();
    members.extend(taken.into_iter().map(|(to, value)| (to.to_owned(), value)));
    members.insert("apiVersion".to_owned(), api_version.into());
    object
}
