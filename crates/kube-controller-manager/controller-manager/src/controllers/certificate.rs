//! The CSR approver, signer and cleaner. Approval works without a CA.

use controllers::certificate;
use jiff::{SignedDuration, Timestamp};
use pki::request::{self, Subject};

use super::{Built, Setup, from_plan_fn};
use crate::authorities::{SigningCa, SigningCas};

struct CsrSigner<'a> {
    authority: Option<&'a SigningCa>,
    lifetime: SignedDuration,
    now: Timestamp,
}

impl certificate::Signer for CsrSigner<'_> {
    fn subject(&self, request: &str) -> Result<Subject, String> {
        request::subject(request).map_err(|error| format!("failed to parse the certificate request: {error}"))
    }

    fn sign(&self, request: &str, usages: &[String], lifetime: SignedDuration) -> Result<String, String> {
        self.authority
            .ok_or("no CA is configured for this signer")?
            .current()
            .sign(request, usages, lifetime, self.now)
            .map_err(|error| error.to_string())
    }

    fn lifetime(&self) -> SignedDuration {
        self.lifetime
    }
}

pub fn approver(setup: &mut Setup) -> Built {
    build(setup, "certificate_approve", None)
}

pub fn signer(setup: &mut Setup) -> Built {
    build(setup, "certificate", Some(setup.flags.authorities.clone()))
}

/// Builds the signer or, without `authorities`, the approver.
fn build(setup: &mut Setup, name: &'static str, authorities: Option<SigningCas>) -> Built {
    let work = setup.work_queue(name);
    work.enqueue_on_change(&mut setup.informers.signing_requests);
    let lifetime = setup.flags.cluster_signing_duration.try_into().unwrap_or(SignedDuration::MAX);
    let requests = setup.caches.signing_requests.clone();
    from_plan_fn(work, 1, move |key, now| {
        let request = requests.get(key)?;
        let signing = |authority| CsrSigner { authority, lifetime, now };
        Some(match &authorities {
            None => certificate::approve(&request, &signing(None), now),
            Some(all) => certificate::sign(&request, &signing(Some(&**all.get(&*request.spec.signer_name)?)), now),
        })
    })
}

pub fn cleaner(setup: &mut Setup) -> Built {
    let work = setup.work_queue("csrcleaner");
    work.enqueue_on_change(&mut setup.informers.signing_requests);
    let requests = setup.caches.signing_requests.clone();
    from_plan_fn(work, 1, move |key, now| Some(certificate::delete_if_old(&*requests.get(key)?, now)))
}
