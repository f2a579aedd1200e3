//! PodCertificateRequest: the spec never changes, and a signer issues, denies or fails the request once.
//!
//! The admission chain checks the signer's `sign` permission.

use api::field::Kind;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1beta1::{
    PodCertificateRequestSpec as Spec, PodCertificateRequestStatus as Status,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{ByteString, Metadata, NamespaceResourceScope, Resource};
use pki::pod_key::{KeyError, PublicKey};
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::{keep_metadata, reset_spec_or_status};
use crate::strategy::{Context, Strategy};
use crate::validation::certificate::{MIN_LIFETIME_SECONDS, max_lifetime_seconds, parse, validate_user_annotations};
use crate::validation::{
    Error, ErrorList, IMMUTABLE, check_name, condition, json, names, signer, spec, status, supported, text,
};

const DEFAULT_LIFETIME_SECONDS: i32 = 24 * 3600;
const MAX_UID_BYTES: usize = 128;
/// The limit of a public key, a proof of possession and a stub request.
const MAX_PROOF_BYTES: usize = 10 << 10;
const MAX_CHAIN_BYTES: usize = 100 << 10;
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);
/// The least time between `beginRefreshAt` and either end of the validity period.
const REFRESH_MARGIN: SignedDuration = SignedDuration::from_mins(10);
const ISSUED: &str = "Issued";
const OUTCOMES: [&str; 3] = [ISSUED, "Denied", "Failed"];

/// The stored form: a v1 object that also keeps the fields that only v1beta1 has.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PodCertificateRequest {
    api_version: String,
    kind: String,
    metadata: ObjectMeta,
    spec: Spec,
    status: Option<Status>,
}

impl Resource for PodCertificateRequest {
    const API_VERSION: &'static str = "certificates.k8s.io/v1";
    const GROUP: &'static str = "certificates.k8s.io";
    const KIND: &'static str = "PodCertificateRequest";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "podcertificaterequests";
    type Scope = NamespaceResourceScope;
}

impl Metadata for PodCertificateRequest {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

pub(super) struct Rules;

impl Strategy for Rules {
    type Object = PodCertificateRequest;

    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut PodCertificateRequest) {
        object.spec.max_expiration_seconds.get_or_insert(DEFAULT_LIFETIME_SECONDS);
        object.spec.unverified_user_annotations.take_if(|annotations| annotations.is_empty());
        let status = object.status.get_or_insert_default();
        status.conditions.take_if(|conditions| conditions.is_empty());
        status.certificate_chain.take_if(|chain| chain.is_empty());
    }

    fn prepare_create(&self, object: &mut PodCertificateRequest, _ctx: &Context) {
        object.status = Some(Status::default());
    }

    fn prepare_update(&self, new: &mut PodCertificateRequest, old: &PodCertificateRequest, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
        keep_metadata(&mut new.metadata, &old.metadata, ctx);
        // A v1 client cannot send back the fields that only v1beta1 has.
        if new.spec.pkix_public_key.is_none() && new.spec.proof_of_possession.is_none() {
            new.spec.pkix_public_key.clone_from(&old.spec.pkix_public_key);
            new.spec.proof_of_possession.clone_from(&old.spec.proof_of_possession);
        }
    }

    fn validate_create(&self, object: &PodCertificateRequest, _ctx: &Context) -> ErrorList {
        let (of, mut errs) = (&object.spec, ErrorList::new());
        signer::name(&of.signer_name, &spec().child("signerName"), &mut errs);
        let annotations = of.unverified_user_annotations.as_ref();
        validate_user_annotations(annotations, &spec().child("unverifiedUserAnnotations"), &mut errs);
        validate_name_and_uid("pod", &of.pod_name, &of.pod_uid, &mut errs);
        validate_name_and_uid("serviceAccount", &of.service_account_name, &of.service_account_uid, &mut errs);
        validate_name_and_uid("node", &of.node_name, &of.node_uid, &mut errs);
        let (min, max) = (MIN_LIFETIME_SECONDS, max_lifetime_seconds(&of.signer_name));
        if let Some(seconds) = of.max_expiration_seconds.filter(|seconds| !(min..=max).contains(seconds)) {
            let detail = format!("must be in the range [{min}, {max}]");
            errs.push(Error::invalid(&spec().child("maxExpirationSeconds"), seconds, &detail));
        }
        if let Err(error) = verified_public_key(of) {
            errs.push(error);
        }
        errs
    }

    fn validate_update(&self, new: &PodCertificateRequest, old: &PodCertificateRequest, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if new.spec != old.spec {
            errs.push(Error::invalid(&spec(), json(&new.spec), IMMUTABLE));
        }
        let [now, before] = [new, old].map(|request| request.status.clone().unwrap_or_default());
        if now != before {
            validate_conditions(&now, &mut errs);
            if errs.is_empty()
                && let Err(error) = validate_status_transition(&old.spec, &now, &before, ctx.now)
            {
                errs.push(error);
            }
        }
        errs
    }
}

