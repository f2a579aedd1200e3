//! Volumes of a pod.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    DownwardAPIVolumeFile, EphemeralVolumeSource, HostPathVolumeSource, KeyToPath, ProjectedVolumeSource, Volume,
    VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::volume_mount::relative_path;
use super::{
    Error, ErrorList, Path, certificate, env, forbid_set, items, json, maybe_name, maybe_one_of, names, push_invalid,
    required, required_name, resources, selector, text, volume_driver,
};
use crate::defaults::volume::source_names;

const HOST_PATH_TYPES: [&str; 8] =
    ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];
const MODE_RANGE: &str = "must be a number between 0 and 0777 (octal), both inclusive";

/// Validates the volumes, and returns the names of the valid ones. Only those can be mounted.
pub fn volumes<'a>(
    list: &'a Option<Vec<Volume>>,
    is_pod: bool,
    path: &Path,
    errs: &mut ErrorList,
) -> BTreeSet<&'a str> {
    let mut valid = BTreeSet::new();
    for (path, v) in items(list, path) {
        let (at, before) = (path.child("name"), errs.len());
        source(v, is_pod, &path, errs);
        required_name(&v.name, names::dns_label, &at, errs);
        if v.iscsi.as_ref().is_some_and(|of| of.initiator_name.is_some() && v.name.len() + of.target_portal.len() >= 64)
        {
            let why = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
                iscsi.initiatorName is specified.";
            errs.push(Error::invalid(&at, v.name.as_str(), why));
        }
        if valid.contains(v.name.as_str()) {
            errs.push(Error::duplicate(&at, v.name.as_str()));
        }
        if errs.len() == before {
            valid.insert(v.name.as_str());
        }
    }
    valid
}

/// Validates the PVC names of ephemeral volumes, which are made from the names of the pod and the volume.
pub(crate) fn ephemeral_claim_names(pod: &str, list: &Option<Vec<Volume>>, path: &Path, errs: &mut ErrorList) {
    // A pod name that is too long has its own error, which would otherwise be repeated for every volume.
    if pod.len() > api::names::SUBDOMAIN_MAX {
        return;
    }
    let mut ephemeral_claims = BTreeSet::new();
    for (i, v) in list.iter().flatten().enumerate().filter(|(_, v)| v.ephemeral.is_some() && !v.name.is_empty()) {
        let claim = format!("{pod}-{}", v.name);
        let problems = names::dns_subdomain(&claim).into_iter().map(|why| format!("PVC name {claim:?}: {why}"));
        push_invalid(problems.collect(), &v.name, &path.index(i).child("name"), errs);
        ephemeral_claims.insert(claim);
    }
    for (path, v) in items(list, path) {
        if let Some(used) =
            v.persistent_volume_claim.as_ref().filter(|used| ephemeral_claims.contains(&used.claim_name))
        {
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errs.push(Error::invalid(&path.child("persistentVolumeClaim.claimName"), used.claim_name.as_str(), detail));
        }
    }
}

/// Rejects ServiceAccount token volumes in a pod without a ServiceAccount. Templates are exempt, because admission may
/// still give their pods one.
pub(crate) fn forbid_token_volumes(list: &Option<Vec<Volume>>, path: &Path, errs: &mut ErrorList) {
    for (path, of) in items(list, path).filter_map(|(path, v)| Some((path, v.projected.as_ref()?))) {
        for (path, source) in items(&of.sources, &path.child("projected.sources")) {
            let set = [(source.service_account_token.is_some(), "serviceAccountToken")];
            forbid_set(&set, "must not be specified when serviceAccountName is not set", &path, errs);
        }
    }
}

