//! The names that earlier releases gave to types and methods of [`Core`].

use std::time::Instant;

use k8s_openapi::api::scheduling::v1alpha2::PodGroup;

use super::{Choice, Core, ExtenderRounds, FilterRequest, PreemptRequest, Report, Selection, Victims};

#[deprecated(note = "renamed to `FilterRequest`")]
pub type Consultation = FilterRequest;
#[deprecated(note = "renamed to `ExtenderRounds`")]
pub type Hearing = ExtenderRounds;
#[deprecated(note = "renamed to `PreemptRequest`")]
pub type Plea = PreemptRequest;

impl Core {
    #[deprecated(note = "renamed to `has_pod_groups`")]
    pub fn heeds_groups(&self) -> bool {
        self.has_pod_groups()
    }

    #[deprecated(note = "renamed to `handle_preempt_response`")]
    pub fn pleaded(
        &mut self,
        request: PreemptRequest,
        response: Result<Victims, String>,
        now: Instant,
    ) -> Option<Report> {
        self.handle_preempt_response(request, response, now)
    }

    #[deprecated(note = "renamed to `handle_group_responses`")]
    pub fn heard(
        &mut self,
        rounds: ExtenderRounds,
        choices: Vec<Choice>,
        victims: Vec<Result<Victims, String>>,
        now: Instant,
    ) {
        self.handle_group_responses(rounds, choices, victims, now);
    }

    #[deprecated(note = "renamed to `volume_binding_failed`")]
    pub fn not_told(&mut self, selection: &Selection, why: &str, now: Instant) -> Option<Report> {
        self.volume_binding_failed(selection, why, now)
    }

    #[deprecated(note = "renamed to `group_status_failed`")]
    pub fn group_not_told(&mut self, group: &PodGroup, now: Instant) {
        self.group_status_failed(group, now);
    }
}
