//! The `v1` types of kinds that became stable after 1.36, the version of our Rust API.
//!
//! Their specs and statuses are the beta types of 1.36, which have the same fields.

use k8s_openapi::api::storagemigration::v1beta1 as migration;
use k8s_openapi::api::{certificates::v1beta1 as certificates, resource::v1beta2 as resource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ListableResource, Metadata, Resource};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};

/// A stable kind that k8s-openapi has only in a beta version.
pub trait Promoted: Resource {
    /// The type of the beta version.
    type Beta: Resource;
}

macro_rules! promoted {
    ($kind:ident in $beta:ident, $api_version:literal, $spec:ty $(, $status:ident: $status_type:ty)?) => {
        #[doc = concat!("A ", stringify!($kind), " of `", $api_version, "`.")]
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
        #[non_exhaustive]
        pub struct $kind {
            /// The object's metadata.
            #[serde(default)]
            pub metadata: ObjectMeta,
            /// The desired state.
            #[serde(default, deserialize_with = "null_as_default")]
            pub spec: $spec,
            $(
                /// The observed state.
                pub $status: Option<$status_type>,
            )?
        }

        impl $kind {
            /// Returns an object without a status.
            pub fn new(metadata: ObjectMeta, spec: $spec) -> Self {
                Self { metadata, spec, $($status: None)? }
            }
        }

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
            const API_VERSION: &'static str = $api_version;
            const GROUP: &'static str = $beta::$kind::GROUP;
            const KIND: &'static str = $beta::$kind::KIND;
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $beta::$kind::URL_PATH_SEGMENT;
            type Scope = <$beta::$kind as Resource>::Scope;
        }

        impl ListableResource for $kind {
            const LIST_KIND: &'static str = $beta::$kind::LIST_KIND;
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

        impl Promoted for $kind {
            type Beta = $beta::$kind;
        }
    };
}

fn null_as_default<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<T, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

promoted!(ClusterTrustBundle in certificates, "certificates.k8s.io/v1", certificates::ClusterTrustBundleSpec);
promoted!(
    PodCertificateRequest in certificates, "certificates.k8s.io/v1", certificates::PodCertificateRequestSpec,
    status: certificates::PodCertificateRequestStatus
);
promoted!(
    DeviceTaintRule in resource, "resource.k8s.io/v1", resource::DeviceTaintRuleSpec,
    status: resource::DeviceTaintRuleStatus
);
promoted!(
    StorageVersionMigration in migration, "storagemigration.k8s.io/v1", migration::StorageVersionMigrationSpec,
    status: migration::StorageVersionMigrationStatus
);
