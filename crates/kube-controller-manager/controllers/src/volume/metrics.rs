//! The volume controllers' metric samples. For an operation in progress, the caller measures the duration and sets the
//! sample's value.

use api::volumes::{PROVISIONED_BY, is_bound};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::VolumeAttachment;

use super::{provision, release};
use crate::meta::Meta;
use crate::metrics::{ATTACH_DURATION, Metric, Sample, VOLUME_OPERATIONS};

pub(crate) fn csi_plugin(driver: &str) -> String {
    format!("kubernetes.io/csi:{driver}")
}

pub fn plugin(volume: &PersistentVolume) -> String {
    let Some(spec) = &volume.spec else { return "N/A".to_owned() };
    let known =
        [(spec.host_path.is_some(), "host-path"), (spec.local.is_some(), "local-volume"), (spec.nfs.is_some(), "nfs")];
    let known = known.into_iter().find_map(|(is, name)| is.then(|| format!("kubernetes.io/{name}")));
    spec.csi.as_ref().map(|csi| csi_plugin(&csi.driver)).or(known).unwrap_or_else(|| "N/A".to_owned())
}

pub(super) fn operation_sample(metric: &'static Metric, name: &str, plugin: &str) -> Sample {
    metric.of(1).with("operation_name", name).with("plugin_name", plugin)
}

pub fn provision_sample(claim: &PersistentVolumeClaim) -> Option<Sample> {
    let by = claim.annotation(provision::PROVISIONER_ANNOTATIONS[0]).filter(|_| !is_bound(claim))?;
    Some(operation_sample(&VOLUME_OPERATIONS, "provision", by))
}

pub fn delete_sample(volume: &PersistentVolume) -> Option<Sample> {
    let by = volume.annotation(PROVISIONED_BY)?;
    (release::phase(volume) == "Released" && release::policy(volume) == "Delete")
        .then(|| operation_sample(&VOLUME_OPERATIONS, "delete", by))
}

pub(crate) fn is_attached(of: &VolumeAttachment) -> bool {
    of.status.as_ref().is_some_and(|status| status.attached)
}

pub fn attach_sample(of: &VolumeAttachment) -> Option<Sample> {
    (!is_attached(of)).then(|| attacher_sample("volume_attach", "success", of))
}

pub fn detach_sample(of: &VolumeAttachment) -> Option<Sample> {
    of.deleting().then(|| attacher_sample("volume_detach", "success", of))
}

/// Returns a sample for each new attach or detach error. Its duration is unknown.
pub fn failure_samples(old: Option<&VolumeAttachment>, new: Option<&VolumeAttachment>) -> Vec<Sample> {
    let [was, is] = [old, new].map(|of| of.and_then(|of| of.status.clone()).unwrap_or_default());
    let both =
        [("volume_attach", was.attach_error, is.attach_error), ("volume_detach", was.detach_error, is.detach_error)];
    let fresh = both.into_iter().filter(|(_, was, is)| is.is_some() && was != is);
    fresh.filter_map(|(name, ..)| Some(attacher_sample(name, "fail-unknown", new?))).collect()
}

fn attacher_sample(name: &str, status: &str, of: &VolumeAttachment) -> Sample {
    let sample = ATTACH_DURATION.of(0).with("migrated", "false").with("operation_name", name).with("status", status);
    sample.with("volume_plugin", &csi_plugin(&of.spec.attacher))
}
