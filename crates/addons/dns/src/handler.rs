//! Answers one DNS query.

use std::net::IpAddr;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{DNSClass, LowerName, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinEncodable as _, BinEncoder};
use hickory_server::net::BufDnsStreamHandle;
use hickory_server::net::xfer::Protocol;
use hickory_server::server::{Request, ResponseHandle, ResponseHandler as _};
use hickory_server::zone_handler::MessageResponseBuilder;
use parking_lot::RwLock;

use crate::autopath::Autopath;
use crate::cache::DnssecFlags;
use crate::clients::AllowedClients;
use crate::forward::{Error, Forwarder};
use crate::index::Index;
use crate::metrics::{Metrics, ResponseSource};
use crate::records::{NameRecords, TTL};
use crate::zone::{Answer, Zone};

/// The longest CNAME chain that is followed.
const MAX_ALIASES: usize = 8;
/// The timeout for following a whole search path. After it, the pod follows the path itself, with its own timeouts.
const AUTOPATH_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest UDP response, whatever size the client advertises. A larger one could be fragmented.
const UDP_PAYLOAD: u16 = 1232;
const UDP_PAYLOAD_MIN: u16 = 512;
const EDNS_BYTES: usize = 11;
/// The size of the header and the question, without the text of the name.
const HEADER_BYTES: usize = 18;

/// Answers queries from the index or through the forwarder. Clones share their state.
#[derive(Clone)]
pub struct Handler {
    pub zone: Arc<Zone>,
    pub index: Arc<RwLock<Index>>,
    pub forwarder: Arc<Forwarder>,
    pub clients: Arc<AllowedClients>,
    /// Whether the informers have synced. Until then, a name that is missing from the index may still exist.
    pub synced: Arc<AtomicBool>,
    pub autopath: Option<Arc<Autopath>>,
    pub metrics: Metrics,
}

#[derive(Debug)]
struct Reply {
    code: ResponseCode,
    source: ResponseSource,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Records(NameRecords),
    /// A negative response, with the SOA that says how long it may be cached.
    Absent(Box<Record>),
    Forwarded(Box<Message>),
    None,
}

impl Reply {
    fn error(code: ResponseCode, source: ResponseSource) -> Self {
        Self { code, source, body: Body::None }
    }

    fn from_cluster(code: ResponseCode, body: Body) -> Self {
        Self { code, source: ResponseSource::Kubernetes, body }
    }
}

impl Handler {
    /// Returns the encoded response to an encoded query. A message that is not a query gets none, or two servers could
    /// be made to answer each other forever.
    pub async fn answer(&self, question: Vec<u8>, from: SocketAddr, protocol: Protocol) -> Option<Vec<u8>> {
        // Send no response, because the client may be a pod that is not known yet. Resolvers retry after a timeout, but
        // not after REFUSED.
        if !self.clients.admit_or_wait(from.ip()).await {
            return None;
        }
        let started = Instant::now();
        let header = Header::from_bytes(&question).ok().filter(|it| it.metadata.message_type == MessageType::Query)?;
        let request_bytes = question.len();
        let Ok(request) = Request::from_bytes(question, from, protocol) else { return formerr_response(&header) };
        let reply = self.build_reply(&request).await;
        let (sender, mut sent) = BufDnsStreamHandle::new(from);
        self.write_response(&request, &reply, ResponseHandle::new(from, sender, protocol)).await;
        self.metrics.record_response(reply.code, reply.source, started.elapsed());
        let response = sent.next().await?.into_parts().0;
        self.metrics.record_sizes(protocol == Protocol::Tcp, request_bytes, response.len(), dnssec_flags(&request).ok);
        Some(response)
    }