fn source(v: &Volume, is_pod: bool, path: &Path, errs: &mut ErrorList) {
    let sources = source_names(v);
    if sources.is_empty() {
        errs.push(Error::required(path, "must specify a volume type"));
    }
    for extra in sources.iter().skip(1) {
        // Upstream misspells this field name in the error, so we do too.
        let extra = if *extra == "downwardAPI" { "downwarAPI" } else { extra };
        errs.push(Error::forbidden(&path.child(extra), "may not specify more than 1 volume type"));
    }
    match sources.first().copied() {
        Some("emptyDir") => empty_dir(v, &path.child("emptyDir"), errs),
        Some("hostPath") => v.host_path.iter().for_each(|h| host_path(h, &path.child("hostPath"), errs)),
        Some("secret" | "configMap" | "downwardAPI" | "projected") => file_sources(v, path, errs),
        Some("persistentVolumeClaim") => {
            let name = v.persistent_volume_claim.as_ref().map_or("", |c| c.claim_name.as_str());
            required(name, &path.child("persistentVolumeClaim").child("claimName"), errs);
        }
        Some("csi") => {
            volume_driver::sources(&json(v), path, errs);
            csi(v, &path.child("csi"), errs);
        }
        Some("ephemeral") => v.ephemeral.iter().for_each(|e| ephemeral(e, &path.child("ephemeral"), errs)),
        Some("image") => image(v, is_pod, &path.child("image"), errs),
        _ => volume_driver::sources(&json(v), path, errs),
    }
}

fn empty_dir(v: &Volume, path: &Path, errs: &mut ErrorList) {
    let Some(source) = &v.empty_dir else { return };
    if source.size_limit.as_ref().and_then(|limit| resources::value(&limit.0)).is_some_and(|q| q.is_negative()) {
        errs.push(Error::forbidden(&path.child("sizeLimit"), "SizeLimit field must be a valid resource quantity"));
    }
    if let Some(mode @ (..0 | 0o2000..)) = source.mode {
        let detail = "must be a number between 0 and 01777 (octal), both inclusive";
        errs.push(Error::invalid(&path.child("mode"), mode, detail));
    }
}

pub(crate) fn host_path(h: &HostPathVolumeSource, path: &Path, errs: &mut ErrorList) {
    if h.path.is_empty() {
        errs.push(Error::required(&path.child("path"), ""));
        return;
    }
    super::volume_mount::no_backsteps(&h.path, &path.child("path"), errs);
    maybe_one_of(text(&h.type_), &HOST_PATH_TYPES, &path.child("type"), errs);
}

fn csi(v: &Volume, path: &Path, errs: &mut ErrorList) {
    let Some(csi) = &v.csi else { return };
    if let Some(secret) = &csi.node_publish_secret_ref {
        required(&secret.name, &path.child("nodePublishSecretRef").child("name"), errs);
        maybe_name(&secret.name, names::dns_subdomain, &path.child("name"), errs);
    }
}

fn ephemeral(e: &EphemeralVolumeSource, path: &Path, errs: &mut ErrorList) {
    let path = path.child("volumeClaimTemplate");
    let Some(template) = &e.volume_claim_template else {
        errs.push(Error::required(&path, ""));
        return;
    };
    if let Some(of) = &template.metadata {
        claim_metadata(of, &path, errs);
    }
    super::volume_claim::claim_spec(&template.spec, &path.child("spec"), errs);
}

/// The template of a PVC or a ResourceClaim may have only labels and annotations in its metadata.
pub(crate) fn claim_metadata(of: &ObjectMeta, path: &Path, errs: &mut ErrorList) {
    selector::labels(&of.labels, &path.child("metadata.labels"), errs);
    selector::annotations(&of.annotations, &path.child("metadata.annotations"), errs);
    let set = [
        (!text(&of.name).is_empty(), "name"),
        (!text(&of.generate_name).is_empty(), "generateName"),
        (!text(&of.namespace).is_empty(), "namespace"),
        (!text(&of.self_link).is_empty(), "selfLink"),
        (!text(&of.uid).is_empty(), "uID"),
        (!text(&of.resource_version).is_empty(), "resourceVersion"),
        (of.generation.is_some_and(|generation| generation != 0), "generation"),
        (of.creation_timestamp.is_some(), "creationTimestamp"),
        (of.deletion_timestamp.is_some(), "deletionTimestamp"),
        (of.deletion_grace_period_seconds.is_some(), "deletionGracePeriodSeconds"),
        (of.owner_references.as_ref().is_some_and(|all| !all.is_empty()), "ownerReferences"),
        (of.finalizers.as_ref().is_some_and(|all| !all.is_empty()), "finalizers"),
        (of.managed_fields.as_ref().is_some_and(|all| !all.is_empty()), "managedFields"),
    ];
    forbid_set(&set, "cannot be set", &path.child("metadata"), errs);
}

