//! Forwards queries for external names to the upstream servers.
//!
//! Every query has a random ID and is sent from a new socket, whose port the kernel picks at random. A response is
//! accepted only if its ID and question match.

use std::collections::HashMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use hickory_proto::ProtoError;
use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{LowerName, Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, DecodeError};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;

use crate::cache::{Cache, DnssecFlags, limit_ttls};

/// How long to wait for one server before trying the next.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// A UDP query is sent again after this time, because a datagram may be lost.
const RESEND_DELAY: Duration = Duration::from_secs(1);
/// For this long after a failure, a server is tried last.
const FAILURE_PENALTY: Duration = Duration::from_secs(60);
/// The most queries in flight, for each stub domain and for all other names. Further ones are refused.
const MAX_CONCURRENT: usize = 1000;
/// The advertised EDNS payload size, which avoids fragmentation on any path.
const EDNS_PAYLOAD_BYTES: u16 = 1232;
/// Some servers send more than the advertised size.
const MAX_DATAGRAM_BYTES: usize = 8192;
/// A query fails after this many datagrams that do not match it, because someone may be guessing its ID.
const MAX_MISMATCHED_RESPONSES: usize = 16;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("no upstream DNS server is configured")]
    NoServer,
    #[error("too many concurrent upstream DNS queries")]
    Busy,
    #[error("failed to encode the DNS query")]
    Encode(#[source] ProtoError),
    #[error("failed to parse the DNS response from {server}")]
    Decode {
        server: SocketAddr,
        #[source]
        source: DecodeError,
    },
    #[error("failed to query DNS server {server}")]
    Io {
        server: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    #[error("DNS server {server} did not respond within {SERVER_TIMEOUT:?}")]
    Timeout { server: SocketAddr },
    #[error("the response from DNS server {server} does not match the query")]
    Mismatch { server: SocketAddr },
}

pub struct Forwarder {
    pub(crate) servers: Mutex<Vec<SocketAddr>>,
    /// Domains that have servers of their own.
    stubs: Vec<(Name, SocketAddr)>,
    slots: Semaphore,
    stub_slots: HashMap<Name, Semaphore>,
    /// When each server last failed to respond.
    failures: Mutex<HashMap<SocketAddr, Instant>>,
    pub(crate) cache: Cache,
    pub hits: Counter,
    pub misses: Counter,
}

impl Forwarder {
    pub fn new(servers: Vec<SocketAddr>, stubs: Vec<(Name, SocketAddr)>) -> Self {
        Self {
            servers: Mutex::new(servers),
            slots: Semaphore::new(MAX_CONCURRENT),
            stub_slots: stubs.iter().map(|(domain, _)| (domain.clone(), Semaphore::new(MAX_CONCURRENT))).collect(),
            stubs,
            failures: Mutex::default(),
            cache: Cache::default(),
            hits: Counter::default(),
            misses: Counter::default(),
        }
    }

    /// Replaces the default servers. The cache is emptied if they differ, because another network has other names.
    pub fn set_servers(&self, servers: &[SocketAddr]) {
        if std::mem::replace(&mut *self.servers.lock(), servers.to_vec()) != servers {
            tracing::info!(?servers, "forwarding external names to new upstream DNS servers");
            self.failures.lock().clear();
            self.cache.clear();
        }
    }

    fn query_semaphore(&self, name: &Name) -> &Semaphore {
        let above = self.stub_slots.iter().filter(|(domain, _)| domain.zone_of(name));
        above.max_by_key(|(domain, _)| domain.num_labels()).map_or(&self.slots, |(_, slots)| slots)
    }

    /// Returns the servers of the most specific stub domain, or else the default ones. A name in a stub domain is never
    /// sent to other servers.
    fn servers_for(&self, name: &Name) -> Vec<SocketAddr> {
        let above = || self.stubs.iter().filter(|(domain, _)| domain.zone_of(name));
        let Some(nearest) = above().map(|(domain, _)| domain.num_labels()).max() else {
            return self.servers.lock().clone();
        };
        above().filter(|(domain, _)| domain.num_labels() == nearest).map(|(_, server)| *server).collect()
    }

    /// Returns the cached response, or that of the first server that responds.
    pub(crate) async fn query_upstream(
        &self,
        name: &Name,
        record_type: RecordType,
        dnssec: DnssecFlags,
    ) -> Result<Message, Error> {
        let key = (LowerName::new(name), record_type, dnssec);
        if let Some(message) = self.cache.get(&key, Instant::now()) {
            self.hits.inc();
            return Ok(message);
        }
        self.misses.inc();
        let _slot = self.query_semaphore(name).try_acquire().map_err(|_| Error::Busy)?;
        let mut result = Err(Error::NoServer);
        let mut servers = self.servers_for(name);
        servers.sort_by_cached_key(|server| {
            self.failures.lock().get(server).copied().filter(|at| at.elapsed() < FAILURE_PENALTY)
        });
        for server in &servers {
            result = query_server(*server, build_query(name, record_type, dnssec)).await;
            self.failures.lock().extend(result.is_err().then(|| (*server, Instant::now())));
            match &mut result {
                Ok(message) => {
                    limit_ttls(message);
                    self.cache.put(key, message, Instant::now());
                    break;
                }
                Err(error) => {
                    tracing::debug!(error = &*error as &dyn std::error::Error, %name, "upstream DNS query failed");
                }
            }
        }
        result
    }
}

async fn query_server(server: SocketAddr, question: Message) -> Result<Message, Error> {
    let bytes = question.to_vec().map_err(Error::Encode)?;
    let over_udp = tokio::time::timeout(SERVER_TIMEOUT, query_udp(server, &question, &bytes)).await;
    if let Some(answer) = over_udp.map_err(|_| Error::Timeout { server })?? {
        return Ok(answer);
    }
    let over_tcp = tokio::time::timeout(SERVER_TIMEOUT, query_tcp(server, &question, &bytes)).await;
    over_tcp.map_err(|_| Error::Timeout { server })?
}

fn build_query(name: &Name, record_type: RecordType, dnssec: DnssecFlags) -> Message {
    let mut message = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.metadata.checking_disabled = dnssec.checking_disabled;
    message.add_query(Query::query(name.clone(), record_type));
    let mut edns = Edns::new();
    edns.set_max_payload(EDNS_PAYLOAD_BYTES).set_dnssec_ok(dnssec.ok);
    message.set_edns(edns);
    message
}

/// Returns `None` if the response is truncated. Only its header is parsed then, because it may end within a record.
async fn query_udp(server: SocketAddr, question: &Message, bytes: &[u8]) -> Result<Option<Message>, Error> {
    let failed = |source| Error::Io { server, source };
    let any: SocketAddr =
        if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).await.map_err(failed)?;
    socket.connect(server).await.map_err(failed)?;
    socket.send(bytes).await.map_err(failed)?;
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    if tokio::time::timeout(RESEND_DELAY, socket.ready(Interest::READABLE | Interest::ERROR)).await.is_err() {
        socket.send(bytes).await.map_err(failed)?;
    }
    for _ in 0..MAX_MISMATCHED_RESPONSES {
        let length = socket.recv(&mut buffer).await.map_err(failed)?;
        if Header::from_bytes(&buffer[..length])
            .is_ok_and(|header| header.metadata.id == question.metadata.id && header.metadata.truncation)
        {
            return Ok(None);
        }
        if let Ok(answer) = Message::from_vec(&buffer[..length])
            && is_response_to(&answer, question)
        {
            return Ok(Some(answer));
        }
    }
    Err(Error::Mismatch { server })
}

