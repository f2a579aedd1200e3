//! PodCertificateRequest.

use api::ErrorList;
use api::promoted::PodCertificateRequest;

use crate::strategy::{Context, Strategy};

pub(super) struct Rules;

impl Strategy for Rules {
    type Object = PodCertificateRequest;

    fn default(&self, _object: &mut PodCertificateRequest) {}

    fn validate_create(&self, _object: &PodCertificateRequest, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }

    fn validate_update(&self, _new: &PodCertificateRequest, _old: &PodCertificateRequest, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }
}