/// A template may omit the image reference, which something else fills in.
fn image(v: &Volume, is_pod: bool, path: &Path, errs: &mut ErrorList) {
    let Some(image) = &v.image else { return };
    if is_pod {
        required(text(&image.reference), &path.child("reference"), errs);
    }
    maybe_one_of(text(&image.pull_policy), &super::container::PULL_POLICIES, &path.child("pullPolicy"), errs);
}

/// Validates the volume sources that project files.
fn file_sources(v: &Volume, path: &Path, errs: &mut ErrorList) {
    if let Some(secret) = &v.secret {
        let path = path.child("secret");
        required(text(&secret.secret_name), &path.child("secretName"), errs);
        file_mode(secret.default_mode, &path.child("defaultMode"), errs);
        key_items(&secret.items, &path.child("items"), errs);
    } else if let Some(config_map) = &v.config_map {
        let path = path.child("configMap");
        required(&config_map.name, &path.child("name"), errs);
        file_mode(config_map.default_mode, &path.child("defaultMode"), errs);
        key_items(&config_map.items, &path.child("items"), errs);
    } else if let Some(downward) = &v.downward_api {
        let path = path.child("downwardAPI");
        file_mode(downward.default_mode, &path.child("defaultMode"), errs);
        for (_, item) in items(&downward.items, &path) {
            downward_file(item, &path, errs);
        }
    } else if let Some(projected) = &v.projected {
        self::projected(projected, &path.child("projected"), errs);
    }
}

fn file_mode(mode: Option<i32>, path: &Path, errs: &mut ErrorList) {
    if let Some(mode) = mode
        && !(0..=0o777).contains(&mode)
    {
        errs.push(Error::invalid(path, mode, MODE_RANGE));
    }
}

fn key_items(list: &Option<Vec<KeyToPath>>, path: &Path, errs: &mut ErrorList) {
    for (path, item) in items(list, path) {
        required(&item.key, &path.child("key"), errs);
        local_path(&item.path, &path.child("path"), errs);
        file_mode(item.mode, &path.child("mode"), errs);
    }
}

/// Validates the path of a file in a volume. Names that start with `..` are reserved for the kubelet's atomic writer.
fn local_path(target: &str, path: &Path, errs: &mut ErrorList) {
    if target.is_empty() {
        errs.push(Error::required(path, ""));
        return;
    }
    relative_path(target, path, errs);
    if target.starts_with("..") && !target.starts_with("../") {
        errs.push(Error::invalid(path, target, "must not start with '..'"));
    }
}

fn downward_file(item: &DownwardAPIVolumeFile, path: &Path, errs: &mut ErrorList) {
    local_path(&item.path, &path.child("path"), errs);
    match (&item.field_ref, &item.resource_field_ref) {
        (Some(field), other) => {
            env::field_ref(field, &env::VOLUME_FIELDS, &path.child("fieldRef"), errs);
            if other.is_some() {
                errs.push(Error::invalid(
                    path,
                    "resource",
                    "fieldRef and resourceFieldRef can not be specified simultaneously",
                ));
            }
        }
        (None, Some(resource)) => env::resource_field_ref(resource, true, &path.child("resourceFieldRef"), errs),
        (None, None) => errs.push(Error::required(path, "one of fieldRef and resourceFieldRef is required")),
    }
    file_mode(item.mode, &path.child("mode"), errs);
}

