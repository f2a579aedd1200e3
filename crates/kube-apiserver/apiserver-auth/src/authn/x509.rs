//! A verified client certificate as a user: common name, organizations and uid.

use apiserver_model::user::User;
use rustls_pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

/// 1.3.6.1.4.1.57683.2, the attribute of a subject that is a user's uid.
const UID: &[u8] = b"\x2b\x06\x01\x04\x01\x83\xc2\x53\x02";

/// Returns the user that a certificate names, if any. It does not verify the certificate.
pub fn user(certificate: &CertificateDer<'_>) -> Option<User> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let subject = parsed.subject();
    let name = subject.iter_common_name().last()?.as_str().ok()?.to_owned();
    if name.is_empty() {
        return None;
    }
    let groups = subject.iter_organization().filter_map(|o| o.as_str().ok()).map(str::to_owned).collect();
    let digest = hex::encode(Sha256::digest(certificate));
    let extra =
        [("authentication.kubernetes.io/credential-id".to_owned(), vec![format!("X509SHA256={digest}")])].into();
    let uids = Vec::from_iter(subject.iter_attributes().filter(|one| one.attr_type().as_bytes() == UID));
    let uid = match uids[..] {
        [] => String::new(),
        [one] => one.as_str().ok().filter(|uid| !uid.is_empty())?.to_owned(),
        _ => return None,
    };
    Some(User { name, uid, groups, extra })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_may_have_a_uid() {
        for (uid, expected) in [("7", Some("7")), ("", None)] {
            let (key, mut params) = (
                rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
                rcgen::CertificateParams::default(),
            );
            params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 57_683, 2]), uid);
            let named = user(params.self_signed(&key).expect("signed").der());
            assert_eq!(named.map(|user| user.uid).as_deref(), expected);
        }
    }
}