    async fn build_reply(&self, request: &Request) -> Reply {
        let refused = |code| Reply::error(code, ResponseSource::Server);
        if request.metadata.op_code != OpCode::Query {
            return refused(ResponseCode::NotImp);
        }
        if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return refused(ResponseCode::BADVERS);
        }
        let Ok(info) = request.request_info() else { return refused(ResponseCode::FormErr) };
        let record_type = info.query.query_type();
        let tcp = info.protocol == Protocol::Tcp;
        self.metrics.record_request(record_type, tcp, info.src.is_ipv4());
        if info.query.query_class() != DNSClass::IN || matches!(record_type, RecordType::AXFR | RecordType::IXFR) {
            return refused(ResponseCode::Refused);
        }
        let reply = self.resolve(info.query.name(), record_type, dnssec_flags(request)).await;
        if reply.code == ResponseCode::NXDomain && self.autopath.is_some() {
            let walk = Box::pin(self.follow_search_path(info.src.ip(), info.query.name(), record_type));
            return tokio::time::timeout(AUTOPATH_TIMEOUT, walk).await.ok().flatten().unwrap_or(reply);
        }
        reply
    }

    /// Follows the rest of the client's search path, and returns a CNAME to the first name that exists, followed by its
    /// records.
    ///
    /// If that name has no records of the type, the CNAME is omitted, because some resolvers continue searching after
    /// an empty response, but none after a CNAME.
    async fn follow_search_path(&self, client: IpAddr, queried: &Name, record_type: RecordType) -> Option<Reply> {
        let exists = |name: &Name| self.look_up(&LowerName::new(name), record_type) != Answer::NxDomain;
        for name in self.autopath.as_ref()?.remaining_names(client, queried, exists) {
            let reply = self.resolve(&LowerName::new(&name), record_type, DnssecFlags::default()).await;
            match reply.code {
                ResponseCode::NXDomain => continue,
                ResponseCode::NoError => self.metrics.count_autopath(),
                _ => return None,
            }
            let found = ResponseSections::of(&reply).answers;
            if found.is_empty() {
                return Some(Reply::from_cluster(reply.code, Body::Absent(Box::new(self.zone.soa()))));
            }
            let alias = Record::from_rdata(queried.clone(), TTL, RData::CNAME(CNAME(name)));
            let records = Vec::from_iter(std::iter::once(alias).chain(found.into_iter().cloned()));
            return Some(Reply::from_cluster(reply.code, Body::Records(records.into())));
        }
        None
    }

    async fn resolve(&self, name: &LowerName, record_type: RecordType, dnssec: DnssecFlags) -> Reply {
        let absent = |code| Reply::from_cluster(code, Body::Absent(Box::new(self.zone.soa())));
        match self.look_up(name, record_type) {
            Answer::Records(records) => Reply::from_cluster(ResponseCode::NoError, Body::Records(records)),
            Answer::External => self.forward(name, record_type, dnssec).await,
            Answer::Alias(alias) => self.follow_cname(*alias, record_type).await,
            _ if !self.synced.load(Ordering::Relaxed) => {
                Reply::error(ResponseCode::ServFail, ResponseSource::Kubernetes)
            }
            Answer::NoData => absent(ResponseCode::NoError),
            Answer::NxDomain => absent(ResponseCode::NXDomain),
        }
    }

    fn look_up(&self, name: &LowerName, record_type: RecordType) -> Answer {
        self.zone.answer(&self.index.read(), name, record_type)
    }

    /// Follows a CNAME. It is returned even if its target cannot be resolved, because the client may be able to.
    async fn follow_cname(&self, (alias, target): (Record, Name), record_type: RecordType) -> Reply {
        let mut records = vec![alias];
        let mut next = Some(target);
        while let Some(target) = next.take().filter(|_| records.len() <= MAX_ALIASES) {
            match self.look_up(&LowerName::new(&target), record_type) {
                Answer::Records(more) => records.extend(more.records),
                Answer::Alias(alias) => {
                    let (record, target) = *alias;
                    // Stop at a CNAME loop.
                    if !records.iter().any(|known| known.name == record.name) {
                        records.push(record);
                        next = Some(target);
                    }
                }
                Answer::External => {
                    let found = self.forwarder.query_upstream(&target, record_type, DnssecFlags::default()).await;
                    records.extend(found.map_or_else(|_| vec![], |m| m.answers));
                }
                Answer::NoData | Answer::NxDomain => {}
            }
        }
        Reply::from_cluster(ResponseCode::NoError, Body::Records(records.into()))
    }

    async fn forward(&self, name: &LowerName, record_type: RecordType, dnssec: DnssecFlags) -> Reply {
        match self.forwarder.query_upstream(name, record_type, dnssec).await {
            Ok(message) => Reply {
                code: message.metadata.response_code,
                source: ResponseSource::Forward,
                body: Body::Forwarded(Box::new(message)),
            },
            Err(Error::NoServer | Error::Busy) => Reply::error(ResponseCode::Refused, ResponseSource::Forward),
            Err(_) => Reply::error(ResponseCode::ServFail, ResponseSource::Forward),
        }
    }

    async fn write_response(&self, request: &Request, reply: &Reply, mut to: ResponseHandle) {
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.source == ResponseSource::Kubernetes && reply.code != ResponseCode::ServFail;
        metadata.recursion_available = true;
        metadata.authentic_data = dnssec_flags(request).ok
            && matches!(&reply.body, Body::Forwarded(message) if message.metadata.authentic_data);
        let edns = request.edns.as_ref().map(response_edns);
        let mut builder = MessageResponseBuilder::from_message_request(request);
        if let Some(edns) = &edns {
            builder.edns(edns);
        }
        let mut sections = ResponseSections::of(reply);
        // Most responses are a single cluster record, which is not worth encoding twice to check its size.
        let is_small = reply.source == ResponseSource::Kubernetes && sections.is_one_address_or_empty();
        if let Ok(info) = request.request_info()
            && !is_small
        {
            let datagram = edns.as_ref().map_or(UDP_PAYLOAD_MIN, Edns::max_payload);
            let max_bytes = usize::from(if info.protocol == Protocol::Udp { datagram } else { u16::MAX });
            metadata.truncation =
                sections.truncate(info.query.name(), max_bytes - if edns.is_some() { EDNS_BYTES } else { 0 });
        }
        let none: [&Record; 0] = [];
        let response = builder.build(metadata, sections.answers, sections.authorities, none, sections.additionals);
        if let Err(error) = to.send_response(response).await {
            tracing::debug!(%error, client = %request.src(), "failed to send DNS response");
        }
    }
}

