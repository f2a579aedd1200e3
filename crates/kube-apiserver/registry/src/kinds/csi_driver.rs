//! CSIDriver: the capabilities and requirements of a CSI driver.

use std::collections::BTreeSet;

use k8s_openapi::api::storage::v1::{CSIDriver, TokenRequest};

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, immutable, items, spec, supported, text};

const MIN_TOKEN_SECONDS: i64 = 10 * 60;
const MAX_TOKEN_SECONDS: i64 = 1 << 32;
const MIN_UPDATE_SECONDS: i64 = 10;
const LIFECYCLE_MODES: [&str; 2] = ["Persistent", "Ephemeral"];
const FS_GROUP_POLICIES: [&str; 3] = ["File", "None", "ReadWriteOnceWithFSType"];

pub type Rules = GatedRules<false>;

/// `LIMIT_SCALING` is the VolumeLimitScaling gate.
pub struct GatedRules<const LIMIT_SCALING: bool>;

impl<const LIMIT_SCALING: bool> Strategy for GatedRules<LIMIT_SCALING> {
    type Object = CSIDriver;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut CSIDriver) {
        let spec = &mut object.spec;
        fill(&mut spec.attach_required, true);
        fill(&mut spec.pod_info_on_mount, false);
        fill(&mut spec.storage_capacity, false);
        fill(&mut spec.requires_republish, false);
        fill(&mut spec.se_linux_mount, false);
        if LIMIT_SCALING {
            fill(&mut spec.prevent_pod_scheduling_if_missing, false);
        }
        fill(&mut spec.fs_group_policy, "ReadWriteOnceWithFSType".to_owned());
        if spec.volume_lifecycle_modes.as_ref().is_none_or(Vec::is_empty) {
            spec.volume_lifecycle_modes = Some(vec!["Persistent".to_owned()]);
        }
    }

    /// A new CSIDriver has no generation, which counts only updates.
    fn prepare_create(&self, object: &mut CSIDriver, _ctx: &Context) {
        object.metadata.generation = None;
    }

    fn validate_create(&self, object: &CSIDriver, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let of = &object.spec;
        let flags = [
            (of.attach_required, "attachRequired"),
            (of.pod_info_on_mount, "podInfoOnMount"),
            (of.storage_capacity, "storageCapacity"),
        ];
        for (_, field) in flags.iter().filter(|(flag, _)| flag.is_none()) {
            errs.push(Error::required(&spec().child(field), &format!("{field} is required")));
        }
        supported(text(&of.fs_group_policy), &FS_GROUP_POLICIES, &spec().child("fsGroupPolicy"), &mut errs);
        validate_token_requests(&of.token_requests, &spec().child("tokenRequests"), &mut errs);
        if let Some(in_secrets) = of.service_account_token_in_secrets.filter(|_| !has_token_requests(object)) {
            let detail = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
            errs.push(Error::invalid(&spec().child("serviceAccountTokenInSecrets"), in_secrets, detail));
        }
        for mode in of.volume_lifecycle_modes.iter().flatten() {
            supported(mode, &LIFECYCLE_MODES, &spec().child("volumeLifecycleModes"), &mut errs);
        }
        if let Some(seconds) = of.node_allocatable_update_period_seconds.filter(|s| *s < MIN_UPDATE_SECONDS) {
            let detail = format!("must be greater than or equal to {MIN_UPDATE_SECONDS} seconds");
            errs.push(Error::invalid(&spec().child("nodeAllocatableUpdatePeriodSeconds"), seconds, &detail));
        }
        errs
    }

    fn validate_update(&self, new: &CSIDriver, old: &CSIDriver, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        // Upstream misspells the field in this error.
        let path = spec().child("attachedRequired");
        immutable(&new.spec.attach_required, &old.spec.attach_required, &path, &mut errs);
        let modes = (&new.spec.volume_lifecycle_modes, &old.spec.volume_lifecycle_modes);
        immutable(modes.0, modes.1, &spec().child("volumeLifecycleModes"), &mut errs);
        errs
    }

    fn warnings(&self, object: &CSIDriver) -> Vec<String> {
        const ADVICE: &str = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to \
                              prevent possible logging of tokens in volume attributes";
        let is_unset = has_token_requests(object) && object.spec.service_account_token_in_secrets.is_none();
        Vec::from_iter(is_unset.then(|| ADVICE.to_owned()))
    }

    fn update_warnings(&self, new: &CSIDriver, old: &CSIDriver) -> Vec<String> {
        if new.spec.token_requests == old.spec.token_requests { Vec::new() } else { self.warnings(new) }
    }
}

fn has_token_requests(driver: &CSIDriver) -> bool {
    driver.spec.token_requests.as_ref().is_some_and(|requests| !requests.is_empty())
}

fn validate_token_requests(requests: &Option<Vec<TokenRequest>>, path: &Path, errs: &mut ErrorList) {
    let mut audiences = BTreeSet::new();
    for (path, request) in items(requests, path) {
        if !audiences.insert(request.audience.as_str()) {
            errs.push(Error::duplicate(&path.child("audience"), request.audience.as_str()));
        }
        let Some(seconds) = request.expiration_seconds else { continue };
        let path = path.child("expirationSeconds");
        if seconds < MIN_TOKEN_SECONDS {
            errs.push(Error::invalid(&path, seconds, "may not specify a duration less than 10 minutes"));
        }
        if seconds > MAX_TOKEN_SECONDS {
            errs.push(Error::invalid(&path, seconds, "may not specify a duration larger than 2^32 seconds"));
        }
    }
}
