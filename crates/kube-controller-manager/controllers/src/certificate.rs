//! CertificateSigningRequests: approves kubelet client CSRs, signs approved CSRs by their signer's rules, and deletes
//! old ones.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReviewSpec};
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestSpec,
};
use pki::request::Subject;

use crate::meta::{Meta, time};
use crate::plan::{Guard, Op, Plan};

const NODES_GROUP: &str = "system:nodes";
const NODE_USER_PREFIX: &str = "system:node:";
const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// The shortest certificate lifetime.
const MIN_LIFETIME: SignedDuration = SignedDuration::from_mins(10);
const FINISHED_RETENTION: SignedDuration = SignedDuration::from_hours(1);
const PENDING_RETENTION: SignedDuration = SignedDuration::from_hours(24);

/// A CA that parses and signs requests.
pub trait Signer {
    fn subject(&self, request: &str) -> Result<Subject, String>;
    fn sign(&self, request: &str, usages: &[String], lifetime: SignedDuration) -> Result<String, String>;
    /// The default and maximum certificate lifetime.
    fn lifetime(&self) -> SignedDuration;
}

/// Validates a request for one of the built-in signers. Returns the violation, if any.
type Validator = fn(&Subject, &[String]) -> Option<String>;
const SIGNERS: [(&str, Validator); 4] = [
    ("kubernetes.io/kube-apiserver-client", validate_client),
    (KUBELET_CLIENT, validate_kubelet_client),
    ("kubernetes.io/kubelet-serving", validate_kubelet_serving),
    ("kubernetes.io/legacy-unknown", |_, _| None),
];

/// Returns a usage other than `needed`, "digital signature" and "key encipherment".
fn extra_usage<'a>(usages: &'a [String], needed: &str) -> Option<&'a String> {
    usages.iter().find(|usage| !["digital signature", "key encipherment", needed].contains(&usage.as_str()))
}

fn lacks_usage(usages: &[String], needed: &str) -> bool {
    usages.iter().all(|usage| usage != needed)
}

fn validate_client(_: &Subject, usages: &[String]) -> Option<String> {
    match extra_usage(usages, "client auth") {
        Some(usage) => Some(format!("invalid usage for client certificate: {usage}")),
        None => lacks_usage(usages, "client auth")
            .then(|| "missing required usage for client certificate: client auth".into()),
    }
}

/// Validates a kubelet's CSR. `names` is the error in its subject alternative names, if any.
fn validate_kubelet(subject: &Subject, names: Option<&str>, usages: &[String], needed: &str) -> Option<String> {
    let group = (subject.organizations != [NODES_GROUP]).then_some("subject organization is not system:nodes");
    let user = (!subject.common_name.starts_with(NODE_USER_PREFIX))
        .then_some("subject common name does not begin with system:node:");
    let has_wrong_usages = extra_usage(usages, needed).is_some()
        || lacks_usage(usages, needed)
        || lacks_usage(usages, "digital signature");
    let mut wanted = ["digital signature", "key encipherment", needed];
    wanted.sort_unstable();
    group
        .or(names)
        .or(user)
        .map(str::to_owned)
        .or(has_wrong_usages.then(|| format!("usages did not match [{}]", wanted.join(" "))))
}

fn validate_kubelet_client(subject: &Subject, usages: &[String]) -> Option<String> {
    let named = (subject.hosts + subject.others > 0).then_some("subjectAltNames are not allowed");
    validate_kubelet(subject, named, usages, "client auth")
}

fn validate_kubelet_serving(subject: &Subject, usages: &[String]) -> Option<String> {
    let names = match (subject.hosts, subject.others) {
        (0, _) => Some("DNS or IP subjectAltName is required"),
        (_, 0) => None,
        _ => Some("email and URI subjectAltNames are not allowed"),
    };
    validate_kubelet(subject, names, usages, "server auth")
}

fn condition<'c>(of: &'c CertificateSigningRequest, kind: &str) -> Option<&'c CertificateSigningRequestCondition> {
    let mut all = of.status.iter().flat_map(|status| status.conditions.iter().flatten());
    all.find(|condition| condition.type_ == kind)
}

fn add_condition(request: &mut CertificateSigningRequest, type_: &str, reason: &str, message: String, now: Timestamp) {
    request.status.get_or_insert_default().conditions.get_or_insert_default().push(
        CertificateSigningRequestCondition {
            type_: type_.to_owned(),
            status: "True".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_update_time: Some(time(now)),
            last_transition_time: Some(time(now)),
        },
    );
}

fn is_issued(request: &CertificateSigningRequest) -> bool {
    request.status.as_ref().and_then(|status| status.certificate.as_ref()).is_some_and(|made| !made.0.is_empty())
}

