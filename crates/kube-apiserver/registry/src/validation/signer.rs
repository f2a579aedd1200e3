//! Validates signer names, and the PEM of requests and certificates.

use x509_parser::pem::Pem;

use super::{Error, ErrorList, Path, max_bytes, names};

const MAX_DOMAIN_LENGTH: usize = 253;
const MAX_NAME_LENGTH: usize = MAX_DOMAIN_LENGTH + 1 + 253 + 63 + 1;
const FORMAT: &str = "must be a fully qualified domain and path of the form 'example.com/signer-name'";

pub fn name(value: &str, path: &Path, errs: &mut ErrorList) {
    if value.is_empty() {
        errs.push(Error::required(path, ""));
        return;
    }
    let Some((domain, rest)) = value.split_once('/').filter(|(_, rest)| !rest.contains('/')) else {
        errs.push(Error::invalid(path, value, FORMAT));
        return;
    };
    max_bytes(domain.len(), MAX_DOMAIN_LENGTH, path, errs);
    check_dns_labels(domain, names::dns_label, path, errs);
    if !domain.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errs.push(Error::invalid(path, domain, detail));
    }
    check_dns_labels(rest, names::dns_subdomain, path, errs);
    max_bytes(value.len(), MAX_NAME_LENGTH, path, errs);
}

/// Reports the errors of the first invalid dot-separated label.
fn check_dns_labels(text: &str, rule: fn(&str) -> Vec<String>, path: &Path, errs: &mut ErrorList) {
    let found = text.split('.').map(|label| (label, rule(label))).find(|(_, messages)| !messages.is_empty());
    let Some((label, messages)) = found else { return };
    for why in messages {
        errs.push(Error::invalid(path, text, &format!("validating label {label:?}: {why}")));
    }
}

fn pem_blocks(pem: &[u8]) -> impl Iterator<Item = Pem> {
    Pem::iter_from_buffer(pem).map_while(Result::ok)
}

/// Validates a PEM certificate request, including its signature.
pub fn request(pem: &[u8]) -> Result<(), String> {
    // PEM parsers differ in which damaged blocks they skip, and a signer must not see a different request than
    // admission did.
    if String::from_utf8_lossy(pem).matches("-----BEGIN").count() > 1 {
        return Err("must contain a single PEM block".to_owned());
    }
    let block = pem_blocks(pem).next().filter(|block| block.label == "CERTIFICATE REQUEST");
    let block = block.ok_or("PEM block type must be CERTIFICATE REQUEST")?;
    pki::request::check(&block.contents).map_err(|error| error.to_string())
}

/// Validates one or more PEM certificates.
pub fn certificates(pem: &[u8]) -> Result<(), String> {
    let mut found = false;
    for block in pem_blocks(pem) {
        if block.label != "CERTIFICATE" {
            return Err(format!("only CERTIFICATE PEM blocks are allowed, found {:?}", block.label));
        }
        block.parse_x509().map_err(|e| e.to_string())?;
        found = true;
    }
    if found { Ok(()) } else { Err("must contain at least one CERTIFICATE PEM block".to_owned()) }
}