/// Checks the fields `<object>Name` and `<object>UID`.
fn validate_name_and_uid(object: &str, name: &str, uid: &str, errs: &mut ErrorList) {
    check_name(name, names::dns_subdomain, &spec().child(&format!("{object}Name")), errs);
    let path = spec().child(&format!("{object}UID"));
    if uid.is_empty() {
        errs.push(Error::invalid(&path, uid, "must not be empty"));
    } else if uid.len() > MAX_UID_BYTES {
        errs.push(Error::too_long(&path, MAX_UID_BYTES));
    }
}

/// Returns the requested public key, if the spec proves possession of its private key.
fn verified_public_key(of: &Spec) -> Result<PublicKey, Error> {
    fn bytes<'a>(field: &str, value: Option<&'a ByteString>) -> Result<&'a [u8], Error> {
        let bytes = value.map_or(&[][..], |value| &value.0);
        if bytes.len() > MAX_PROOF_BYTES {
            Err(Error::too_long(&spec().child(field), MAX_PROOF_BYTES))
        } else {
            Ok(bytes)
        }
    }
    const STUB: &str = "stubPKCS10Request";
    const KEY: &str = "pkixPublicKey";
    const PROOF: &str = "proofOfPossession";
    let stub = bytes(STUB, Some(&of.stub_pkc_s10_request))?;
    match (stub, bytes(KEY, of.pkix_public_key.as_ref())?, bytes(PROOF, of.proof_of_possession.as_ref())?) {
        ([_, ..], [], []) => PublicKey::from_request(stub).map_err(|why| key_error(STUB, why, "PKCS#10 CSR")),
        ([], key @ [_, ..], proof @ [_, ..]) => {
            let key = PublicKey::from_der(key).map_err(|why| key_error(KEY, why, "PKIX-serialized public key"))?;
            if key.has_signed(of.pod_uid.as_bytes(), proof) {
                return Ok(key);
            }
            Err(Error::without_value(
                Kind::Invalid,
                &spec().child(PROOF),
                "could not verify proof-of-possession signature",
            ))
        }
        _ => {
            let detail = "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set";
            Err(Error::without_value(Kind::Invalid, &spec(), detail))
        }
    }
}

fn key_error(field: &str, why: KeyError, format: &str) -> Error {
    let path = spec().child(field);
    let detail = match why {
        KeyError::RsaSize(bits) => {
            return Error::invalid(
                &path,
                format!("{bits}-bit modulus"),
                "RSA keys must have modulus size 3072 or 4096",
            );
        }
        KeyError::Curve => "elliptic public keys must use curve P256, P384, or P521",
        KeyError::UnknownType => "unknown public key type; supported types are Ed25519, ECDSA, and RSA",
        KeyError::Signature => "invalid signature",
        _ => &format!("must be a valid {format}"),
    };
    Error::without_value(Kind::Invalid, &path, detail)
}

fn validate_conditions(of: &Status, errs: &mut ErrorList) {
    let (path, mut has_outcome) = (status().child("conditions"), false);
    for (index, condition) in of.conditions.iter().flatten().enumerate() {
        // Upstream's paths have a dot before this index.
        let at = path.child(&format!("[{index}]"));
        supported(&condition.type_, &OUTCOMES, &at.child("type"), errs);
        if OUTCOMES.contains(&&*condition.type_) {
            if std::mem::replace(&mut has_outcome, true) {
                let detail = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
                errs.push(Error::invalid(&at.child("type"), &*condition.type_, detail));
            }
            supported(&condition.status, &["True"], &at.child("status"), errs);
        }
    }
    condition::validate_conditions(&of.conditions, &path, errs);
}

fn outcome(of: &Status) -> Option<&str> {
    let set = of.conditions.iter().flatten().filter(|condition| condition.status == "True");
    set.map(|condition| &*condition.type_).find(|kind| OUTCOMES.contains(kind))
}

/// Checks a change of the status whose conditions are well-formed.
fn validate_status_transition(request: &Spec, new: &Status, old: &Status, now: Timestamp) -> Result<(), Error> {
    let detail = match outcome(new) {
        _ if outcome(old).is_some() => "immutable after PodCertificateRequest is issued, denied, or failed",
        None => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
        Some(ISSUED) => return validate_issued_certificate(request, new, now),
        Some(_) if *new == (Status { conditions: new.conditions.clone(), ..Status::default() }) => return Ok(()),
        Some(_) => "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
    };
    Err(Error::without_value(Kind::Invalid, &status(), detail))
}