/// Approves a kubelet's client CSR if a SubjectAccessReview allows automatic approval for the requester.
pub fn approve(request: &CertificateSigningRequest, signer: &dyn Signer, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let CertificateSigningRequestSpec { signer_name, usages, username, .. } = &request.spec;
    let decided = ["Approved", "Denied"].into_iter().any(|kind| condition(request, kind).is_some());
    let text = String::from_utf8_lossy(&request.spec.request.0);
    if signer_name != KUBELET_CLIENT || decided || is_issued(request) {
        return plan;
    }
    // A request that cannot be parsed is left pending, for manual review.
    let Ok(subject) = signer.subject(&text) else { return plan };
    if validate_kubelet_client(&subject, usages.as_deref().unwrap_or_default()).is_some() {
        return plan;
    }
    let own = username.as_ref() == Some(&subject.common_name);
    let (whose, permissions) =
        if own { ("self ", &["selfnodeclient", "nodeclient"][..]) } else { ("", &["nodeclient"][..]) };
    let mut done = request.clone();
    let message = format!("Auto approving {whose}kubelet client certificate after SubjectAccessReview.");
    add_condition(&mut done, "Approved", "AutoApproved", message, now);
    let asked = permissions.iter().map(|permission| access_review(&request.spec, permission)).collect();
    plan.push(Op::update_subresource(&done, "approval").guarded(Guard::Permitted(asked)));
    plan
}

/// Builds a review of whether the requester may create this CSR subresource, which exists only for authorization.
fn access_review(of: &CertificateSigningRequestSpec, subresource: &str) -> SubjectAccessReviewSpec {
    SubjectAccessReviewSpec {
        user: of.username.clone(),
        uid: of.uid.clone(),
        groups: of.groups.clone(),
        extra: of.extra.clone(),
        resource_attributes: Some(ResourceAttributes {
            group: Some("certificates.k8s.io".to_owned()),
            resource: Some("certificatesigningrequests".to_owned()),
            subresource: Some(subresource.to_owned()),
            verb: Some("create".to_owned()),
            ..ResourceAttributes::default()
        }),
        ..SubjectAccessReviewSpec::default()
    }
}

pub fn sign(request: &CertificateSigningRequest, signer: &dyn Signer, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let has = |kind: &str| condition(request, kind).is_some();
    let rule = SIGNERS.iter().find(|(name, _)| *name == request.spec.signer_name);
    let Some((_, rule)) = rule.filter(|_| has("Approved") && !has("Denied") && !has("Failed") && !is_issued(request))
    else {
        return plan;
    };
    let mut done = request.clone();

    match issue_certificate(&request.spec, *rule, signer) {
        Ok(pem) => done.status.get_or_insert_default().certificate = Some(ByteString(pem.into_bytes())),
        Err(why) => add_condition(&mut done, "Failed", "SignerValidationFailure", why, now),
    }
    plan.push(Op::update_status(&done));
    plan
}

fn issue_certificate(
    spec: &CertificateSigningRequestSpec,
    rule: Validator,
    signer: &dyn Signer,
) -> Result<String, String> {
    let text = String::from_utf8_lossy(&spec.request.0);
    let usages = spec.usages.clone().unwrap_or_default();
    if let Some(why) = rule(&signer.subject(&text)?, &usages) {
        return Err(why);
    }
    let wanted = spec.expiration_seconds.map(|seconds| SignedDuration::from_secs(seconds.into()));
    let lifetime =
        wanted.map_or(signer.lifetime(), |wanted| wanted.clamp(MIN_LIFETIME, signer.lifetime().max(MIN_LIFETIME)));
    signer.sign(&text, &usages, lifetime)
}

fn expiry(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let pem = String::from_utf8_lossy(&request.status.as_ref()?.certificate.as_ref()?.0);
    pki::inspect::facts(&pem).ok().map(|facts| facts.not_after)
}

