//! Validates the volume sources that a driver mounts. Pods and PersistentVolumes have separate types with the same
//! fields for them, so they are validated as JSON.

use serde_json::Value;

use super::{Error, ErrorList, Path, max_bytes, maybe_name, names, push_invalid, supported, volume_mount};

const MAX_DRIVER_BYTES: usize = 63;
const HOST_PORT_PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
/// The required fields of each source.
const REQUIRED_FIELDS: &[(&str, &[&str])] = &[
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

/// `parent` is a pod's volume or the spec of a PersistentVolume.
pub fn sources(parent: &Value, path: &Path, errs: &mut ErrorList) {
    for (kind, source) in parent.as_object().into_iter().flatten() {
        let path = path.child(if kind == "gcePersistentDisk" { "persistentDisk" } else { kind });
        let required_fields = REQUIRED_FIELDS.iter().filter(|(of, _)| of == kind).flat_map(|(_, fields)| *fields);
        for field in required_fields.filter(|field| !has_field(source, field)) {
            errs.push(Error::required(&path.child(field), if *field == "registry" { HOST_PORT_PAIRS } else { "" }));
        }
        for (field, min) in [("lun", 0), ("partition", 1)] {
            if let Some(number) = source[field].as_i64().filter(|number| !(0..=255).contains(number)) {
                let detail = format!("must be between {min} and 255, inclusive");
                errs.push(Error::invalid(&path.child(field), number, &detail));
            }
        }
        driver_specific(kind, source, &path, errs);
    }
}

fn string_field<'a>(source: &'a Value, field: &str) -> &'a str {
    source[field].as_str().unwrap_or_default()
}

fn has_field(source: &Value, field: &str) -> bool {
    !string_field(source, field).is_empty() || source[field].get(0).is_some()
}

fn driver_specific(kind: &str, source: &Value, path: &Path, errs: &mut ErrorList) {
    match kind {
        "azureDisk" => azure_disk(source, path, errs),
        "azureFile" if source["secretNamespace"] == "" => {
            errs.push(Error::required(&path.child("secretNamespace"), ""))
        }
        "cinder" => secret(source, "name", path, errs),
        "csi" => driver_name(string_field(source, "driver"), &path.child("driver"), errs),
        "fc" => fibre_channel(source, path, errs),
        "flexVolume" => flex_options(source, &path.child("options"), errs),
        "flocker" => flocker(source, path, errs),
        "gitRepo" => volume_mount::relative_path(string_field(source, "directory"), &path.child("directory"), errs),
        "glusterfs" => check_dns_labels(source, &["endpointsNamespace"], path, errs),
        "iscsi" => iscsi(source, path, errs),
        "local" => volume_mount::no_backsteps(string_field(source, "path"), &path.child("path"), errs),
        "nfs" if !string_field(source, "path").starts_with('/') => {
            errs.push(Error::invalid(&path.child("path"), string_field(source, "path"), "must be an absolute path"));
        }
        "quobyte" => quobyte(source, path, errs),
        "storageos" => {
            check_dns_labels(source, &["volumeName", "volumeNamespace"], path, errs);
            secret(source, "name", path, errs);
        }
        _ => {}
    }
}

/// These drivers' Secret references need a namespace, because a PersistentVolume has none.
pub fn secret_namespaces(spec: &Value, path: &Path, errs: &mut ErrorList) {
    ["cinder", "storageos"].into_iter().for_each(|kind| secret(&spec[kind], "namespace", &path.child(kind), errs));
}

fn secret(source: &Value, field: &str, path: &Path, errs: &mut ErrorList) {
    if source["secretRef"].is_object() && !has_field(&source["secretRef"], field) {
        errs.push(Error::required(&path.child("secretRef").child(field), ""));
    }
}

fn check_dns_labels(source: &Value, fields: &[&str], path: &Path, errs: &mut ErrorList) {
    fields.iter().for_each(|field| maybe_name(string_field(source, field), names::dns_label, &path.child(field), errs));
}

fn flocker(source: &Value, path: &Path, errs: &mut ErrorList) {
    let name = string_field(source, "datasetName");
    match (name.is_empty(), has_field(source, "datasetUUID")) {
        (true, false) => errs.push(Error::required(path, "one of datasetName and datasetUUID is required")),
        (false, true) => {
            errs.push(Error::invalid(
                path,
                "resource",
                "datasetName and datasetUUID can not be specified simultaneously",
            ));
        }
        _ => {}
    }
    if name.contains('/') {
        errs.push(Error::invalid(&path.child("datasetName"), name, "must not contain '/'"));
    }
}

fn quobyte(source: &Value, path: &Path, errs: &mut ErrorList) {
    let registry = string_field(source, "registry");
    if string_field(source, "tenant").len() > 64 {
        errs.push(Error::required(
            &path.child("tenant"),
            "must be a UUID and may not exceed a length of 64 characters",
        ));
    } else if !registry.is_empty() && !registry.split(',').all(|pair| pair.contains(':')) {
        errs.push(Error::invalid(&path.child("registry"), registry, HOST_PORT_PAIRS));
    }
}

pub(crate) fn driver_name(name: &str, path: &Path, errs: &mut ErrorList) {
    max_bytes(name.len(), MAX_DRIVER_BYTES, path, errs);
    push_invalid(names::dns_subdomain(&name.to_lowercase()), name, path, errs);
}

/// These keys are reserved, because the kubelet uses them to pass the pod and its Secrets to the driver.
fn flex_options(source: &Value, path: &Path, errs: &mut ErrorList) {
    for (key, _) in source["options"].as_object().into_iter().flatten() {
        let domain = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            errs.push(Error::invalid(&path.key(key), key.as_str(), "kubernetes.io and k8s.io namespaces are reserved"));
        }
    }
}

fn fibre_channel(source: &Value, path: &Path, errs: &mut ErrorList) {
    let at = path.child("targetWWNs");
    match (has_field(source, "targetWWNs"), has_field(source, "wwids")) {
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
        if name.is_some_and(|name| !is_iscsi_name(name)) {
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

/// Accepts the names of RFC 3720: `iqn.2001-04.com.example:disk`, or a number of 64 or 128 bits.
fn is_iscsi_name(name: &str) -> bool {
    let is_number = |text: &str, length: usize| text.len() == length && text.bytes().all(|b| b.is_ascii_alphanumeric());
    let is_qualified = |text: &str| {
        let (date, rest) = text.split_once('.').unwrap_or_default();
        let (domain, own) = rest.split_once(':').unwrap_or_default();
        date.bytes().map(|b| if b.is_ascii_digit() { b'0' } else { b }).eq(*b"0000-00")
            && !domain.is_empty()
            && domain.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
            && !own.is_empty()
            && !own.contains(|sign: char| sign.is_whitespace() || ",;*&$|".contains(sign))
    };
    match name.split_at_checked(4) {
        Some(("iqn.", rest)) => is_qualified(rest),
        Some(("eui.", rest)) => is_number(rest, 16),
        Some(("naa.", rest)) => is_number(rest, 32),
        _ => false,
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
    if !string_field(source, "diskURI").starts_with(start) {
        errs.push(Error::not_supported(&path.child("diskURI"), string_field(source, "diskURI"), &[form]));
    }
}
