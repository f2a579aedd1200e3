//! Names of drivers, pools, attributes and shares of devices.

use super::{Error, ErrorList, Path};
use crate::validation::{check_name, max_bytes, names, push_invalid};

const MAX_DRIVER_LENGTH: usize = 63;
const MAX_POOL_LENGTH: usize = 253;
const MAX_IDENTIFIER_LENGTH: usize = 32;
/// A qualified name consists of a domain, a slash and an identifier.
const MAX_QUALIFIED_LENGTH: usize = MAX_DRIVER_LENGTH + 1 + MAX_IDENTIFIER_LENGTH;
const UUID_LENGTH: usize = 36;

pub(crate) fn driver(name: &str, path: &Path, errs: &mut ErrorList) {
    if name.is_empty() {
        return errs.push(Error::required(path, ""));
    }
    max_bytes(name.len(), MAX_DRIVER_LENGTH, path, errs);
    push_invalid(names::dns_subdomain(&name.to_lowercase()), name, path, errs);
}

pub(crate) fn pool(name: &str, path: &Path, errs: &mut ErrorList) {
    if name.is_empty() {
        return errs.push(Error::required(path, ""));
    }
    max_bytes(name.len(), MAX_POOL_LENGTH, path, errs);
    for part in name.split('/') {
        check_name(part, names::dns_subdomain, path, errs);
    }
}

/// Validates the name of a device, a request or a counter.
pub(crate) fn label(name: &str, path: &Path, errs: &mut ErrorList) {
    check_name(name, names::dns_label, path, errs);
}

pub(crate) fn label_name(name: &str, path: &Path, errs: &mut ErrorList) {
    check_name(name, names::qualified_name, path, errs);
}

pub(crate) fn label_value(value: &str, path: &Path, errs: &mut ErrorList) {
    check_name(value, names::label_value, path, errs);
}

/// Validates the name of an attribute or a capacity. Without a domain, it is in the driver's domain.
pub(crate) fn qualified(name: &str, path: &Path, errs: &mut ErrorList) {
    let Some((domain, identifier)) = name.split_once('/') else {
        return self::identifier(name, path, errs);
    };
    if identifier.contains('/') {
        return errs.push(Error::invalid(path, name, "must not contain more than one slash"));
    }
    if domain.is_empty() {
        errs.push(Error::invalid(path, "", "the domain must not be empty"));
    } else {
        driver(domain, path, errs);
    }
    if identifier.is_empty() {
        errs.push(Error::invalid(path, "", "the name must not be empty"));
    } else {
        self::identifier(identifier, path, errs);
    }
}

pub(crate) fn fully_qualified(name: &str, path: &Path, errs: &mut ErrorList) {
    qualified(name, path, errs);
    if !name.contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        errs.push(Error::invalid(path, name, detail));
    }
}

fn identifier(name: &str, path: &Path, errs: &mut ErrorList) {
    max_bytes(name.len(), MAX_IDENTIFIER_LENGTH, path, errs);
    check_name(name, api::names::c_identifier, path, errs);
}

/// Returns the path of a map entry. A key that is too long to show is shortened in the middle.
pub(crate) fn map_entry_path(path: &Path, key: &str) -> Path {
    if key.len() <= MAX_QUALIFIED_LENGTH {
        return path.key(key);
    }
    let shown = MAX_QUALIFIED_LENGTH - 3;
    let (head, tail) = (&key.as_bytes()[..shown.div_ceil(2)], &key.as_bytes()[key.len() - shown / 2..]);
    path.key(&format!("{}...{}", String::from_utf8_lossy(head), String::from_utf8_lossy(tail)))
}

pub(crate) fn share_id(id: &str, path: &Path, errs: &mut ErrorList) {
    const NORMAL: &str = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase \
                          hexadecimal characters";
    let bare = id.strip_prefix('{').and_then(|id| id.strip_suffix('}')).unwrap_or(id);
    let bare = bare.strip_prefix("urn:uuid:").unwrap_or(bare);
    let dashed = |(at, c): (usize, char)| if matches!(at, 8 | 13 | 18 | 23) { c == '-' } else { c.is_ascii_hexdigit() };
    let is_uuid = match bare.len() {
        UUID_LENGTH => bare.chars().enumerate().all(dashed),
        32 => bare.chars().all(|c| c.is_ascii_hexdigit()),
        _ => {
            let detail = format!("error validating uid: invalid UUID length: {}", id.len());
            return errs.push(Error::invalid(path, id, &detail));
        }
    };
    if !is_uuid {
        errs.push(Error::invalid(path, id, "error validating uid: invalid UUID format"));
    } else if id.len() != UUID_LENGTH || id.chars().any(|c| c.is_ascii_uppercase()) {
        errs.push(Error::invalid(path, id, NORMAL));
    }
}
