//! PersistentVolumes, PVCs, StorageClasses and the CSI kinds.

use serde_json::Value;

use super::{NONE, UNSET, age, age_column, boolean, column, list, printer, text, text_or, wide_column};
use crate::meta;
use crate::table::{Column, Printer};
use crate::volumes::{DEFAULT_MARKS, OLD_CLASS};

fn storage_class_name(object: &Value) -> &str {
    meta::annotation(object, OLD_CLASS).unwrap_or_else(|| text(object, "/spec/storageClassName"))
}

pub fn persistent_volume() -> Printer {
    let columns = vec![
        column("Capacity", "string", "The resources of the volume."),
        column("Access Modes", "string", "All ways the volume can be mounted."),
        column("Reclaim Policy", "string", "What happens to the volume when released from its claim."),
        column("Status", "string", "Whether the volume is available, bound to a claim, or released by a claim."),
        column("Claim", "string", "The claim that the volume is bound to."),
        column("StorageClass", "string", "The storage class that the volume belongs to."),
        column("VolumeAttributesClass", "string", "The volume attributes class that the volume belongs to."),
        column("Reason", "string", "Why the volume is in this state."),
        age_column(),
        wide_column("VolumeMode", "string", "Whether the volume has a file system or is a raw block device."),
    ];
    printer(columns, |volume| {
        let claim = match volume.pointer("/spec/claimRef") {
            Some(claim) => format!("{}/{}", text(claim, "/namespace"), text(claim, "/name")),
            None => String::new(),
        };
        vec![
            meta::name(volume).into(),
            text(volume, "/spec/capacity/storage").into(),
            access_modes(list(volume, "/spec/accessModes")).into(),
            text(volume, "/spec/persistentVolumeReclaimPolicy").into(),
            phase(volume).into(),
            claim.into(),
            storage_class_name(volume).into(),
            text_or(volume, "/spec/volumeAttributesClassName", UNSET).into(),
            text(volume, "/status/reason").into(),
            age(volume),
            text_or(volume, "/spec/volumeMode", UNSET).into(),
        ]
    })
}

pub fn persistent_volume_claim() -> Printer {
    let columns = vec![
        column("Status", "string", "The current phase of the claim."),
        column("Volume", "string", "The volume that backs the claim."),
        column("Capacity", "string", "The actual resources of the underlying volume."),
        column("Access Modes", "string", "The actual access modes of the volume."),
        column("StorageClass", "string", "The storage class that the claim requires."),
        column("VolumeAttributesClass", "string", "The volume attributes class that the claim uses."),
        age_column(),
        wide_column("VolumeMode", "string", "Whether the claim needs a file system or a raw block device."),
    ];
    printer(columns, |claim| {
        let volume = text(claim, "/spec/volumeName");
        let bound = !volume.is_empty();
        let modes = if bound { access_modes(list(claim, "/status/accessModes")) } else { String::new() };
        vec![
            meta::name(claim).into(),
            phase(claim).into(),
            volume.into(),
            if bound { text_or(claim, "/status/capacity/storage", "0") } else { "" }.into(),
            modes.into(),
            storage_class_name(claim).into(),
            text_or(claim, "/spec/volumeAttributesClassName", UNSET).into(),
            age(claim),
            text_or(claim, "/spec/volumeMode", UNSET).into(),
        ]
    })
}

fn phase(object: &Value) -> &str {
    if meta::is_deleting(object) { "Terminating" } else { text(object, "/status/phase") }
}

/// Abbreviates access modes as in `RWO,ROX`, in a fixed order and without duplicates.
fn access_modes(modes: &[Value]) -> String {
    const KNOWN: [(&str, &str); 4] =
        [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];
    let has = |mode: &str| modes.iter().any(|m| m.as_str() == Some(mode));
    KNOWN.into_iter().filter(|(mode, _)| has(mode)).map(|(_, short)| short).collect::<Vec<_>>().join(",")
}

fn is_marked_default(class: &Value) -> bool {
    DEFAULT_MARKS.iter().any(|annotation| meta::annotation(class, annotation) == Some("true"))
}

