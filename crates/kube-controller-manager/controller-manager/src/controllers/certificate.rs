//! The CSR approver, signer and cleaner. Approval works without a CA.

use client::Key;
use controllers::{Failure, Plan, certificate};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use pki::request::{self, Subject};

use super::{Built, Setup, built};
use crate::authorities::{Authorities, Authority};
use crate::informers::Cache;
use crate::work::Controller;

struct Signing<'a> {
    authority: Option<&'a Authority>,
    lifetime: SignedDuration,
    now: Timestamp,
}

impl certificate::Signer for Signing<'_> {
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

struct Signer {
    requests: Cache<CertificateSigningRequest>,
    /// `None` for the approver.
    authorities: Option<Authorities>,
    lifetime: SignedDuration,
}

pub fn approver(setup: &mut Setup) -> Built {
    build(setup, "certificate_approve", None)
}

pub fn signer(setup: &mut Setup) -> Built {
    build(setup, "certificate", Some(setup.flags.authorities.clone()))
}

fn build(setup: &mut Setup, name: &'static str, authorities: Option<Authorities>) -> Built {
    let work = setup.work(name);
    work.on_self(&mut setup.informers.signing_requests);
    let lifetime = setup.flags.cluster_signing_duration.try_into().unwrap_or(SignedDuration::MAX);
    built(work, 1, Signer { requests: setup.caches.signing_requests.clone(), authorities, lifetime })
}

impl Controller for Signer {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(request) = self.requests.get(key) else { return Plan::default() };
        let signing = |authority| Signing { authority, lifetime: self.lifetime, now };
        match self.authorities.as_ref().map(|all| all.get(&*request.spec.signer_name)) {
            None => certificate::approve(&request, &signing(None), now),
            Some(Some(authority)) => certificate::sign(&request, &signing(Some(authority)), now),
            Some(None) => Plan::default(),
        }
    }
}

struct Cleaner(Cache<CertificateSigningRequest>);

pub fn cleaner(setup: &mut Setup) -> Built {
    let work = setup.work("csrcleaner");
    work.on_self(&mut setup.informers.signing_requests);
    built(work, 1, Cleaner(setup.caches.signing_requests.clone()))
}

impl Controller for Cleaner {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        self.0.get(key).map(|request| certificate::clean(&request, now)).unwrap_or_default()
    }
}