async fn query_tcp(server: SocketAddr, question: &Message, bytes: &[u8]) -> Result<Message, Error> {
    let failed = |source| Error::Io { server, source };
    let mut stream = TcpStream::connect(server).await.map_err(failed)?;
    let length = u16::try_from(bytes.len()).expect("a question is a name and a few bytes");
    let framed = [&length.to_be_bytes()[..], bytes].concat();
    stream.write_all(&framed).await.map_err(failed)?;
    let length = stream.read_u16().await.map_err(failed)?;
    let mut buffer = vec![0; usize::from(length)];
    stream.read_exact(&mut buffer).await.map_err(failed)?;
    let answer = Message::from_vec(&buffer).map_err(|source| Error::Decode { server, source })?;
    if is_response_to(&answer, question) { Ok(answer) } else { Err(Error::Mismatch { server }) }
}

/// Returns whether a response matches a query. Some servers omit the question from an error response.
fn is_response_to(answer: &Message, question: &Message) -> bool {
    let is_error = !matches!(answer.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    answer.metadata.id == question.metadata.id
        && answer.metadata.message_type == MessageType::Response
        && (answer.queries == question.queries || (answer.queries.is_empty() && is_error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_longest_matching_stub_domain_is_used() {
        let (name, at) =
            (|text| Name::from_ascii(text).expect("a name"), |port| SocketAddr::from(([10, 0, 0, 1], port)));
        let stubs = vec![(name("corp."), at(2)), (name("lab.corp."), at(3)), (name("corp."), at(4))];
        let forwarder = Forwarder::new(vec![at(1)], stubs);
        assert_eq!(forwarder.servers_for(&name("a.CORP.")), [at(2), at(4)]);
        assert_eq!(forwarder.servers_for(&name("a.lab.corp.")), [at(3)]);
        assert_eq!(forwarder.servers_for(&name("notcorp.")), [at(1)]);
    }

    #[test]
    fn only_an_error_response_may_omit_the_question() {
        let asked = build_query(&Name::root(), RecordType::A, DnssecFlags::default());
        for (code, counts) in
            [(ResponseCode::Refused, true), (ResponseCode::NXDomain, false), (ResponseCode::NoError, false)]
        {
            assert_eq!(is_response_to(&Message::error_msg(asked.metadata.id, OpCode::Query, code), &asked), counts);
        }
    }

    #[tokio::test]
    async fn a_stub_domain_uses_up_only_its_own_slots() {
        let name = |text| Name::from_ascii(text).expect("a name");
        let stubs = vec![(name("corp."), SocketAddr::from(([10, 0, 0, 1], 53)))];
        let forwarder = Forwarder::new(Vec::new(), stubs);
        forwarder.query_semaphore(&name("a.corp.")).forget_permits(MAX_CONCURRENT);
        let within = forwarder.query_upstream(&name("b.corp."), RecordType::A, DnssecFlags::default()).await;
        let outside = forwarder.query_upstream(&name("example."), RecordType::A, DnssecFlags::default()).await;
        assert!(matches!((within, outside), (Err(Error::Busy), Err(Error::NoServer))));
    }
}
