//! The name that identifies this API server in its Lease and in metrics.

use sha2::{Digest as _, Sha256};

pub const COMPONENT: &str = "kube-apiserver";

pub fn host() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}

pub fn own_name() -> String {
    identity_for_host(&host())
}

/// Returns the identity that upstream's server would have on `host`, so that both use the same Lease.
pub fn identity_for_host(host: &str) -> String {
    let mut hash = Sha256::new();
    for part in [host, COMPONENT] {
        hash.update(u16::try_from(part.len()).unwrap_or(u16::MAX).to_be_bytes());
        hash.update(part);
    }
    format!("apiserver-{}", data_encoding::BASE32_NOPAD.encode(&hash.finalize()[..16]).to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_upstreams() {
        assert_eq!(identity_for_host("vm"), "apiserver-wlv32tlttr4jl3gtroqexyxapa");
    }
}
