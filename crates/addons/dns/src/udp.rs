//! DNS over UDP. hickory's listener lets the routing table choose the source address of a response. On a wildcard
//! socket, that may differ from the query's destination, and clients and NAT then drop the response.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use hickory_server::net::xfer::Protocol;
use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{self, ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, sockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::handler::Handler;

const MAX_QUESTION_BYTES: usize = 4096;

/// The local address at which a query arrived.
#[derive(Clone, Copy)]
enum LocalAddress {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

pub async fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let udp = UdpSocket::bind(address).await?;
    match address {
        _ if !address.ip().is_unspecified() => {}
        SocketAddr::V4(_) => socket::setsockopt(&udp, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => socket::setsockopt(&udp, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    Ok(udp)
}

/// Serves until it is dropped.
pub async fn serve(udp: UdpSocket, handler: Handler) {
    let (shared, mut answers) = (Arc::new((udp, handler)), JoinSet::<()>::new());
    let (mut buffer, mut control) = (vec![0; MAX_QUESTION_BYTES], nix::cmsg_space!(in6_pktinfo));
    loop {
        let udp = &shared.0;
        let received = udp.async_io(Interest::READABLE, || receive(udp, &mut buffer, &mut control)).await;
        while answers.try_join_next().is_some() {}
        let Ok((length, from, local_address)) = received else { continue };
        let (shared, question) = (shared.clone(), buffer[..length].to_vec());
        answers.spawn(async move {
            let (udp, handler) = &*shared;
            let Some(answer) = handler.answer(question, from, Protocol::Udp).await else { return };
            if let Err(error) = udp.async_io(Interest::WRITABLE, || send(udp, &answer, from, local_address)).await {
                tracing::debug!(%error, client = %from, "failed to send DNS response");
            }
        });
    }
}

fn receive(
    udp: &UdpSocket,
    buffer: &mut [u8],
    control: &mut [u8],
) -> io::Result<(usize, SocketAddr, Option<LocalAddress>)> {
    let mut parts = [IoSliceMut::new(buffer)];
    let message = socket::recvmsg::<SockaddrStorage>(udp.as_raw_fd(), &mut parts, Some(control), MsgFlags::empty())?;
    let from = message.address.and_then(|from| {
        let v4 = from.as_sockaddr_in().map(|from| SocketAddrV4::from(*from).into());
        v4.or_else(|| from.as_sockaddr_in6().map(|from| SocketAddrV6::from(*from).into()))
    });
    // Clear the interface, so that the routing table chooses it for the response.
    let local_address = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => Some(LocalAddress::V4(in_pktinfo { ipi_ifindex: 0, ..info })),
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(LocalAddress::V6(in6_pktinfo { ipi6_ifindex: 0, ..info })),
        _ => None,
    });
    Ok((message.bytes, from.ok_or(io::ErrorKind::InvalidData)?, local_address))
}

fn send(udp: &UdpSocket, answer: &[u8], to: SocketAddr, local_address: Option<LocalAddress>) -> io::Result<usize> {
    let source = local_address.as_ref().map(|local_address| match local_address {
        LocalAddress::V4(info) => ControlMessage::Ipv4PacketInfo(info),
        LocalAddress::V6(info) => ControlMessage::Ipv6PacketInfo(info),
    });
    let (parts, to) = ([IoSlice::new(answer)], SockaddrStorage::from(to));
    Ok(socket::sendmsg(udp.as_raw_fd(), &parts, source.as_slice(), MsgFlags::empty(), Some(&to))?)
}
