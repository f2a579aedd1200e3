//! Identifies the CSI volume that counts against a node's attach limit, also for in-tree volume types (KEP-625).

use std::borrow::Cow;

use csi_translation::Plugin;
use k8s_openapi::api::core::v1::{PersistentVolume, Volume};

pub fn inline(volume: &Volume, namespace: &str) -> Option<(String, String)> {
    let csi = csi_translation::inline(volume, namespace).ok()??.csi?;
    Some((csi.driver, csi.volume_handle))
}

/// Returns the driver and the handle of a CSI or in-tree PV.
pub fn pv_driver_and_handle(volume: &PersistentVolume) -> Option<(&str, String)> {
    match csi_translation::source(volume).ok()?? {
        Cow::Borrowed(csi) => Some((&csi.driver, csi.volume_handle.clone())),
        Cow::Owned(csi) => Some((Plugin::of_pv(volume)?.driver(), csi.volume_handle)),
    }
}

/// Returns the driver that provisions for a StorageClass.
pub fn driver(provisioner: &str) -> &str {
    Plugin::named(provisioner).map_or(provisioner, |plugin| plugin.driver())
}
