//! Warnings about volumes and PVCs: removed drivers, fractional byte sizes, and overlapping files.

use api::Path;
use k8s_openapi::api::core::v1::{KeyToPath, PersistentVolumeClaimSpec, PodSpec, Volume, VolumeProjection};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::fractional;
use crate::validation::{items, text};

/// Only this many files are checked, because each is compared with all before it.
const MAX_FILES: usize = 256;

/// Returns the warnings about removed drivers in `$source`, a pod's volume or a PersistentVolume's spec.
macro_rules! removed_drivers {
    ($source:expr, $path:expr) => {
        [
            ($source.photon_persistent_disk.is_some(), "photonPersistentDisk", "v1.11", "v1.16"),
            ($source.scale_io.is_some(), "scaleIO", "v1.16", "v1.22"),
            ($source.flocker.is_some(), "flocker", "v1.22", "v1.25"),
            ($source.storageos.is_some(), "storageOS", "v1.22", "v1.25"),
            ($source.quobyte.is_some(), "quobyte", "v1.22", "v1.25"),
            ($source.glusterfs.is_some(), "glusterfs", "v1.25", "v1.26"),
            ($source.cephfs.is_some(), "cephfs", "v1.28", "v1.31"),
            ($source.rbd.is_some(), "rbd", "v1.28", "v1.31"),
        ]
        .into_iter()
        .filter(|(is_set, ..)| *is_set)
        .map(|(_, field, since, until)| format!("{}.{field}: deprecated in {since}, non-functional in {until}+", $path))
    };
}
pub(crate) use removed_drivers;

pub fn claim(spec: &PersistentVolumeClaimSpec, path: &Path) -> Vec<String> {
    let lists = spec.resources.iter().flat_map(|of| [(&of.requests, "requests"), (&of.limits, "limits")]);
    let sizes = lists.filter_map(|(list, name)| Some((list.as_ref()?.get("storage")?, name)));
    sizes.filter_map(|(size, name)| fractional(&size.0, &path.child("resources").child(name).key("storage"))).collect()
}

/// Warns about an annotation that a field has replaced.
pub fn superseded(of: &ObjectMeta, annotation: &str, since: &str, field: &str) -> Option<String> {
    of.annotations.as_ref()?.get(annotation)?;
    Some(format!("metadata.annotations[{annotation}]: deprecated since {since}; use {field:?} attribute instead"))
}

pub(super) fn pod_spec(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    for (path, volume) in items(&spec.volumes, &path.child("volumes")) {
        if let Some(of) = volume.ephemeral.as_ref().and_then(|e| e.volume_claim_template.as_ref()) {
            found.extend(claim(&of.spec, &path.child("ephemeral.volumeClaimTemplate.spec")));
        }
        if volume.git_repo.is_some() {
            found.push(format!("{path}.gitRepo: deprecated in v1.11, and disabled by default in v1.33+"));
        }
        found.extend(removed_drivers!(volume, path));
        overlapping_files(volume, found);
    }
}

/// The paths of one projected source, with its type and its name, if it has one.
type Source<'a> = (Vec<&'a str>, &'static str, Option<&'a str>);

fn key_paths<'a>(items: &'a Option<Vec<KeyToPath>>, type_: &'static str, name: &'a str) -> Source<'a> {
    (items.iter().flatten().map(|item| item.path.as_str()).collect(), type_, Some(name))
}

fn projected_paths(source: &VolumeProjection) -> Option<Source<'_>> {
    let fields = source.downward_api.iter().map(|of| of.items.iter().flatten().map(|item| &*item.path).collect());
    (source.config_map.iter().map(|of| key_paths(&of.items, "ConfigMap", &of.name)))
        .chain(source.secret.iter().map(|of| key_paths(&of.items, "Secret", &of.name)))
        .chain(fields.map(|paths| (paths, "DownwardAPI", None)))
        .chain(source.service_account_token.iter().map(|of| (vec![&*of.path], "ServiceAccountToken", None)))
        .chain(
            source
                .cluster_trust_bundle
                .iter()
                .map(|of| (vec![&*of.path], "ClusterTrustBundle", of.name.as_deref().or(of.signer_name.as_deref()))),
        )
        .next()
}

fn pod_certificate(source: &VolumeProjection) -> impl Iterator<Item = Source<'_>> {
    let files = source.pod_certificate.iter().flat_map(|of| {
        [
            (text(&of.certificate_chain_path), "PodCertificate chain"),
            (text(&of.key_path), "PodCertificate key"),
            (text(&of.credential_bundle_path), "PodCertificate credential bundle"),
        ]
    });
    files.filter(|(path, _)| !path.is_empty()).map(|(path, type_)| (vec![path], type_, None))
}

fn describe((_, type_, name): &Source<'_>) -> String {
    name.map_or_else(|| format!("({type_})"), |name| format!("({type_} {:?})", api::field::shortened(name)))
}

fn overlapping_files(volume: &Volume, found: &mut Vec<String>) {
    let fields = volume.downward_api.iter().map(|of| of.items.iter().flatten().map(|item| &*item.path).collect());
    let plain = (volume.config_map.iter().map(|of| key_paths(&of.items, "ConfigMap", &of.name)))
        .chain(volume.secret.iter().map(|of| key_paths(&of.items, "Secret", text(&of.secret_name))))
        .chain(fields.map(|paths| (paths, "DownwardAPI", None)));
    for source in plain {
        for [(later, _), (earlier, _)] in overlaps(std::slice::from_ref(&source)) {
            found.push(format!(
                "volume {:?} {}: overlapping paths: {later:?} with {earlier:?}",
                volume.name,
                describe(&source)
            ));
        }
    }
    let sources = || volume.projected.iter().flat_map(|of| of.sources.iter().flatten());
    let all = sources().flat_map(|source| projected_paths(source).into_iter().chain(pod_certificate(source)));
    for pair in overlaps(&all.collect::<Vec<_>>()) {
        let [later, earlier] = pair.map(|(path, source)| format!("{path:?} {}", describe(source)));
        found.push(format!("volume {:?} (Projected): overlapping paths: {later} with {earlier}", volume.name));
    }
    if sources().any(|source| *source == Default::default()) {
        found.push(format!("volume {:?} (Projected) has no sources provided", volume.name));
    }
}

/// Returns the pairs of paths that are equal or nested, the later one first.
fn overlaps<'s, 'a>(sources: &'s [Source<'a>]) -> Vec<[(&'a str, &'s Source<'a>); 2]> {
    let of_source = |source: &'s Source<'a>| source.0.iter().map(move |path| (path.trim_end_matches('/'), source));
    let all: Vec<_> = sources.iter().flat_map(of_source).take(MAX_FILES).collect();
    let is_in = |inner: &str, outer: &str| {
        inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let pairs = all.iter().enumerate().flat_map(|(at, later)| all[..at].iter().map(|earlier| [*later, *earlier]));
    let overlapping = pairs.filter(|[(one, _), (other, _)]| is_in(one, other) || is_in(other, one));
    let short = |(path, source): (&'a str, &'s Source<'a>)| (api::field::shortened(path), source);
    overlapping.take(super::MAX_PAIR_WARNINGS).map(|pair| pair.map(short)).collect()
}
