//! The root types of the built-in schemas. All other types are reached from them.

use k8s_openapi::Resource;
use k8s_openapi::api::{
    authentication::v1 as authentication, authorization::v1 as authorization, autoscaling::v1 as autoscaling_v1,
    core::v1 as core, policy::v1 as policy,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::node::Gvk;

pub(super) const REF_PREFIX: &str = "#/$defs/";

/// A root type: its kind, and the function that generates its schema.
pub(super) struct Root {
    pub gvk: Option<Gvk>,
    pub schema: fn(&mut SchemaGenerator) -> Schema,
}

fn kind<T: Resource + JsonSchema>() -> Root {
    let gvk = Gvk::new(T::GROUP, T::VERSION, T::KIND);
    Root { gvk: Some(gvk), schema: |generator| generator.subschema_for::<T>() }
}

fn non_kind_root<T: JsonSchema>() -> Root {
    Root { gvk: None, schema: |generator| generator.subschema_for::<T>() }
}

/// `DeleteOptions` is accepted in every group. It is registered under the core group.
fn delete_options() -> Root {
    Root { gvk: Some(Gvk::new("", "v1", "DeleteOptions")), ..non_kind_root::<meta::DeleteOptions>() }
}

macro_rules! roots {
    ($($module:ident: $kind:ty,)*) => { vec![$(kind::<$kind>()),*] };
}

pub(super) fn all() -> Vec<Root> {
    let mut all = crate::stored_kinds!(roots);
    all.extend([
        kind::<core::Binding>(),
        kind::<core::ComponentStatus>(),
        kind::<authentication::SelfSubjectReview>(),
        kind::<authentication::TokenRequest>(),
        kind::<authentication::TokenReview>(),
        kind::<authorization::LocalSubjectAccessReview>(),
        kind::<authorization::SelfSubjectAccessReview>(),
        kind::<authorization::SelfSubjectRulesReview>(),
        kind::<authorization::SubjectAccessReview>(),
        kind::<autoscaling_v1::Scale>(),
        kind::<policy::Eviction>(),
        kind::<meta::Status>(),
        delete_options(),
        non_kind_root::<meta::APIGroupList>(),
        non_kind_root::<meta::APIResourceList>(),
        non_kind_root::<meta::APIVersions>(),
        non_kind_root::<k8s_openapi::apimachinery::pkg::version::Info>(),
        non_kind_root::<meta::LabelSelector>(),
        non_kind_root::<meta::ListMeta>(),
        non_kind_root::<meta::WatchEvent<RawExtension>>(),
    ]);
    all
}
