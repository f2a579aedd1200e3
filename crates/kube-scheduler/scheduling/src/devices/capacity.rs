//! Consumable device capacity, which ResourceClaims share (KEP-5075), and counters, which devices share (KEP-4815).

use std::collections::BTreeMap;

use api::quantity::Quantity;
use k8s_openapi::api::resource::v1::{CapacityRequestPolicyRange, Device, DeviceCapacity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use super::pool::PoolGeneration;

pub(super) type Amounts = BTreeMap<String, Quantity>;

pub(super) fn parse_amounts(list: Option<&BTreeMap<String, Text>>) -> Amounts {
    list.into_iter().flatten().map(|(name, text)| (name.clone(), parse_quantity(text))).collect()
}

fn parse_quantity(text: &Text) -> Quantity {
    text.0.parse().unwrap_or_default()
}

/// Returns how much of each capacity a request consumes, or `None` if even an unused device would be too small.
pub(super) fn consumed_capacity(requested: &Amounts, device: &Device) -> Option<Amounts> {
    let has = |name: &String| device.capacity.as_ref().is_some_and(|all| all.contains_key(name));
    let each = device.capacity.iter().flatten().map(|(name, capacity)| {
        let consumed_amount = round_to_policy(requested.get(name).copied(), capacity)?;
        (Quantity::ZERO..=parse_quantity(&capacity.value))
            .contains(&consumed_amount)
            .then(|| (name.clone(), consumed_amount))
    });
    requested.keys().all(has).then(|| each.collect())?
}

/// Rounds an amount up as the request policy requires. Without an amount, returns the default or else the whole
/// capacity.
fn round_to_policy(requested: Option<Quantity>, capacity: &DeviceCapacity) -> Option<Quantity> {
    let policy = capacity.request_policy.as_ref();
    let Some(requested) = requested else {
        return Some(parse_quantity(policy.and_then(|policy| policy.default.as_ref()).unwrap_or(&capacity.value)));
    };
    match policy.map(|policy| (&policy.valid_range, &policy.valid_values)) {
        Some((Some(range), _)) => round_to_range(requested, range),
        Some((_, Some(values))) => values.iter().map(parse_quantity).find(|value| *value >= requested),
        _ => Some(requested),
    }
}

fn round_to_range(requested: Quantity, range: &CapacityRequestPolicyRange) -> Option<Quantity> {
    let least = parse_quantity(&range.min);
    let consumed_amount = match range.step.as_ref().map(|step| parse_quantity(step).value()) {
        _ if requested <= least => least,
        Some(step @ 1..) => {
            let steps = ((requested - least).value() - 1) / step + 1;
            Quantity::from_value(steps.checked_mul(step)?.checked_add(least.value())?, requested.format())
        }
        _ => requested,
    };
    range.max.as_ref().is_none_or(|most| consumed_amount <= parse_quantity(most)).then_some(consumed_amount)
}

/// Whether the shares together fit into the device's capacity.
pub(super) fn shares_fit<'a>(device: &Device, shares: impl Iterator<Item = &'a Amounts> + Clone) -> bool {
    device.capacity.iter().flatten().all(|(name, capacity)| {
        let sum = shares.clone().filter_map(|share| share.get(name)).fold(Quantity::ZERO, |sum, one| sum + *one);
        sum <= parse_quantity(&capacity.value)
    })
}

/// Whether the pool's counters have room for `device` beside those that are in use.
pub(super) fn counters_allow(pool: &PoolGeneration, device: &Device, is_used: impl Fn(&Device) -> bool) -> bool {
    let sets = || pool.slices.iter().flat_map(|slice| slice.spec.shared_counters.iter().flatten());
    consumed_counters(device).all(|(set, counter, needed)| {
        let there = sets().find(|declared| declared.name == set).and_then(|declared| declared.counters.get(counter));
        let used =
            pool.offers.iter().map(|offer| offer.device()).filter(|other| is_used(other)).flat_map(consumed_counters);
        let sum = used.filter(|used| (used.0, used.1) == (set, counter)).fold(needed, |sum, used| sum + used.2);
        there.is_some_and(|there| sum <= parse_quantity(&there.value))
    })
}

/// Returns the counter set, name and amount of each counter that the device consumes.
fn consumed_counters(device: &Device) -> impl Iterator<Item = (&str, &str, Quantity)> {
    device.consumes_counters.iter().flatten().flat_map(|of| {
        of.counters
            .iter()
            .map(|(name, counter)| (of.counter_set.as_str(), name.as_str(), parse_quantity(&counter.value)))
    })
}
