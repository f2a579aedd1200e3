//! The types of `scheduling.k8s.io/v1alpha2`, which 1.37 removed, so that k8s-openapi lacks them.
//!
//! Parts that are the same in `v1alpha3` use that version's types. The schemas are in `schema/data/removed-fields.tsv`.

use std::borrow::Cow;

use k8s_openapi::api::scheduling::v1alpha3::{
    BasicSchedulingPolicy, GangSchedulingPolicy, PodGroupResourceClaim, PodGroupSchedulingConstraints, PodGroupStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use k8s_openapi::{ListableResource, Metadata, NamespaceResourceScope, Resource};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Pods that are scheduled together.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct PodGroup {
    pub metadata: ObjectMeta,
    #[serde(deserialize_with = "null_as_default")]
    pub spec: PodGroupSpec,
    pub status: Option<PodGroupStatus>,
}

/// The templates from which a controller creates PodGroups.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Workload {
    pub metadata: ObjectMeta,
    #[serde(deserialize_with = "null_as_default")]
    pub spec: WorkloadSpec,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodGroupSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disruption_mode: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_group_template_ref: Option<PodGroupTemplateReference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_claims: Option<Vec<PodGroupResourceClaim>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduling_constraints: Option<PodGroupSchedulingConstraints>,
    #[serde(deserialize_with = "null_as_default")]
    pub scheduling_policy: PodGroupSchedulingPolicy,
}

/// The template from which a PodGroup was created.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodGroupTemplateReference {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadPodGroupTemplateReference>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WorkloadPodGroupTemplateReference {
    #[serde(deserialize_with = "null_as_default")]
    pub pod_group_template_name: String,
    #[serde(deserialize_with = "null_as_default")]
    pub workload_name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WorkloadSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub controller_ref: Option<TypedLocalObjectReference>,
    #[serde(deserialize_with = "null_as_default")]
    pub pod_group_templates: Vec<PodGroupTemplate>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodGroupTemplate {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disruption_mode: Option<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_claims: Option<Vec<PodGroupResourceClaim>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduling_constraints: Option<PodGroupSchedulingConstraints>,
    #[serde(deserialize_with = "null_as_default")]
    pub scheduling_policy: PodGroupSchedulingPolicy,
}

/// Exactly one policy is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PodGroupSchedulingPolicy {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basic: Option<BasicSchedulingPolicy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gang: Option<GangSchedulingPolicy>,
}

/// An object in the same namespace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TypedLocalObjectReference {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_group: Option<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub kind: String,
    #[serde(deserialize_with = "null_as_default")]
    pub name: String,
}

/// Go writes an empty list as null, and reads null as the zero value.
fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<T, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

/// Implements the traits that k8s-openapi's kinds have.
macro_rules! kind {
    ($kind:ident, $plural:literal $(, $status:ident)?) => {
        impl Serialize for $kind {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut fields = serializer.serialize_struct(Self::KIND, 5)?;
                fields.serialize_field("apiVersion", Self::API_VERSION)?;
                fields.serialize_field("kind", Self::KIND)?;
                fields.serialize_field("metadata", &self.metadata)?;
                fields.serialize_field("spec", &self.spec)?;
                $(if let Some(status) = &self.$status {
                    fields.serialize_field("status", status)?;
                })?
                fields.end()
            }
        }

        impl Resource for $kind {
            const API_VERSION: &'static str = "scheduling.k8s.io/v1alpha2";
            const GROUP: &'static str = "scheduling.k8s.io";
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1alpha2";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = NamespaceResourceScope;
        }

        impl ListableResource for $kind {
            const LIST_KIND: &'static str = concat!(stringify!($kind), "List");
        }

        impl Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

kind!(PodGroup, "podgroups", status);
kind!(Workload, "workloads");

/// Gives types the names of their OpenAPI definitions. The `schema` crate adds the fields.
macro_rules! definitions {
    ($($name:ident),*) => {$(
        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                concat!("io.k8s.api.scheduling.v1alpha2.", stringify!($name)).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({"type": "object"})
            }
        }
    )*};
}

definitions!(PodGroup, PodGroupSchedulingPolicy, PodGroupTemplate, PodGroupTemplateReference);
definitions!(TypedLocalObjectReference, Workload);
