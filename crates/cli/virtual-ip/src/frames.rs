//! Builds and parses the Ethernet frames of ARP (RFC 826) and NDP (RFC 4861). Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::policy::Received;

pub type Mac = [u8; 6];

pub const ETHERTYPE_ARP: u16 = 0x0806;
pub const ETHERTYPE_IPV6: u16 = 0x86dd;
/// Ethernet and IPv4, with their address lengths.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
pub const NEXT_HEADER_OFFSET: u8 = 20;
pub const ICMPV6_TYPE_OFFSET: u8 = 54;
pub const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
pub const ADVERTISEMENT: u8 = 136;
const SOLICITED_FLAG: u8 = 0x40;
/// A lower hop limit shows that a packet comes from another link.
const HOP_LIMIT: u8 = 255;

/// Builds the request to which the host with the address `target` responds. Returns `None` if the IP families differ.
pub fn resolution_request(mac: Mac, source: IpAddr, target: IpAddr) -> Option<Vec<u8>> {
    match (source, target) {
        (IpAddr::V4(source), IpAddr::V4(target)) => Some(arp_request(mac, source, target)),
        (IpAddr::V6(source), IpAddr::V6(target)) => Some(solicitation(mac, source, target)),
        _ => None,
    }
}

fn arp_request(mac: Mac, source: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let ethernet = [&[0xff_u8; 6][..], &mac, &ETHERTYPE_ARP.to_be_bytes()].concat();
    [&ethernet[..], &ARP_HEADER, &ARP_REQUEST, &mac, &source.octets(), &[0; 6], &target.octets()].concat()
}

fn solicitation(mac: Mac, source: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    const LENGTH: u8 = 32;
    // The target's solicited-node multicast group.
    let mut group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).octets();
    group[13..].copy_from_slice(&target.octets()[13..]);
    let addresses = [source.octets(), group].concat();
    // It ends with the source link-layer address option.
    let mut message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &target.octets(), &[1, 1], &mac].concat();
    let sum = checksum(&[&addresses[..], &[0, LENGTH, 0, ICMPV6], &message[..]].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let ethernet = [&[0x33_u8, 0x33][..], &group[12..], &mac, &ETHERTYPE_IPV6.to_be_bytes()].concat();
    [&ethernet[..], &[0x60, 0, 0, 0, 0, LENGTH, ICMPV6, HOP_LIMIT], &addresses[..], &message[..]].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let sum: u32 = bytes.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    !((folded + (folded >> 16)) as u16)
}

/// Returns what a received frame says about `virtual_ip`.
///
/// Frames from `own` MAC addresses are ignored: Linux answers for an address on all its interfaces on a link.
pub fn classify(frame: &[u8], virtual_ip: IpAddr, own: &[Mac]) -> Received {
    match parse_sender(frame).filter(|_| bytes_at(frame, 6).is_some_and(|sender: Mac| !own.contains(&sender))) {
        None => Received::Nothing,
        Some((ip, _)) if ip != virtual_ip => Received::Neighbor,
        Some((_, true)) => Received::Announcement,
        Some((_, false)) => Received::Holder,
    }
}

fn bytes_at<const N: usize>(frame: &[u8], offset: u8) -> Option<[u8; N]> {
    frame.get(usize::from(offset)..)?.first_chunk().copied()
}

/// Returns the address that the sender has, and whether the frame is an announcement of it.
fn parse_sender(frame: &[u8]) -> Option<(IpAddr, bool)> {
    match u16::from_be_bytes(bytes_at(frame, 12)?) {
        ETHERTYPE_ARP if bytes_at::<6>(frame, 14)? == ARP_HEADER => {
            let (sender, target) = (bytes_at::<4>(frame, 28)?, bytes_at::<4>(frame, 38)?);
            Some((sender.into(), sender == target))
        }
        ETHERTYPE_IPV6 if bytes_at::<2>(frame, NEXT_HEADER_OFFSET)? == [ICMPV6, HOP_LIMIT] => {
            let [kind, _, _, _, flags] = bytes_at::<5>(frame, ICMPV6_TYPE_OFFSET)?;
            let target = bytes_at::<16>(frame, ICMPV6_TYPE_OFFSET + 8)?;
            (kind == ADVERTISEMENT).then(|| (target.into(), flags & SOLICITED_FLAG == 0))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const OWN: Mac = [2, 0, 0, 0, 0, 1];
    const OTHER: Mac = [2, 0, 0, 0, 0, 2];

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn frame(mac: Mac, source: &str, target: &str) -> Vec<u8> {
        resolution_request(mac, ip(source), ip(target)).expect("one family")
    }

    fn advertisement(target: &str, flags: u8) -> Vec<u8> {
        let mut frame = frame(OTHER, "fd00::2", target);
        (frame[54], frame[58]) = (ADVERTISEMENT, flags);
        frame
    }

    #[test]
    fn arp_frames_are_classified_by_their_sender() {
        for (mac, source, target, expected) in [
            (OTHER, "192.0.2.9", "192.0.2.9", Received::Announcement),
            (OTHER, "192.0.2.9", "192.0.2.1", Received::Holder),
            (OTHER, "192.0.2.2", "192.0.2.9", Received::Neighbor),
            (OWN, "192.0.2.9", "192.0.2.9", Received::Nothing),
        ] {
            assert_eq!(classify(&frame(mac, source, target), ip("192.0.2.9"), &[OWN]), expected, "{source} {target}");
        }
    }

    #[test]
    fn only_advertisements_from_the_link_count() {
        let mut routed = advertisement("fd00::9", 0x20);
        routed[21] = 254;
        for (frame, expected) in [
            (advertisement("fd00::9", 0x20), Received::Announcement),
            (advertisement("fd00::9", 0x60), Received::Holder),
            (advertisement("fd00::2", 0x60), Received::Neighbor),
            (frame(OTHER, "fd00::2", "fd00::9"), Received::Nothing),
            (routed, Received::Nothing),
        ] {
            assert_eq!(classify(&frame, ip("fd00::9"), &[OWN]), expected);
        }
    }

    #[test]
    fn a_solicitation_goes_to_the_targets_group_with_a_valid_checksum() {
        let frame = frame(OWN, "fd00::1", "fd00::12:3456");
        assert_eq!(frame[..6], [0x33, 0x33, 0xff, 0x12, 0x34, 0x56]);
        assert_eq!(bytes_at::<16>(&frame, 38).map(IpAddr::from), Some(ip("ff02::1:ff12:3456")));
        assert_eq!(checksum(&[&frame[22..], &[0, 32, 0, ICMPV6]].concat()), 0);
        // The example of RFC 1071.
        assert_eq!(checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]), !0xddf2);
    }

    #[test]
    fn a_damaged_frame_claims_the_address_only_if_it_contains_it() {
        let mut rng = StdRng::seed_from_u64(91);
        let v4 = (frame(OTHER, "192.0.2.9", "192.0.2.1"), "192.0.2.9", 28..32);
        for (whole, address, place) in [v4, (advertisement("fd00::9", 0x20), "fd00::9", 62..78)] {
            for _ in 0..2000 {
                let mut frame = whole.clone();
                frame[rng.random_range(0..whole.len())] = rng.random();
                frame.truncate(rng.random_range(0..2 * whole.len()));
                let is_claim = classify(&frame, ip(address), &[OWN]) >= Received::Holder;
                assert!(!is_claim || frame.get(place.clone()) == whole.get(place.clone()), "{frame:?}");
            }
        }
    }
}
