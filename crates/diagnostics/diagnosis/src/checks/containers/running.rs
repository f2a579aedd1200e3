//! Examines the program in a container, beyond the container's status.

use serde_json::Value;

use crate::checks::containers::{
    container_log, dependency, dns, environment, log_cause, log_subject, rbac, resource_limits,
};
use crate::checks::network::port;
use crate::cluster::object::{Object as _, containers};
use crate::evidence::investigation::Investigation;
use crate::evidence::program::{self, Program};
use crate::evidence::references;
use crate::findings::report::Cause;

const CHECKS: [fn(&mut Investigation<'_>, &Program<'_>); 9] = [
    log_cause::check,
    log_subject::check_configuration,
    rbac::check_program,
    dns::check,
    dependency::check,
    log_subject::check_resources,
    resource_limits::check,
    environment::check,
    port::check_program,
];

/// `symptom` is the index of the container's finding. Without one, the log is searched for errors.
pub fn check(cx: &mut Investigation<'_>, pod: &Value, status: &Value, symptom: Option<usize>) {
    let name = status.text("/name");
    let Some(spec) = containers(pod).find(|spec| spec["name"] == name).filter(|_| !cx.is_certainty_capped()) else {
        return;
    };
    cx.optional(|cx| {
        let symptom = symptom.or_else(|| container_log::check(cx, pod, spec));
        let errors = symptom.map(|index| cx.findings[index].meta.errors.clone()).unwrap_or_default();
        let program = Program { pod, spec, name, settings: program::settings(cx, pod, spec), errors, symptom };
        let first = symptom.unwrap_or(cx.findings.len());
        let is_explained = cx.finds_cause(|cx| CHECKS.iter().for_each(|check| check(cx, &program)));
        for problem in cx.findings[first..].iter_mut().filter(|problem| problem.cause != Cause::NetworkPolicy) {
            problem.meta.inputs.extend(references::objects(pod));
        }
        if let Some(index) = symptom {
            cx.findings[index].meta.is_effect = is_explained;
        }
    });
}
