//! Consumable device capacity, which ResourceClaims share (KEP-5075), and counters, which devices share (KEP-4815).

use std::collections::BTreeMap;

use api::quantity::Quantity;
use k8s_openapi::api::resource::v1::{CapacityRequestPolicyRange, Device, DeviceCapacity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use super::pool::Generation;

pub(super) type Amounts = BTreeMap<String, Quantity>;

pub(super) fn read(list: Option<&BTreeMap<String, Text>>) -> Amounts {
    list.into_iter().flatten().map(|(name, text)| (name.clone(), amount(text))).collect()
}

fn amount(text: &Text) -> Quantity {
    text.0.parse().unwrap_or_default()
}

/// Returns how much of each capacity a request consumes, or `None` if even an unused device would be too small.
pub(super) fn consumed(asked: &Amounts, device: &Device) -> Option<Amounts> {
    let has = |name: &String| device.capacity.as_ref().is_some_and(|all| all.contains_key(name));
    let each = device.capacity.iter().flatten().map(|(name, capacity)| {
        let taken = rounded(asked.get(name).copied(), capacity)?;
        (taken <= amount(&capacity.value)).then(|| (name.clone(), taken))
    });
    asked.keys().all(has).then(|| each.collect())?
}

/// Rounds an amount up as the request policy requires. Without an amount, returns the default or else the whole
/// capacity.
fn rounded(asked: Option<Quantity>, capacity: &DeviceCapacity) -> Option<Quantity> {
    let policy = capacity.request_policy.as_ref();
    let Some(asked) = asked else {
        return Some(amount(policy.and_then(|policy| policy.default.as_ref()).unwrap_or(&capacity.value)));
    };
    match policy.map(|policy| (&policy.valid_range, &policy.valid_values)) {
        Some((Some(range), _)) => in_range(asked, range),
        Some((_, Some(values))) => values.iter().map(amount).find(|value| *value >= asked),
        _ => Some(asked),
    }
}

fn in_range(asked: Quantity, range: &CapacityRequestPolicyRange) -> Option<Quantity> {
    let least = amount(&range.min);
    let taken = match range.step.as_ref().map(|step| amount(step).value()) {
        _ if asked <= least => least,
        Some(step @ 1..) => {
            let steps = ((asked - least).value() - 1) / step + 1;
            Quantity::from_value(steps.checked_mul(step)?.checked_add(least.value())?, asked.format())
        }
        _ => asked,
    };
    range.max.as_ref().is_none_or(|most| taken <= amount(most)).then_some(taken)
}

/// Whether the shares together fit into the device's capacity.
pub(super) fn holds<'a>(device: &Device, shares: impl Iterator<Item = &'a Amounts> + Clone) -> bool {
    device.capacity.iter().flatten().all(|(name, capacity)| {
        let sum = shares.clone().filter_map(|share| share.get(name)).fold(Quantity::ZERO, |sum, one| sum + *one);
        sum <= amount(&capacity.value)
    })
}

/// Whether the pool's counters have room for `device` beside those that are in use.
pub(super) fn counters_allow(pool: &Generation, device: &Device, is_used: impl Fn(&Device) -> bool) -> bool {
    let sets = || pool.slices.iter().flat_map(|slice| slice.spec.shared_counters.iter().flatten());
    counts(device).all(|(set, counter, needed)| {
        let there = sets().find(|declared| declared.name == set).and_then(|declared| declared.counters.get(counter));
        let used = pool.offers.iter().map(|offer| offer.device()).filter(|other| is_used(other)).flat_map(counts);
        let sum = used.filter(|used| (used.0, used.1) == (set, counter)).fold(needed, |sum, used| sum + used.2);
        there.is_some_and(|there| sum <= amount(&there.value))
    })
}

/// Returns the counter set, name and amount of each counter that the device consumes.
fn counts(device: &Device) -> impl Iterator<Item = (&str, &str, Quantity)> {
    device.consumes_counters.iter().flatten().flat_map(|of| {
        of.counters.iter().map(|(name, counter)| (of.counter_set.as_str(), name.as_str(), amount(&counter.value)))
    })
}