fn projected(p: &ProjectedVolumeSource, path: &Path, errs: &mut ErrorList) {
    file_mode(p.default_mode, &path.child("defaultMode"), errs);
    let mut taken = BTreeSet::new();
    for (at, source) in items(&p.sources, &path.child("sources")) {
        projection(source, &at, errs);
        source.service_account_token.iter().for_each(|token| local_path(&token.path, &path.child("path"), errs));
        let name = source.secret.as_ref().map(|of| &of.name).or(source.config_map.as_ref().map(|of| &of.name));
        let duplicates: Vec<_> =
            projected_paths(source).into_iter().filter(|target| !target.is_empty() && !taken.insert(*target)).collect();
        if let Some(target) = duplicates.first() {
            errs.push(Error::invalid(path, name.map_or(*target, String::as_str), "conflicting duplicate paths"));
        }
    }
}

fn projected_paths(p: &VolumeProjection) -> Vec<&str> {
    let mut all: Vec<&str> = Vec::new();
    let items =
        [p.secret.as_ref().and_then(|s| s.items.as_ref()), p.config_map.as_ref().and_then(|c| c.items.as_ref())];
    all.extend(items.into_iter().flatten().flatten().map(|i| i.path.as_str()));
    all.extend(p.downward_api.iter().flat_map(|d| d.items.iter().flatten()).map(|i| i.path.as_str()));
    all.extend(p.cluster_trust_bundle.iter().map(|t| t.path.as_str()));
    all.extend(p.pod_certificate.iter().flat_map(certificate::source_paths).map(|(_, target)| target));
    all
}

fn projection(p: &VolumeProjection, path: &Path, errs: &mut ErrorList) {
    let set = [
        p.secret.is_some(),
        p.config_map.is_some(),
        p.downward_api.is_some(),
        p.service_account_token.is_some(),
        p.cluster_trust_bundle.is_some(),
        p.pod_certificate.is_some(),
    ];
    if set.into_iter().filter(|set| *set).count() > 1 {
        errs.push(Error::forbidden(path, "may not specify more than 1 volume type per source"));
    }
    if let Some(secret) = &p.secret {
        required(&secret.name, &path.child("secret").child("name"), errs);
        key_items(&secret.items, &path.child("secret").child("items"), errs);
    }
    if let Some(config_map) = &p.config_map {
        required(&config_map.name, &path.child("configMap").child("name"), errs);
        key_items(&config_map.items, &path.child("configMap").child("items"), errs);
    }
    for item in p.downward_api.iter().flat_map(|d| d.items.iter().flatten()) {
        downward_file(item, &path.child("downwardAPI"), errs);
    }
    token_projection(p, &path.child("serviceAccountToken"), errs);
    if let Some(source) = &p.cluster_trust_bundle {
        let path = path.child("clusterTrustBundle");
        certificate::validate_bundle_source(source, &path, errs);
        local_path(&source.path, &path.child("path"), errs);
    }
    if let Some(source) = &p.pod_certificate {
        let path = path.child("podCertificate");
        certificate::validate_certificate_source(source, &path, errs);
        certificate::source_paths(source).for_each(|(field, target)| local_path(target, &path.child(field), errs));
    }
}

fn token_projection(p: &VolumeProjection, path: &Path, errs: &mut ErrorList) {
    let Some(token) = &p.service_account_token else { return };
    let seconds = token.expiration_seconds.unwrap_or(0);
    let at = path.child("expirationSeconds");
    if seconds < 600 {
        errs.push(Error::invalid(
            &at,
            json(&token.expiration_seconds),
            "may not specify a duration less than 10 minutes",
        ));
    } else if seconds > 1 << 32 {
        errs.push(Error::invalid(&at, seconds, "may not specify a duration larger than 2^32 seconds"));
    }
}
