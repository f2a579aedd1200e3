//! ResourceQuotas that are used up.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

pub fn check(cx: &mut Investigation<'_>, quota: &Value) {
    let mut full = quota.pairs("/status/hard");
    full.retain(|(resource, _)| {
        let [used, hard] = ["used", "hard"].map(|field| quota["status"][field][resource].quantity(""));
        hard > Some(0.0) && used >= hard
    });
    if !full.is_empty() {
        cx.suspect(Certainty::Advice, Cause::Quota, &format!("ResourceQuota {} is used up", quota.name()))
            .group_by(&format!("{} {}", quota.namespace(), quota.name()))
            .fact(format!(
                "At the limit: {}",
                text::list(full.iter().map(|(resource, hard)| format!("{resource}={hard}")))
            ))
            .fix("Raise the quota. A rolling update needs room for additional pods.");
    }
}