/// Deletes a CSR an hour after it was issued, denied or failed, after a day if it is pending, or when its certificate
/// expires.
pub fn delete_if_old(request: &CertificateSigningRequest, now: Timestamp) -> Plan {
    let since = |condition: &CertificateSigningRequestCondition| condition.last_update_time.as_ref().map(|at| at.0);
    let decided = ["Approved", "Denied", "Failed"].into_iter().filter_map(|kind| condition(request, kind)).next_back();
    let due = match decided {
        // An approved CSR counts as pending, because its signer may be slow.
        Some(decided) if decided.type_ == "Approved" && !is_issued(request) => {
            since(decided).unwrap_or_else(|| request.created()) + PENDING_RETENTION
        }
        Some(decided) => since(decided).unwrap_or_else(|| request.created()) + FINISHED_RETENTION,
        None => request.created() + PENDING_RETENTION,
    };
    let due = expiry(request).map_or(due, |end| end.min(due));
    if request.deleting() { Plan::default() } else { Plan::when_due(due, now, || Op::delete(request)) }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, line, object, status};

    /// A fake signer that signs every request. It takes the subject from the request's text.
    struct FakeSigner;

    impl Signer for FakeSigner {
        fn subject(&self, request: &str) -> Result<Subject, String> {
            let (name, organization) = request.split_once('@').ok_or("no request")?;
            let organizations = vec![organization.to_owned()];
            Ok(Subject { common_name: name.to_owned(), organizations, ..Subject::default() })
        }

        fn sign(&self, request: &str, _: &[String], lifetime: SignedDuration) -> Result<String, String> {
            Ok(format!("{request} {}", lifetime.as_hours()))
        }

        fn lifetime(&self) -> SignedDuration {
            SignedDuration::from_hours(24)
        }
    }

    fn request(signer: &str, text: &str, conditions: Value) -> CertificateSigningRequest {
        let spec = json!({"signerName": format!("kubernetes.io/{signer}"), "usages": ["digital signature", "client auth"], "request": "",
            "expirationSeconds": 7200});
        let metadata = json!({"name": "r", "creationTimestamp": "1970-01-01T00:00:00Z"});
        let mut made: CertificateSigningRequest =
            object(json!({"metadata": metadata, "spec": spec, "status": {"conditions": conditions}}));
        made.spec.request = ByteString(text.as_bytes().to_vec());
        made
    }

    #[test]
    fn what_is_approved_is_signed_or_refused() {
        let approved = || json!([{"type": "Approved", "status": "True"}]);
        let check = |signer: &str, text: &str, conditions: Value, expected: Result<&str, &str>| {
            let plan = sign(&request(signer, text, conditions), &FakeSigner, at(0));
            let status = status(&plan).expect("a status");
            match expected {
                Ok(made) => assert_eq!(status["certificate"], json!(ByteString(made.as_bytes().to_vec()))),
                Err(why) => assert_eq!(status["conditions"][1]["message"], why),
            }
        };
        check("kube-apiserver-client", "ann@people", approved(), Ok("ann@people 2"));
        check(
            "kube-apiserver-client-kubelet",
            "system:node:a@system:nodes",
            approved(),
            Ok("system:node:a@system:nodes 2"),
        );
        let why = "subject organization is not system:nodes";
        check("kube-apiserver-client-kubelet", "system:node:a@people", approved(), Err(why));
        check("kubelet-serving", "system:node:a@system:nodes", approved(), Err("DNS or IP subjectAltName is required"));
        check("kube-apiserver-client", "nonsense", approved(), Err("no request"));
        assert!(sign(&request("kube-apiserver-client", "a@b", json!([])), &FakeSigner, at(0)).is_empty());
        assert!(sign(&request("somebody-else", "a@b", approved()), &FakeSigner, at(0)).is_empty());
    }

    #[test]
    fn kubelets_are_approved_if_they_may_be() {
        let asked = |signer: &str, text: &str, username: &str, conditions: Value| {
            let mut request = request(signer, text, conditions);
            request.spec.username = Some(username.to_owned());
            let plan = approve(&request, &FakeSigner, at(0));
            let Some(Guard::Permitted(reviews)) = plan.ops.first().and_then(|op| op.guard.clone()) else {
                return Vec::new();
            };
            assert_eq!(line(&plan.ops[0]), "update certificatesigningrequests/r/approval");
            let subresource = |review: SubjectAccessReviewSpec| review.resource_attributes?.subresource;
            reviews.into_iter().filter_map(subresource).collect::<Vec<_>>()
        };
        let (signer, node) = ("kube-apiserver-client-kubelet", "system:node:a@system:nodes");
        assert_eq!(asked(signer, node, "system:bootstrap:x", json!([])), ["nodeclient"]);
        assert_eq!(asked(signer, node, "system:node:a", json!([])), ["selfnodeclient", "nodeclient"]);
        let denied = json!([{"type": "Denied", "status": "True"}]);
        for (signer, text, conditions) in [
            (signer, node, denied),
            (signer, "system:node:a@people", json!([])),
            (signer, "nonsense", json!([])),
            ("kubelet-serving", node, json!([])),
        ] {
            assert!(asked(signer, text, "system:node:a", conditions).is_empty(), "{signer} {text}");
        }
    }

    #[test]
    fn finished_csrs_are_deleted() {
        let check = |conditions: Value, hours: i64, goes: bool| {
            let plan = delete_if_old(&request("x", "", conditions), at(hours * 3600));
            assert_eq!(plan.ops.iter().map(line).any(|op| op == "delete certificatesigningrequests/r"), goes);
        };
        let denied = || json!([{"type": "Denied", "status": "True", "lastUpdateTime": "1970-01-01T01:00:00Z"}]);
        check(denied(), 1, false);
        check(denied(), 2, true);
        check(json!([{"type": "Approved", "status": "True"}]), 23, false);
        check(json!([{"type": "Approved", "status": "True"}]), 24, true);
        check(json!([]), 23, false);
        check(json!([]), 24, true);
    }

    #[test]
    fn a_request_does_not_outlive_its_certificate() {
        let pem = pki::Authority::create_with("a", Default::default(), MIN_LIFETIME, at(1000)).expect("made").cert_pem;
        let mut issued = request("x", "", json!([{"type": "Approved", "status": "True"}]));
        issued.status.get_or_insert_default().certificate = Some(ByteString(pem.into_bytes()));
        assert_eq!([1599, 1600].map(|second| delete_if_old(&issued, at(second)).ops.len()), [0, 1]);
    }
}
