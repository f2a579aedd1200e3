//! Sources of volumes that a driver mounts. Pods and PersistentVolumes have types of their own for each, with the same
//! fields, so they are looked at as JSON.

use serde_json::Value;

use super::{Error, ErrorList, Path, each, names, supported, volume_mount};

const MAX_DRIVER_BYTES: usize = 63;
/// What each source cannot do without.
const NEEDED: &[(&str, &[&str])] = &[
    ("awsElasticBlockStore", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("azureFile", &["secretName", "shareName"]),
    ("cephfs", &["monitors"]),
    ("cinder", &["volumeID"]),
    ("csi", &["driver"]),
    ("flexVolume", &["driver"]),
    ("gcePersistentDisk", &["pdName"]),
    ("gitRepo", &["repository"]),
    ("glusterfs", &["endpoints", "path"]),
    ("iscsi", &["targetPortal", "iqn"]),
    ("local", &["path"]),
    ("nfs", &["server", "path"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("quobyte", &["registry", "volume"]),
    ("rbd", &["monitors", "image"]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
    ("storageos", &["volumeName"]),
    ("vsphereVolume", &["volumePath"]),
];

/// `holder` is a pod's volume or the spec of a PersistentVolume.
pub fn sources(holder: &Value, path: &Path, errs: &mut ErrorList) {
    for (kind, source) in holder.as_object().into_iter().flatten() {
        let path = path.child(if kind == "gcePersistentDisk" { "persistentDisk" } else { kind });
        let needed = NEEDED.iter().filter(|(of, _)| of == kind).flat_map(|(_, fields)| *fields);
        for field in needed.filter(|field| !has(source, field)) {
            let detail = if *field == "registry" {
                "must be a host:port pair or multiple pairs separated by commas"
            } else {
                ""
            };
            errs.push(Error::required(&path.child(field), detail));
        }
        for (field, least) in [("lun", 0), ("partition", 1)] {
            if let Some(number) = source[field].as_i64().filter(|number| !(0..=255).contains(number)) {
                let detail = format!("must be between {least} and 255, inclusive");
                errs.push(Error::invalid(&path.child(field), number, &detail));
            }
        }
        particular(kind, source, &path, errs);
    }
}

fn word<'a>(source: &'a Value, field: &str) -> &'a str {
    source[field].as_str().unwrap_or_default()
}

fn has(source: &Value, field: &str) -> bool {
    !word(source, field).is_empty() || source[field].get(0).is_some()
}

fn particular(kind: &str, source: &Value, path: &Path, errs: &mut ErrorList) {
    match kind {
        "azureDisk" => azure_disk(source, path, errs),
        "csi" => driver_name(word(source, "driver"), &path.child("driver"), errs),
        "fc" => fibre_channel(source, path, errs),
        "flocker" if !has(source, "datasetName") && !has(source, "datasetUUID") => {
            errs.push(Error::required(path, "one of datasetName and datasetUUID is required"));
        }
        "gitRepo" => volume_mount::descending(word(source, "directory"), &path.child("directory"), errs),
        "iscsi" => iscsi(source, path, errs),
        "local" => volume_mount::no_backsteps(word(source, "path"), &path.child("path"), errs),
        "nfs" if !word(source, "path").starts_with('/') => {
            errs.push(Error::invalid(&path.child("path"), word(source, "path"), "must be an absolute path"));
        }
        _ => {}
    }
}

pub(crate) fn driver_name(name: &str, path: &Path, errs: &mut ErrorList) {
    if name.len() > MAX_DRIVER_BYTES {
        errs.push(Error::too_long(path, MAX_DRIVER_BYTES));
    }
    each(names::dns_subdomain(&name.to_lowercase()), name, path, errs);
}

fn fibre_channel(source: &Value, path: &Path, errs: &mut ErrorList) {
    let at = path.child("targetWWNs");
    match (has(source, "targetWWNs"), has(source, "wwids")) {
        (false, false) => errs.push(Error::required(&at, "must specify either targetWWNs or wwids, but not both")),
        (true, true) => {
            let detail = "targetWWNs and wwids can not be specified simultaneously";
            errs.push(Error::invalid(&at, source["targetWWNs"].clone(), detail));
        }
        (true, false) if source["lun"].is_null() => {
            errs.push(Error::required(&path.child("lun"), "lun is required if targetWWNs is specified"));
        }
        _ => {}
    }
}

fn iscsi(source: &Value, path: &Path, errs: &mut ErrorList) {
    let target = source["iqn"].as_str().filter(|name| !name.is_empty());
    for (name, field) in [(target, "iqn"), (source["initiatorName"].as_str(), "initiatorname")] {
        if name.is_some_and(|name| !matches!(name.get(..3), Some("iqn" | "eui" | "naa"))) {
            errs.push(Error::invalid(&path.child(field), name, "must be valid format"));
        }
    }
    if source["secretRef"].is_object() && source["secretRef"]["name"].is_null() {
        errs.push(Error::required(&path.child("secretRef.name"), ""));
    }
    if (source["chapAuthDiscovery"] == true || source["chapAuthSession"] == true) && source["secretRef"].is_null() {
        errs.push(Error::required(&path.child("secretRef"), ""));
    }
}

fn azure_disk(source: &Value, path: &Path, errs: &mut ErrorList) {
    const BLOB: &str = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";
    const MANAGED: &str =
        "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
    for (field, allowed) in
        [("cachingMode", ["None", "ReadOnly", "ReadWrite"]), ("kind", ["Dedicated", "Managed", "Shared"])]
    {
        if let Some(value) = source[field].as_str() {
            supported(value, &allowed, &path.child(field), errs);
        }
    }
    let (start, form) = if source["kind"] == "Managed" { ("/subscriptions/", MANAGED) } else { ("https://", BLOB) };
    if !word(source, "diskURI").starts_with(start) {
        errs.push(Error::not_supported(&path.child("diskURI"), word(source, "diskURI"), &[form]));
    }
}
