//! Limits the time and memory of an evaluation. Values are shared, so passing one on costs one step. Reading or
//! creating a value costs in proportion to its size, and is charged before memory is allocated.
//!
//! There are two meters. `charge` counts upstream's cost units against upstream's limits. `spend_work` counts actual
//! work, and stops what upstream prices too low, such as comparing deeply nested values.

use kube_cel::cel::{ExecutionError, Value};

use super::values::{as_optional, eval_error};

/// The cost limit of one expression.
const COST_LIMIT: usize = 1_000_000;
/// The cost budget of one policy binding, or of all rules of one custom resource.
pub const COST_BUDGET: usize = 10_000_000;
/// The cost budget of the `matchConditions` of one webhook or policy binding.
pub const MATCH_CONDITIONS_COST_BUDGET: usize = 2_500_000;

const LIMIT: usize = 4_000_000 * WORK_PER_STEP;
/// The work limit for all evaluations with the same variables: those of one policy, or the rules of one object.
const TOTAL_WORK_LIMIT: usize = 10 * LIMIT;
/// A small budget starts with this much work already counted, which leaves its evaluations 20,000 steps.
pub(super) const SMALL_BUDGET_INITIAL_WORK: usize = TOTAL_WORK_LIMIT - 20_000 * WORK_PER_STEP;
/// The work for one expression node, or one item of a list or map.
pub(super) const WORK_PER_STEP: usize = 32;
pub(super) const WORK_PER_BYTE: usize = 4;
/// Limits the depth of values. Variables can nest each other indefinitely, and reading or dropping a value recurses.
const MAX_NESTING: usize = 500;

pub(crate) const EXCEEDED: &str = "operation cancelled: actual cost limit exceeded";
pub(crate) const EXHAUSTED: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

pub(super) type BudgetResult = Result<(), ExecutionError>;

pub(super) struct Budget {
    limit: usize,
    spent: usize,
    cost_limit: usize,
    cost: usize,
}

impl Budget {
    pub fn remaining_after(spent_before: usize, cost_before: usize) -> Self {
        let limit = LIMIT.min(TOTAL_WORK_LIMIT.saturating_sub(spent_before));
        Self { limit, spent: 0, cost_limit: COST_LIMIT.min(COST_BUDGET.saturating_sub(cost_before)), cost: 0 }
    }

    pub fn cost(&self) -> usize {
        self.cost.min(self.cost_limit)
    }

    /// Adds a cost in upstream's units. After a failure, both meters keep failing.
    #[inline]
    pub fn charge(&mut self, cost: usize) -> BudgetResult {
        self.cost = self.cost.saturating_add(cost);
        self.spend_work(0, 0)
    }

    pub fn spent(&self) -> usize {
        self.spent.min(self.limit)
    }

    /// Adds work. After a failure it keeps failing, so that `||` cannot swallow the error.
    #[inline]
    pub fn spend_work(&mut self, count: usize, price: usize) -> BudgetResult {
        self.spent = self.spent.saturating_add(count.saturating_mul(price));
        if self.cost <= self.cost_limit && self.spent <= self.limit { Ok(()) } else { Err(self.limit_error()) }
    }

    #[cold]
    fn limit_error(&self) -> ExecutionError {
        let is_shared = if self.cost > self.cost_limit { self.cost_limit < COST_LIMIT } else { self.limit < LIMIT };
        eval_error(if is_shared { EXHAUSTED } else { EXCEEDED })
    }

    /// Adds work for every level of a value, because one that was doubled repeatedly looks small at the top level.
    pub(crate) fn spend_by_size(&mut self, value: &Value) -> BudgetResult {
        self.spend_by_size_at(value, 0)
    }

    fn spend_by_size_at(&mut self, value: &Value, depth: usize) -> BudgetResult {
        self.spend_work(1, if depth > MAX_NESTING { usize::MAX } else { WORK_PER_STEP })?;
        match value {
            Value::String(text) => self.spend_work(text.len(), WORK_PER_BYTE),
            Value::Bytes(bytes) => self.spend_work(bytes.len(), WORK_PER_BYTE),
            Value::List(items) => items.iter().try_for_each(|item| self.spend_by_size_at(item, depth + 1)),
            Value::Map(members) => members.map.iter().try_for_each(|(key, member)| {
                self.spend_by_size_at(&key.into(), depth + 1)?;
                self.spend_by_size_at(member, depth + 1)
            }),
            Value::Opaque(_) => match as_optional(value) {
                Some(optional) => optional.value().map_or(Ok(()), |inner| self.spend_by_size_at(inner, depth + 1)),
                // URLs and versions expose the length of their strings only through `Debug`.
                None => self.spend_work(format!("{value:?}").len(), 1),
            },
            _ => Ok(()),
        }
    }
}
