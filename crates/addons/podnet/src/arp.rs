//! Announces that this node has an address, with a gratuitous ARP or an IPv6 neighbor advertisement.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

const BROADCAST: [u8; 6] = [0xff; 6];
const ETHERTYPE_ARP: u16 = 0x0806;
const ETHERTYPE_IPV6: u16 = 0x86dd;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
const ICMPV6: u8 = 58;

/// Returns an ARP announcement, which is a request for one's own address (RFC 5227).
fn gratuitous_arp(hardware: [u8; 6], ip: Ipv4Addr) -> Vec<u8> {
    // The ARP header: hardware type Ethernet, protocol IPv4, address lengths 6 and 4, operation "request".
    let header = [0, 1, 8, 0, 6, 4, 0, 1];
    let ethernet = [&BROADCAST[..], &hardware, &ETHERTYPE_ARP.to_be_bytes()].concat();
    [&ethernet[..], &header, &hardware, &ip.octets(), &[0; 6], &ip.octets()].concat()
}

/// Returns an unsolicited neighbor advertisement (RFC 4861, 7.2.6).
fn neighbor_advertisement(hardware: [u8; 6], ip: Ipv6Addr) -> Vec<u8> {
    const LENGTH: u8 = 32;
    // The message has the ICMPv6 type, the Override flag, the target address, and the link-layer address option.
    let mut message = [&[136_u8, 0, 0, 0, 0x20, 0, 0, 0][..], &ip.octets(), &[2, 1], &hardware].concat();
    let ends = [ip.octets(), ALL_NODES.octets()].concat();
    let sum = checksum(&[&ends[..], &[0, LENGTH, 0, ICMPV6], &message[..]].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    // Receivers accept neighbor discovery only with a hop limit of 255.
    let header = [0x60, 0, 0, 0, 0, LENGTH, ICMPV6, 255];
    [&ALL_NODES_MAC[..], &hardware, &ETHERTYPE_IPV6.to_be_bytes(), &header, &ends[..], &message[..]].concat()
}

/// Computes the Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    !bytes.chunks(2).fold(0_u16, |sum, pair| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes([pair[0], pair[1]]));
        sum + u16::from(carry)
    })
}

pub fn announce(index: u32, hardware: [u8; 6], ip: IpAddr) -> io::Result<()> {
    match ip {
        IpAddr::V4(ip) => send(index, ETHERTYPE_ARP, &gratuitous_arp(hardware, ip)),
        IpAddr::V6(ip) => send(index, ETHERTYPE_IPV6, &neighbor_advertisement(hardware, ip)),
    }
}

fn send(index: u32, ethertype: u16, frame: &[u8]) -> io::Result<()> {
    let fd = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None::<SockProtocol>)?;
    let mut to = [0; 8];
    to[..6].copy_from_slice(&frame[..6]);
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ethertype.to_be(),
        sll_ifindex: i32::try_from(index).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: to,
    };
    // SAFETY: both pointers are valid for the lengths that are given with them, and the socket is open.
    #[expect(unsafe_code, reason = "no safe wrapper makes an address of a link")]
    let sent = unsafe {
        libc::sendto(
            fd.as_raw_fd(),
            frame.as_ptr().cast(),
            frame.len(),
            0,
            (&raw const address).cast(),
            size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_asks_for_its_own_address() {
        let frame = gratuitous_arp([2, 0, 0, 0, 0, 7], Ipv4Addr::new(10, 0, 0, 9));
        assert_eq!(frame.len(), 42);
        assert_eq!(
            (&frame[..6], &frame[6..12], &frame[12..14]),
            (&BROADCAST[..], &[2, 0, 0, 0, 0, 7][..], &[8, 6][..])
        );
        assert_eq!((&frame[28..32], &frame[38..42]), (&[10, 0, 0, 9][..], &[10, 0, 0, 9][..]));
    }

    #[test]
    fn a_neighbor_advertisement_is_multicast_with_the_override_flag() {
        let ip = Ipv6Addr::new(0xfd09, 0, 0, 0, 0, 0, 0, 0x200);
        let frame = neighbor_advertisement([2, 0, 0, 0, 0, 7], ip);
        assert_eq!(frame[..6], ALL_NODES_MAC);
        assert_eq!(frame[54..59], [136, 0, 0x56, 0x85, 0x20]);
        assert_eq!(frame[62..78], ip.octets());
        assert_eq!(frame[78..], [2, 1, 2, 0, 0, 0, 0, 7]);
    }
}
