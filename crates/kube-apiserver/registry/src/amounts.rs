//! Quantities by resource name, such as the requests of pods and the limits and usage of quotas.

use std::collections::BTreeMap;
use std::fmt;

use api::quantity::{Format, Quantity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

pub type ResourceList = BTreeMap<String, Text>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Amounts(BTreeMap<String, Quantity>);

impl Amounts {
    /// Parses a resource list. Invalid quantities, which decoding has already rejected, are skipped.
    pub fn of(list: Option<&ResourceList>) -> Self {
        list.into_iter().flatten().filter_map(|(name, text)| Some((name.clone(), text.try_into().ok()?))).collect()
    }

    pub fn get(&self, name: &str) -> Option<Quantity> {
        self.0.get(name).copied()
    }

    pub fn set(&mut self, name: impl Into<String>, amount: Quantity) {
        self.0.insert(name.into(), amount);
    }

    pub fn set_count(&mut self, name: impl Into<String>, count: usize) {
        self.set(name, Quantity::from_value(i64::try_from(count).unwrap_or(i64::MAX), Format::DecimalSi));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, Quantity)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, other: &Self) {
        for (name, amount) in other.iter() {
            *self.0.entry(name.to_owned()).or_default() += amount;
        }
    }

    /// Subtracts `other`, stopping at zero.
    pub(crate) fn subtract(&mut self, other: &Self) {
        for (name, amount) in &mut self.0 {
            let rest = *amount - other.get(name).unwrap_or_default();
            *amount = if rest.is_negative() { Quantity::ZERO } else { rest };
        }
    }

    /// Sets each amount to the larger of the two.
    pub fn max_with(&mut self, other: &Self) {
        for (name, amount) in other.iter() {
            let held = self.0.entry(name.to_owned()).or_insert(amount);
            *held = (*held).max(amount);
        }
    }

    #[must_use]
    pub fn filter(&self, wanted: impl Fn(&str, Quantity) -> bool) -> Self {
        self.iter().filter(|(name, amount)| wanted(name, *amount)).map(|(n, a)| (n.to_owned(), a)).collect()
    }
}

impl FromIterator<(String, Quantity)> for Amounts {
    fn from_iter<I: IntoIterator<Item = (String, Quantity)>>(iter: I) -> Self {
        Self(iter.into_iter().collect())
    }
}

impl From<Amounts> for ResourceList {
    fn from(amounts: Amounts) -> Self {
        amounts.0.into_iter().map(|(name, amount)| (name, amount.into())).collect()
    }
}

/// Formats the amounts like `cpu=1,memory=1Gi`.
impl fmt::Display for Amounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> = self.iter().map(|(name, amount)| format!("{name}={amount}")).collect();
        f.write_str(&parts.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amounts(pairs: &[(&str, &str)]) -> Amounts {
        pairs.iter().map(|(name, text)| ((*name).to_owned(), text.parse().expect("a quantity"))).collect()
    }

    #[test]
    fn arithmetic_by_name() {
        let mut held = amounts(&[("cpu", "1"), ("memory", "1Gi")]);
        held.add(&amounts(&[("cpu", "500m"), ("pods", "1")]));
        assert_eq!(held.to_string(), "cpu=1500m,memory=1Gi,pods=1");
        held.max_with(&amounts(&[("cpu", "1"), ("pods", "3")]));
        assert_eq!(held.to_string(), "cpu=1500m,memory=1Gi,pods=3");
        held.subtract(&amounts(&[("cpu", "2"), ("pods", "1"), ("secrets", "1")]));
        assert_eq!(held.to_string(), "cpu=0,memory=1Gi,pods=2");
    }
}