/// Returns the StorageClass that new PVCs get: the newest that is marked as default, then the first by name.
pub fn effective_default_class(classes: impl IntoIterator<Item = Value>) -> Option<String> {
    let rank = |class: Value| (std::cmp::Reverse(meta::creation_timestamp(&class)), meta::name(&class).to_owned());
    classes.into_iter().filter(is_marked_default).map(rank).min().map(|(_, name)| name)
}

pub fn storage_class() -> Printer {
    let columns = vec![
        column("Provisioner", "string", "The type of the provisioner."),
        column("ReclaimPolicy", "string", "The reclaim policy of volumes of this class."),
        column("VolumeBindingMode", "string", "When claims are bound and volumes provisioned."),
        column("AllowVolumeExpansion", "string", "Whether volumes of this class can be expanded."),
        age_column(),
    ];
    printer(columns, |class| {
        let default = if is_marked_default(class) { " (default)" } else { "" };
        vec![
            format!("{}{default}", meta::name(class)).into(),
            text(class, "/provisioner").into(),
            text_or(class, "/reclaimPolicy", "Delete").into(),
            text_or(class, "/volumeBindingMode", "Immediate").into(),
            boolean(class, "/allowVolumeExpansion").into(),
            age(class),
        ]
    })
}

pub fn csi_node() -> Printer {
    let columns = vec![column("Drivers", "integer", "The number of drivers on the node."), age_column()];
    printer(columns, |node| vec![meta::name(node).into(), list(node, "/spec/drivers").len().into(), age(node)])
}

pub fn csi_driver() -> Printer {
    let columns = vec![
        column("AttachRequired", "boolean", "Whether volumes are attached before they are mounted."),
        column("PodInfoOnMount", "boolean", "Whether the driver receives pod information on mount."),
        column("StorageCapacity", "boolean", "Whether the scheduler considers the driver's storage capacity."),
        column("TokenRequests", "string", "The audiences of the ServiceAccount tokens passed to the driver."),
        column("RequiresRepublish", "boolean", "Whether NodePublishVolume is called periodically."),
        column("Modes", "string", "The volume lifecycle modes that the driver supports."),
        age_column(),
    ];
    printer(columns, |driver| {
        let audiences = list(driver, "/spec/tokenRequests").iter().map(|request| text(request, "/audience"));
        let audiences = audiences.collect::<Vec<_>>().join(",");
        let modes = list(driver, "/spec/volumeLifecycleModes").iter().filter_map(Value::as_str);
        let modes = modes.collect::<Vec<_>>().join(",");
        vec![
            meta::name(driver).into(),
            // `attachRequired` defaults to true.
            (driver.pointer("/spec/attachRequired") != Some(&Value::Bool(false))).into(),
            boolean(driver, "/spec/podInfoOnMount").into(),
            boolean(driver, "/spec/storageCapacity").into(),
            if list(driver, "/spec/tokenRequests").is_empty() { UNSET } else { &audiences }.into(),
            boolean(driver, "/spec/requiresRepublish").into(),
            if modes.is_empty() { NONE } else { &modes }.into(),
            age(driver),
        ]
    })
}

pub fn volume_attachment() -> Printer {
    let columns = vec![
        Column { format: "name".into(), ..column("Attacher", "string", "The driver that attaches the volume.") },
        column("PV", "string", "The persistent volume."),
        column("Node", "string", "The node that the volume is attached to."),
        column("Attached", "boolean", "Whether the volume is attached."),
        age_column(),
    ];
    printer(columns, |attachment| {
        vec![
            meta::name(attachment).into(),
            text(attachment, "/spec/attacher").into(),
            text(attachment, "/spec/source/persistentVolumeName").into(),
            text(attachment, "/spec/nodeName").into(),
            boolean(attachment, "/status/attached").into(),
            age(attachment),
        ]
    })
}

pub fn volume_attributes_class() -> Printer {
    let columns = vec![column("DriverName", "string", "The driver that the attributes are for."), age_column()];
    printer(columns, |class| vec![meta::name(class).into(), text(class, "/driverName").into(), age(class)])
}
