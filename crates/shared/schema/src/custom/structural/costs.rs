//! Limits on the estimated cost of each expression, and of all expressions of a schema together.

use std::cmp::Reverse;

use api::ErrorList;
use api::field::{Error, Path};

use crate::cel::estimate::LIMIT;

const TOTAL_LIMIT: u64 = 10 * LIMIT;
/// How many expressions are named when the total is too high.
const MAX_REPORTED: usize = 4;

#[derive(Default)]
pub(super) struct Costs(Vec<(Path, u64)>);

impl Costs {
    /// Records an expression's cost. `field` names the expression within the rule at `path`.
    pub fn add(&mut self, cost: u64, path: &Path, field: &str, errs: &mut ErrorList) {
        let path = path.child(field);
        if cost > LIMIT {
            errs.push(cost_limit_error(&path, &format!("estimated {field} cost"), cost, LIMIT));
        }
        self.0.push((path, cost));
    }

    pub fn check_total(mut self, root: &Path, errs: &mut ErrorList) {
        let total = self.0.iter().map(|(_, cost)| *cost).fold(0, u64::saturating_add);
        if total <= TOTAL_LIMIT {
            return;
        }
        self.0.sort_by_key(|(_, cost)| Reverse(*cost));
        for (path, _) in self.0.iter().take(MAX_REPORTED).filter(|(_, cost)| *cost >= TOTAL_LIMIT / 100) {
            let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errs.push(Error::forbidden(path, why));
        }
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errs.push(cost_limit_error(root, what, total, TOTAL_LIMIT));
    }
}

fn cost_limit_error(path: &Path, what: &str, cost: u64, limit: u64) -> Error {
    let factor = match cost as f64 / limit as f64 {
        times if times > 100.0 => "more than 100x".to_owned(),
        times if times < 1.5 => format!("{times:.6}x"),
        times => format!("{times:.1}x"),
    };
    let why = format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    );
    Error::forbidden(path, &why)
}
