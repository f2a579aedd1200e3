//! Certificate revocation lists (CRLs). A certificate is looked up by issuer and serial number in v1 and v2 lists,
//! including expired ones.
//!
//! CRL signatures are not verified. The operator controls this file just like the CA file, and a list signed by a CA's
//! previous key must not cause certificates from its new key to be rejected.

use std::collections::HashSet;
use std::path::Path;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::tls::Error;

/// The `certificateIssuer` entry extension, which marks an indirect CRL.
const CERTIFICATE_ISSUER: &str = "2.5.29.29";
/// The `deltaCRLIndicator` extension.
const DELTA: &str = "2.5.29.27";

/// The revoked certificates, as pairs of DER-encoded issuer and serial number.
#[derive(Debug, Default)]
pub struct Revoked(HashSet<(Vec<u8>, Vec<u8>)>);

impl Revoked {
    /// Reads a file with any number of CRLs in PEM, or one in DER.
    pub fn read(path: &Path) -> Result<Revoked, Error> {
        let failed =
            |source| Error::Read { what: "the certificate revocation list (CRL)", path: path.to_owned(), source };
        let bytes = std::fs::read(path).map_err(|error| failed(pem::Error::Io(error)))?;
        let mut lists: Vec<_> =
            CertificateRevocationListDer::pem_slice_iter(&bytes).collect::<Result<_, _>>().map_err(failed)?;
        if lists.is_empty() {
            lists.push(bytes.into());
        }
        let mut revoked = Revoked::default();
        for list in lists {
            revoked.add(&list).map_err(|source| Error::Revoked { path: path.to_owned(), source })?;
        }
        Ok(revoked)
    }

    fn add(&mut self, list: &[u8]) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let (rest, list) = CertificateRevocationList::from_der(list)?;
        if !rest.is_empty() {
            return Err("unexpected trailing data after the CRL".into());
        }
        if list.extensions().iter().any(|extension| extension.oid.to_id_string() == DELTA) {
            return Err("delta CRLs are not supported: use a complete CRL".into());
        }
        let issuer = list.issuer().as_raw();
        for entry in list.iter_revoked_certificates() {
            if entry.extensions().iter().any(|extension| extension.oid.to_id_string() == CERTIFICATE_ISSUER) {
                return Err("indirect CRLs are not supported: use one CRL per issuer".into());
            }
            self.0.insert((issuer.to_vec(), entry.raw_serial().to_vec()));
        }
        Ok(())
    }

    /// Returns whether a certificate is revoked. A malformed one counts as revoked.
    pub fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return true };
        self.0.contains(&(parsed.issuer().as_raw().to_vec(), parsed.raw_serial().to_vec()))
    }
}
