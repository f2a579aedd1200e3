//! The metadata that the garbage collector decodes from a metadata-only watch.

use std::borrow::Cow;

use client::kube::Resource;
use client::kube::api::ApiResource;
use client::kube::core::DynamicResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Deserializer};

/// An object of any kind, without its annotations, labels and managed fields.
#[derive(Clone, Debug, Deserialize)]
pub struct OwnerMetadata {
    #[serde(default, deserialize_with = "decode_metadata")]
    pub metadata: ObjectMeta,
}

fn decode_metadata<'de, D: Deserializer<'de>>(metadata: D) -> Result<ObjectMeta, D::Error> {
    client::skip_fields::decode(metadata, |_| &["annotations", "labels", "managedFields"])
}

impl Resource for OwnerMetadata {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn metadata_api() -> bool {
        true
    }

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.kind)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.group)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.version)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.plural)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
