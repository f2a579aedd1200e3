//! Reads containers, object references and projected tokens from an encoded pod.

use super::wire::{Message, SPEC};

// PodSpec
const VOLUMES: u32 = 1;
const CONTAINERS: u32 = 2;
pub const RESTART_POLICY: u32 = 3;
pub const SERVICE_ACCOUNT: u32 = 8;
const IMAGE_PULL_SECRETS: u32 = 15;
const INIT_CONTAINERS: u32 = 20;
// Container
const ENV: u32 = 7;
const READINESS_PROBE: u32 = 11;
const ENV_FROM: u32 = 19;
const STARTUP_PROBE: u32 = 22;
const CONTAINER_RESTART_POLICY: u32 = 24;
// EnvVar, Volume, VolumeSource and VolumeProjection
const VALUE_FROM: u32 = 3;
const VOLUME_SOURCE: u32 = 2;
const SECRET_VOLUME: u32 = 6;
const CONFIG_MAP_VOLUME: u32 = 19;
const PROJECTED_VOLUME: u32 = 26;
const TOKEN_PROJECTION: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    ConfigMap,
    Secret,
}

#[derive(Debug)]
pub struct Reference<'a> {
    pub kind: Kind,
    pub name: &'a str,
    pub is_optional: bool,
}

pub struct Container<'a> {
    pub name: &'a str,
    pub image: &'a str,
    pub is_init: bool,
    pub fields: Message<'a>,
}

impl Container<'_> {
    /// Returns false for init containers other than sidecars.
    pub fn keeps_running(&self) -> bool {
        !self.is_init || self.fields.text(CONTAINER_RESTART_POLICY) == "Always"
    }

    pub fn waits_for_probe(&self) -> bool {
        self.fields.get(READINESS_PROBE).is_some() || self.fields.get(STARTUP_PROBE).is_some()
    }
}

pub fn containers(pod: Message<'_>) -> impl Iterator<Item = Container<'_>> {
    [(INIT_CONTAINERS, true), (CONTAINERS, false)].into_iter().flat_map(move |(list, is_init)| {
        pod.at(SPEC).repeated_field(list).map(move |fields| Container {
            name: fields.text(1),
            image: fields.text(2),
            is_init,
            fields,
        })
    })
}

fn volumes(pod: Message<'_>) -> impl Iterator<Item = Message<'_>> {
    pod.at(SPEC).repeated_field(VOLUMES).map(|volume| volume.at(VOLUME_SOURCE))
}

fn projections(pod: Message<'_>) -> impl Iterator<Item = Message<'_>> {
    volumes(pod).flat_map(|volume| volume.at(PROJECTED_VOLUME).repeated_field(1))
}

/// Returns the audience and the lifetime in seconds of each projected token.
pub fn tokens(pod: Message<'_>) -> impl Iterator<Item = (&str, u64)> {
    projections(pod).filter_map(|source| source.get(TOKEN_PROJECTION)).map(|token| (token.text(1), token.integer(2)))
}

/// Returns the pod's ConfigMaps and Secrets, possibly with repetitions.
pub fn references<'a>(pod: Message<'a>) -> Vec<Reference<'a>> {
    // A source starts with a LocalObjectReference. The number of its `optional` field varies.
    let read = |kind, source: Message<'a>, optional| Reference {
        kind,
        name: source.at(1).text(1),
        is_optional: source.integer(optional) == 1,
    };
    let either = |parent: Message<'a>, config_map, secret, optional| {
        [read(Kind::ConfigMap, parent.at(config_map), optional), read(Kind::Secret, parent.at(secret), optional)]
    };
    let secret = |source: Message<'a>, is_optional| Reference { kind: Kind::Secret, name: source.text(1), is_optional };
    let mut all = Vec::from_iter(pod.at(SPEC).repeated_field(IMAGE_PULL_SECRETS).map(|source| secret(source, true)));
    for volume in volumes(pod) {
        let source = volume.at(SECRET_VOLUME);
        all.extend([read(Kind::ConfigMap, volume.at(CONFIG_MAP_VOLUME), 4), secret(source, source.integer(4) == 1)]);
    }
    all.extend(projections(pod).flat_map(|source| either(source, 3, 1, 4)));
    for Container { fields, .. } in containers(pod) {
        all.extend(fields.repeated_field(ENV).flat_map(|variable| either(variable.at(VALUE_FROM), 3, 4, 3)));
        all.extend(fields.repeated_field(ENV_FROM).flat_map(|source| either(source, 2, 3, 2)));
    }
    all.retain(|reference| !reference.name.is_empty());
    all
}