#[derive(Default)]
struct ResponseSections<'a> {
    answers: Vec<&'a Record>,
    authorities: Vec<&'a Record>,
    additionals: Vec<&'a Record>,
}

impl<'a> ResponseSections<'a> {
    fn of(reply: &'a Reply) -> Self {
        let mut sections = Self::default();
        match &reply.body {
            Body::Records(found) => {
                sections.answers.extend(&found.records);
                sections.additionals.extend(&found.glue);
            }
            Body::Absent(soa) => sections.authorities.push(soa),
            Body::Forwarded(message) => {
                sections.answers.extend(&message.answers);
                sections.authorities.extend(&message.authorities);
                sections.additionals.extend(&message.additionals);
            }
            Body::None => {}
        }
        // Rotate each record set, to spread the load of clients that use the first record. A CNAME stays before its
        // target.
        for set in sections.answers.chunk_by_mut(|a, b| a.record_type() == b.record_type() && a.name == b.name) {
            let offset = rand::random_range(..set.len());
            set.rotate_left(offset);
        }
        sections
    }

    fn is_one_address_or_empty(&self) -> bool {
        match self.answers[..] {
            [] => true,
            [one] => one.record_type().is_ip_addr(),
            _ => false,
        }
    }

    /// Drops the records that do not fit into `max_bytes` bytes, and returns whether the response must be marked as
    /// truncated. hickory can truncate too, but includes the start of the first record that does not fit.
    fn truncate(&mut self, queried: &Name, max_bytes: usize) -> bool {
        let needed = self.answers.len() + self.authorities.len();
        let (mut bytes, max_bytes) = (Vec::new(), max_bytes.saturating_sub(HEADER_BYTES + queried.len()));
        let (mut encoder, mut fits) = (BinEncoder::new(&mut bytes), true);
        encoder.set_max_size(u16::try_from(max_bytes).unwrap_or(u16::MAX));
        for section in [&mut self.answers, &mut self.authorities, &mut self.additionals] {
            section.retain(|record| {
                fits = fits && record.emit(&mut encoder).is_ok();
                fits
            });
        }
        self.answers.len() + self.authorities.len() < needed
    }
}

fn response_edns(offered: &Edns) -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(offered.max_payload().clamp(UDP_PAYLOAD_MIN, UDP_PAYLOAD));
    edns.set_dnssec_ok(offered.flags().dnssec_ok);
    edns
}

fn dnssec_flags(request: &Request) -> DnssecFlags {
    let ok = request.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
    DnssecFlags { ok, checking_disabled: request.metadata.checking_disabled }
}

/// Returns the FORMERR response to a query that has a header but cannot be parsed.
fn formerr_response(header: &Header) -> Option<Vec<u8>> {
    Message::error_msg(header.metadata.id, header.metadata.op_code, ResponseCode::FormErr).to_vec().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unknown_client_gets_no_response() {
        let zone = Name::from_ascii("cluster.local.").expect("a name");
        let mut question = Message::new(7, MessageType::Query, OpCode::Query);
        question.add_query(hickory_proto::op::Query::query(zone.clone(), RecordType::SOA));
        let forwarder = Arc::new(Forwarder::new(Vec::new(), Vec::new()));
        let metrics = Metrics::register(&mut Default::default(), &forwarder.hits, &forwarder.misses);
        let handler = Handler {
            zone: Arc::new(Zone::new(&zone)),
            index: Arc::default(),
            forwarder,
            clients: Arc::new(AllowedClients::new(&[])),
            synced: Arc::default(),
            autopath: None,
            metrics,
        };
        handler.clients.set_synced();
        for (from, is_answered) in [("127.0.0.1:9", true), ("10.0.0.1:9", false)] {
            let (bytes, from) = (question.to_vec().expect("encodes"), from.parse().expect("an address"));
            assert_eq!(handler.answer(bytes, from, Protocol::Udp).await.is_some(), is_answered);
        }
    }
}
