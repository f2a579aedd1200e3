//! Addresses and CIDRs as Kubernetes reads them in stored objects, where IPv4 numbers may have leading zeros.
//!
//! Validation rejects such values now, but objects from older clusters keep them. Skipping one as invalid would, for
//! example, open a load balancer whose only source range it is.

use std::net::IpAddr;

use ipnet::IpNet;

/// Parses an address. Numbers with leading zeros are decimal.
pub fn ip(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| {
        let numbers: Option<Vec<u8>> = text.splitn(5, '.').map(decimal).collect();
        <[u8; 4]>::try_from(numbers?).ok().map(IpAddr::from)
    })
}

/// Parses a CIDR, and keeps any bits beyond its prefix.
pub fn cidr(text: &str) -> Option<IpNet> {
    let (address, bits) = text.split_once('/')?;
    IpNet::new(ip(address)?, decimal(bits)?).ok()
}

fn decimal(digits: &str) -> Option<u8> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn leading_zeros_do_not_change_a_cidr() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..1000 {
            let ([a, b, c, d], bits) = (rng.random::<[u8; 4]>(), rng.random_range(0..=32));
            let expected = IpNet::new([a, b, c, d].into(), bits).ok();
            assert_eq!(cidr(&format!("{a:03}.{b:02}.{c}.{d:04}/{bits:02}")), expected);
        }
        assert_eq!(cidr("fd00::1/064"), "fd00::1/64".parse().ok());
    }

    #[test]
    fn other_notations_are_refused() {
        for text in ["", "10.0.0.0", "10.0.0/8", "10.0.0.0.0/8", "10.0.0.256/8", "10.0.0.0/33", "+1.0.0.0/8", "::/+8"] {
            assert_eq!(cidr(text), None, "{text}");
        }
    }
}
