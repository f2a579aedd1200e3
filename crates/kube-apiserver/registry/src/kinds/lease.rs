//! Lease, used for node heartbeats and leader election.

use k8s_openapi::api::coordination::v1::Lease;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, maybe_non_negative, spec};

pub struct Rules;

impl Strategy for Rules {
    type Object = Lease;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_CREATE_ON_UPDATE: bool = true;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut Lease) {
        let spec = object.spec.get_or_insert_default();
        // Coordinated elections are behind a feature gate that is off in 1.36.
        (spec.strategy, spec.preferred_holder) = (None, None);
    }

    fn validate_create(&self, object: &Lease, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let Some(lease) = &object.spec else { return errs };
        if let Some(seconds) = lease.lease_duration_seconds.filter(|s| *s <= 0) {
            errs.push(Error::invalid(&spec().child("leaseDurationSeconds"), seconds, "must be greater than 0"));
        }
        maybe_non_negative(lease.lease_transitions, &spec().child("leaseTransitions"), &mut errs);

        errs
    }
}
