//! Verifies server certificates. A certificate is accepted if a trusted CA issued it, or if it is itself in the CA
//! bundle. Go's clients also accept the latter, which are self-signed certificates from `openssl req -x509`.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use crate::cert_chain::{self, CaBundle, Purpose};

/// Verifies servers against a fixed CA bundle.
#[derive(Debug)]
pub struct ServerVerifier(pub(crate) CaBundle);

impl ServerVerifier {
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        CaBundle::new(authorities).map(ServerVerifier)
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.verify(end_entity, intermediates, Purpose::Server, now)?;
        // X.509 v1 certificates have no extensions, and so no subject alternative names.
        let own = ParsedCertificate::try_from(end_entity).map_err(|_| CertificateError::NotValidForName)?;
        verify_server_name(&own, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        cert_chain::verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        cert_chain::verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        cert_chain::schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, KeyPair};

    use super::*;

    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

    /// With `CA:TRUE` and a name, as people make them by hand.
    fn signed_by_itself() -> Certificate {
        let mut params = CertificateParams::new(vec!["hook.default.svc".to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
            .expect("a certificate")
    }

    #[test]
    fn a_certificate_may_be_its_own_authority() {
        let (own, other) = (signed_by_itself(), signed_by_itself());
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
        let check = |trusted: &Certificate, name: &str, now: Duration, expected: bool| {
            let servers = ServerVerifier::new(vec![trusted.der().clone()]).expect("authorities");
            let shown = ServerName::try_from(name.to_owned()).expect("a name");
            let verified = servers.verify_server_cert(own.der(), &[], &shown, &[], UnixTime::since_unix_epoch(now));
            assert_eq!(verified.is_ok(), expected, "{name} at {now:?}: {verified:?}");
        };
        check(&own, "hook.default.svc", now, true);
        check(&own, "other.default.svc", now, false);
        // rcgen's last day is in 4096.
        check(&own, "hook.default.svc", now + 3000 * YEAR, false);
        check(&other, "hook.default.svc", now, false);
    }
}
