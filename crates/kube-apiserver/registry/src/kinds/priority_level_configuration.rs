//! PriorityLevelConfiguration: the concurrency limit and the queuing of a priority level.

use k8s_openapi::api::flowcontrol::v1::{
    LimitedPriorityLevelConfiguration, PriorityLevelConfiguration, QueuingConfiguration,
};

use crate::defaults::{fill, fill_number};
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, condition, spec, status, supported, text};

const MAX_QUEUES: i32 = 10_000_000;
const MAX_ENTROPY: f64 = 60.0;

pub struct Rules;

impl Strategy for Rules {
    type Object = PriorityLevelConfiguration;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut PriorityLevelConfiguration) {
        let spec = &mut object.spec;
        if spec.type_ == "Exempt" {
            let exempt = spec.exempt.get_or_insert_default();
            fill(&mut exempt.nominal_concurrency_shares, 0);
            fill(&mut exempt.lendable_percent, 0);
        }
        let Some(limited) = &mut spec.limited else { return };
        fill(&mut limited.nominal_concurrency_shares, 30);
        fill(&mut limited.lendable_percent, 0);
        if let Some(queuing) = &mut limited.limit_response.queuing {
            fill_number(&mut queuing.hand_size, 8);
            fill_number(&mut queuing.queues, 64);
            fill_number(&mut queuing.queue_length_limit, 50);
        }
    }

    fn prepare_create(&self, object: &mut PriorityLevelConfiguration, _ctx: &Context) {
        object.status = None;
    }

    fn prepare_update(&self, new: &mut PriorityLevelConfiguration, old: &PriorityLevelConfiguration, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
    }

    fn validate_create(&self, object: &PriorityLevelConfiguration, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let of = &object.spec;
        let exempt = text(&object.metadata.name) == "exempt";
        supported(&of.type_, &["Exempt", "Limited"], &spec().child("type"), &mut errs);
        if exempt != (of.type_ == "Exempt") {
            let why = "must be 'Exempt' if and only if `name` is 'exempt'";
            errs.push(Error::invalid(&spec().child("type"), of.type_.as_str(), why));
        }
        if of.type_ == "Limited" && of.exempt.is_some() {
            errs.push(Error::forbidden(&spec().child("exempt"), "must be nil if the type is Limited"));
        } else if let Some(given) = &of.exempt {
            validate_shares_and_lending(
                given.nominal_concurrency_shares,
                given.lendable_percent,
                &spec().child("exempt"),
                &mut errs,
            );
        }
        match (&of.limited, of.type_.as_str()) {
            (None, "Limited") => {
                errs.push(Error::required(&spec().child("limited"), "must not be empty when type is Limited"));
            }
            (Some(_), "Exempt") => {
                errs.push(Error::forbidden(&spec().child("limited"), "must be nil if the type is not Limited"));
            }
            (Some(limited), _) => validate_limited(limited, &spec().child("limited"), &mut errs),
            (None, _) => {}
        }
        errs
    }

    fn validate_update(
        &self,
        new: &PriorityLevelConfiguration,
        _old: &PriorityLevelConfiguration,
        ctx: &Context,
    ) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        let conditions = new.status.iter().flat_map(|of| of.conditions.iter().flatten());
        let types: Vec<_> = conditions.map(|of| of.type_.as_str()).collect();
        condition::validate_condition_types(&types, &status().child("conditions"), &mut errs);
        errs
    }
}

/// Validates the shares and the lendable percentage of a limited or exempt level.
fn validate_shares_and_lending(shares: Option<i32>, lends: Option<i32>, path: &Path, errs: &mut ErrorList) {
    let shares = shares.unwrap_or(0);
    if shares < 0 {
        let at = path.child("nominalConcurrencyShares");
        errs.push(Error::invalid(&at, shares, "must be a non-negative integer"));
    }
    let lends = lends.unwrap_or(0);
    if !(0..=100).contains(&lends) {
        let at = path.child("lendablePercent");
        errs.push(Error::invalid(&at, lends, "must be between 0 and 100, inclusive"));
    }
}

fn validate_limited(limited: &LimitedPriorityLevelConfiguration, path: &Path, errs: &mut ErrorList) {
    validate_shares_and_lending(limited.nominal_concurrency_shares, limited.lendable_percent, path, errs);
    if let Some(borrows) = limited.borrowing_limit_percent.filter(|borrows| *borrows < 0) {
        let at = path.child("borrowingLimitPercent");
        errs.push(Error::invalid(&at, borrows, "if specified, must be a non-negative integer"));
    }
    let response = &limited.limit_response;
    let path = path.child("limitResponse");
    supported(&response.type_, &["Queue", "Reject"], &path.child("type"), errs);
    match (&response.queuing, response.type_.as_str()) {
        (Some(_), "Reject") => {
            errs.push(Error::forbidden(
                &path.child("queuing"),
                "must be nil if limited.limitResponse.type is not Limited",
            ));
        }
        (None, "Queue") => {
            let why = "must not be empty if limited.limitResponse.type is Limited";
            errs.push(Error::required(&path.child("queuing"), why));
        }
        (Some(queuing), _) => validate_queues(queuing, &path.child("queuing"), errs),
        (None, _) => {}
    }
}

fn validate_queues(queuing: &QueuingConfiguration, path: &Path, errs: &mut ErrorList) {
    let [queues, hand, length] =
        [queuing.queues, queuing.hand_size, queuing.queue_length_limit].map(|value| value.unwrap_or(0));
    for (field, value) in [("queueLengthLimit", length), ("queues", queues), ("handSize", hand)] {
        if value <= 0 {
            errs.push(Error::invalid(&path.child(field), value, "must be positive"));
        }
    }
    if queues > MAX_QUEUES {
        let why = format!("must not be greater than {MAX_QUEUES}");
        errs.push(Error::invalid(&path.child("queues"), queues, &why));
    }
    let at = path.child("handSize");
    if hand > queues {
        errs.push(Error::invalid(&at, hand, &format!("should not be greater than queues ({queues})")));
    } else if f64::from(hand) * f64::from(queues).log2() > MAX_ENTROPY {
        let why = format!(
            "required entropy bits of deckSize {queues} and handSize {hand} should not be greater than {MAX_ENTROPY}"
        );
        errs.push(Error::invalid(&at, hand, &why));
    }
}