fn validate_issued_certificate(request: &Spec, of: &Status, now: Timestamp) -> Result<(), Error> {
    let (chain, path) = (text(&of.certificate_chain), status().child("certificateChain"));
    if chain.len() > MAX_CHAIN_BYTES {
        return Err(Error::too_long(&path, MAX_CHAIN_BYTES));
    }
    let reject = |detail| Error::invalid(&path, chain, detail);
    let blocks = pki::pem::blocks(chain);
    let (leaf, intermediates) =
        blocks.split_first().ok_or_else(|| reject("issued certificate chain must contain at least one certificate"))?;
    if blocks.iter().any(|block| block.label != "CERTIFICATE") {
        return Err(reject("issued certificate chain must consist entirely of CERTIFICATE PEM blocks"));
    }
    let leaf = parse(&leaf.der).ok_or_else(|| reject("leaf certificate does not parse as valid X.509"))?;
    let alternatives = leaf.subject_alternative_name().ok().flatten();
    if let Some((name, detail)) = alternatives.iter().flat_map(|all| &all.value.general_names).find_map(alt_name_error)
    {
        return Err(Error::invalid(&path, name, detail));
    }
    if PublicKey::from_der(leaf.public_key().raw) != Ok(verified_public_key(request)?) {
        return Err(reject("leaf certificate was not issued to the requested public key"));
    }
    if intermediates.iter().any(|block| parse(&block.der).is_none()) {
        return Err(reject("intermediate certificate does not parse as valid X.509"));
    }
    times(request, of, &leaf, now)
}

fn alt_name_error<'a>(name: &GeneralName<'a>) -> Option<(&'a str, &'static str)> {
    match *name {
        GeneralName::DNSName("") => Some(("", "leaf certificate should not contain empty DNSName")),
        GeneralName::DNSName(name) if name.contains("..") => {
            Some((name, "leaf certificate's DNSName should not contain '..'"))
        }
        GeneralName::DNSName(name) if name.starts_with('.') || name.ends_with('.') => {
            Some((name, "leaf certificate's DNSName should not start or end with '.'"))
        }
        GeneralName::RFC822Name(name) if !is_mail_address(name) => {
            Some((name, "leaf certificate should not contain invalid EmailAddress"))
        }
        GeneralName::Invalid(..) => Some(("", "leaf certificate does not parse as valid X.509")),
        _ => None,
    }
}

/// Accepts RFC 5322's `addr-spec`, without domain literals.
fn is_mail_address(text: &str) -> bool {
    let is_atom_char = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(c);
    let is_dot_atom = |text: &str| text.split('.').all(|atom| !atom.is_empty() && atom.chars().all(is_atom_char));
    let is_quoted = |text: &str| text.len() > 2 && text.starts_with('"') && text.ends_with('"');
    text.rsplit_once('@').is_some_and(|(local, domain)| (is_dot_atom(local) || is_quoted(local)) && is_dot_atom(domain))
}

fn times(request: &Spec, of: &Status, leaf: &X509Certificate<'_>, now: Timestamp) -> Result<(), Error> {
    const CONSISTENT: &str = "must be present and consistent with the issued certificate";
    const IN_RANGE: &str = "must be present and in the range [notbefore+10min, notafter-10min]";
    let present = |field: &str, time: &Option<Time>, detail: &str| {
        time.as_ref().map(|time| time.0).ok_or_else(|| Error::required(&status().child(field), detail))
    };
    let start = present("notBefore", &of.not_before, CONSISTENT)?;
    let end = present("notAfter", &of.not_after, CONSISTENT)?;
    let refresh = present("beginRefreshAt", &of.begin_refresh_at, IN_RANGE)?;
    let require = |holds: bool, field: &str, time: Timestamp, detail: &str| {
        if holds { Ok(()) } else { Err(Error::invalid(&status().child(field), time.to_string(), detail)) }
    };
    let (first, last) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
    let detail = "must be set to the NotBefore time encoded in the leaf certificate";
    require(start.as_second() == first, "notBefore", start, detail)?;
    let detail = "must be set to within 5 minutes of kube-apiserver's current time";
    require(start.duration_since(now).abs() < MAX_CLOCK_SKEW, "notBefore", start, detail)?;
    let detail = "must be set to the NotAfter time encoded in the leaf certificate";
    require(end.as_second() == last, "notAfter", end, detail)?;
    let (seconds, max) = (last - first, request.max_expiration_seconds.unwrap_or(DEFAULT_LIFETIME_SECONDS));
    if !(i64::from(MIN_LIFETIME_SECONDS)..=i64::from(max)).contains(&seconds) {
        let bound = if seconds > max.into() { &format!("<= spec.maxExpirationSeconds ({max})") } else { ">= 1 hour" };
        let detail = format!("leaf certificate lifetime must be {bound}");
        return Err(Error::invalid(&status().child("certificateChain"), format!("{seconds}s"), &detail));
    }
    let detail = "must be at least 10 minutes after status.notBefore";
    require(refresh.duration_since(start) >= REFRESH_MARGIN, "beginRefreshAt", refresh, detail)?;
    let detail = "must be at least 10 minutes before status.notAfter";
    require(end.duration_since(refresh) >= REFRESH_MARGIN, "beginRefreshAt", refresh, detail)
}
