//! Runs single plugins against fixed objects, without a server or a store.

use apiserver_model::authz::{self, Decision};
use apiserver_model::user::User;
use apiserver_storage::listers::StaticListers;
use clap::{Args as _, FromArgMatches as _};
use prometheus_client::registry::Registry;

use super::*;

struct DenyAll;

impl Authorize for DenyAll {
    fn decide(&self, _user: &User, _attributes: &authz::Attributes) -> Decision {
        Decision::default()
    }
}

/// Admits the creation of `object` through both phases of a plugin, with default flags, and returns the result.
pub(crate) async fn create(
    listers: &StaticListers,
    admit: impl AsyncFn(&Attributes<'_>, &mut Value) -> Result<(), ApiError>,
    validate: impl AsyncFn(&Attributes<'_>, &Value) -> Result<(), ApiError>,
    mut object: Value,
) -> Result<Value, ApiError> {
    let kind = listers.builtin().stored_kinds().find(|kind| object["kind"] == *kind.row.kind).expect("a built-in kind");
    let arguments = AdmissionFlags::augment_args(clap::Command::new("test")).get_matches_from(["test"]);
    let attributes = Attributes {
        kind: &kind,
        writer: &Writer { user: &User::default(), now: jiff::Timestamp::UNIX_EPOCH, dry_run: false, request: None },
        operation: Operation::Create,
        subresource: "",
        old: None,
        options: None,
        is_abridged: false,
        listers,
        authorizer: &DenyAll,
        flags: &AdmissionFlags::from_arg_matches(&arguments).expect("the defaults are valid"),
        allow_privileged: false,
        pod_security_metrics: &PodSecurityMetrics::register(&mut Registry::default()),
    };
    admit(&attributes, &mut object).await?;
    validate(&attributes, &object).await?;
    Ok(object)
}
