//! Deletes UDP flows from the kernel's conntrack table over netlink. The constants are from
//! `linux/netfilter/nfnetlink_conntrack.h`.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{
    NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload, Nla as _,
};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute as Attribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Tuple,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use netlink_sys::Socket;

/// From `linux/netlink.h`.
pub(crate) const NETLINK_NETFILTER: i32 = 12;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
const FILTER_BY_PROTOCOL: u32 = 1 << 3;
/// The largest netlink datagram that the kernel sends.
const DATAGRAM_BYTES: usize = 32 << 10;

/// Deletes the UDP flows of one IP family for which `is_stale` returns true, given the original destination and the
/// reply source. Returns the number of deleted flows.
pub async fn delete_udp(
    is_ipv6: bool,
    is_stale: impl Fn(SocketAddr, SocketAddr) -> bool + Send + 'static,
) -> io::Result<usize> {
    let family = if is_ipv6 { NetfilterProtoFamily::IPv6 } else { NetfilterProtoFamily::IPv4 };
    let work = move || {
        let (mut table, mut stale) = (Table::open(family)?, Vec::new());
        let udp = Attribute::CtaTupleOrig(vec![Tuple::Proto(vec![ProtoTuple::Protocol(Protocol::Udp)])]);
        table.send(NLM_F_DUMP, ConntrackMessage::Get(vec![udp]), &protocol_filter())?;
        table.receive(|flow| {
            if destination_and_replier(&flow).is_some_and(|(destination, replier)| is_stale(destination, replier)) {
                stale.push(identifying_attributes(flow));
            }
        })?;
        let count = stale.len();
        for flow in stale {
            table.send(NLM_F_ACK, ConntrackMessage::Delete(flow), &[])?;
            match table.receive(drop) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(count)
    };
    tokio::task::spawn_blocking(work).await?
}

struct Table {
    socket: Socket,
    family: NetfilterProtoFamily,
    received: Vec<u8>,
}

impl Table {
    fn open(family: NetfilterProtoFamily) -> io::Result<Self> {
        Ok(Self { socket: Socket::new(NETLINK_NETFILTER)?, family, received: vec![0; DATAGRAM_BYTES] })
    }

    /// `encoded` are attributes that are encoded already.
    fn send(&self, flags: u16, request: ConntrackMessage, encoded: &[u8]) -> io::Result<()> {
        let request = NetfilterMessage::new(NetfilterHeader::new(self.family, 0, 0), request);
        let mut request = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::from(request));
        request.header.flags = NLM_F_REQUEST | flags;
        request.finalize();
        let mut bytes = [&vec![0; request.buffer_len()], encoded].concat();
        request.header.length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        request.serialize(&mut bytes);
        self.socket.send(&bytes, 0).map(drop)
    }

    /// Calls `on_flow` for each flow in the response.
    fn receive(&mut self, mut on_flow: impl FnMut(Vec<Attribute>)) -> io::Result<()> {
        loop {
            let length = self.socket.recv(&mut self.received, 0)?;
            let mut rest = &self.received[..length];
            while !rest.is_empty() {
                let message = NetlinkMessage::<NetfilterMessage>::deserialize(rest).map_err(io::Error::other)?;
                rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
                match message.payload {
                    NetlinkPayload::Done(done) if done.code < 0 => {
                        return Err(io::Error::from_raw_os_error(-done.code));
                    }
                    NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                    NetlinkPayload::Done(_) | NetlinkPayload::Error(_) => return Ok(()),
                    NetlinkPayload::InnerMessage(NetfilterMessage {
                        inner: NetfilterMessageInner::Conntrack(ConntrackMessage::New(flow)),
                        ..
                    }) => on_flow(flow),
                    _ => {}
                }
            }
        }
    }
}

/// Encodes a filter that makes the kernel dump only the requested protocol. Kernels before 5.8 ignore it. The library
/// lacks this attribute, and cannot mark an unknown one as nested.
fn protocol_filter() -> Vec<u8> {
    let heads = [12, CTA_FILTER | NLA_F_NESTED, 8, CTA_FILTER_ORIG_FLAGS].map(u16::to_ne_bytes);
    [heads.as_flattened(), &FILTER_BY_PROTOCOL.to_ne_bytes()].concat()
}

/// Returns the original destination and the reply source of a UDP flow.
fn destination_and_replier(flow: &[Attribute]) -> Option<(SocketAddr, SocketAddr)> {
    let (mut destination, mut replier) = (None, None);
    for attribute in flow {
        match attribute {
            Attribute::CtaTupleOrig(tuple) => [_, destination] = addresses(tuple),
            Attribute::CtaTupleReply(tuple) => [replier, _] = addresses(tuple),
            _ => {}
        }
    }
    destination.zip(replier)
}

/// Returns the source and destination of a UDP tuple.
fn addresses(tuple: &[Tuple]) -> [Option<SocketAddr>; 2] {
    let (mut ips, mut ports): ([Option<IpAddr>; 2], [Option<u16>; 2]) = Default::default();
    for part in tuple {
        match part {
            Tuple::Ip(all) => all.iter().for_each(|one| match one {
                IPTuple::SourceAddress(ip) => ips[0] = Some(*ip),
                IPTuple::DestinationAddress(ip) => ips[1] = Some(*ip),
                _ => {}
            }),
            Tuple::Proto(all) if all.contains(&ProtoTuple::Protocol(Protocol::Udp)) => {
                all.iter().for_each(|one| match one {
                    ProtoTuple::SourcePort(port) => ports[0] = Some(*port),
                    ProtoTuple::DestinationPort(port) => ports[1] = Some(*port),
                    _ => {}
                });
            }
            _ => {}
        }
    }
    [0, 1].map(|end| ips[end].zip(ports[end]).map(SocketAddr::from))
}

/// Keeps the attributes that identify a flow. The ID protects a flow that was recreated meanwhile. Without the tuple,
/// the deletion would flush the whole table.
fn identifying_attributes(mut flow: Vec<Attribute>) -> Vec<Attribute> {
    flow.retain(|one| matches!(one, Attribute::CtaTupleOrig(_)) || [CTA_ID, CTA_ZONE].contains(&one.kind()));
    flow.shrink_to_fit();
    flow
}
