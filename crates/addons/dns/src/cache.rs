//! A short-lived cache of the responses of upstream servers, including negative ones.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{LowerName, RData, Record, RecordType};
use parking_lot::Mutex;

const MAX_ENTRIES: usize = 10_000;
/// Larger responses are not cached, because any pod can request responses with thousands of records.
const MAX_ANSWER_BYTES: usize = 2048;
/// The longest time that a response is cached, in seconds, whatever its TTL.
const MAX_TTL: u32 = 30;

type CacheKey = (LowerName, RecordType, DnssecFlags);

/// The DNSSEC flags of a query, which change its response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct DnssecFlags {
    /// DO: signatures are wanted.
    pub ok: bool,
    /// CD: the client validates signatures itself.
    pub checking_disabled: bool,
}

#[derive(Default)]
pub struct Cache {
    entries: Mutex<HashMap<CacheKey, CacheEntry, ahash::RandomState>>,
}

struct CacheEntry {
    message: Message,
    since: Instant,
    until: Instant,
}

impl Cache {
    /// Returns a cached response, with its TTLs reduced by its age.
    pub fn get(&self, question: &CacheKey, now: Instant) -> Option<Message> {
        let mut entries = self.entries.lock();
        let cached = entries.get(question)?;
        if cached.until <= now {
            entries.remove(question);
            return None;
        }
        let age = u32::try_from(now.duration_since(cached.since).as_secs()).unwrap_or(u32::MAX);
        let mut message = cached.message.clone();
        for record in records_mut(&mut message) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        Some(message)
    }

    pub fn put(&self, question: CacheKey, message: &Message, now: Instant) {
        let Some(ttl) = time_to_live(message).filter(|ttl| *ttl > 0) else { return };
        if message.to_vec().map_or(usize::MAX, |bytes| bytes.len()) > MAX_ANSWER_BYTES {
            return;
        }
        let until = now + Duration::from_secs(u64::from(ttl));
        let mut entries = self.entries.lock();
        if entries.len() >= MAX_ENTRIES {
            entries.retain(|_, cached| cached.until > now);
        }
        if entries.len() >= MAX_ENTRIES {
            // The cache is full of valid entries, so evict an arbitrary one.
            let victim = entries.keys().next().cloned();
            victim.and_then(|victim| entries.remove(&victim));
        }
        entries.insert(question, CacheEntry { message: message.clone(), since: now, until });
    }

    pub fn clear(&self) {
        self.entries.lock().clear();
    }

    /// Returns the numbers of unexpired positive and negative responses.
    pub(crate) fn count_responses(&self, now: Instant) -> (i64, i64) {
        let (mut positive, mut negative) = (0, 0);
        for CacheEntry { message, .. } in self.entries.lock().values().filter(|entry| entry.until > now) {
            if message.answers.is_empty() || message.metadata.response_code == ResponseCode::NXDomain {
                negative += 1;
            } else {
                positive += 1;
            }
        }
        (positive, negative)
    }
}

/// Caps the TTLs, so that clients cache a response no longer than this server does.
pub fn limit_ttls(message: &mut Message) {
    records_mut(message).for_each(|record| record.ttl = record.ttl.min(MAX_TTL));
}

fn records_mut(message: &mut Message) -> impl Iterator<Item = &mut Record> {
    [&mut message.answers, &mut message.authorities, &mut message.additionals].into_iter().flatten()
}

/// Returns how long to cache a response: its shortest TTL, or the SOA's for a negative response. A negative response
/// without an SOA is not cached.
fn time_to_live(message: &Message) -> Option<u32> {
    let soa = message.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
        _ => None,
    });
    let shortest = message.answers.iter().map(|record| record.ttl).min();
    let ttl = match message.metadata.response_code {
        ResponseCode::NoError => shortest.or(soa),
        ResponseCode::NXDomain => soa,
        _ => None,
    };
    ttl.map(|ttl| ttl.min(MAX_TTL))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::OpCode;
    use hickory_proto::rr::rdata::{A, SOA};
    use hickory_proto::rr::{Name, Record};

    fn answer(ttl: u32) -> Message {
        let mut message = Message::response(1, OpCode::Query);
        message.add_answer(Record::from_rdata(Name::root(), ttl, RData::A(A::new(1, 2, 3, 4))));
        message
    }

    fn absence(minimum: u32) -> Message {
        let mut message = Message::response(1, OpCode::Query);
        message.metadata.response_code = ResponseCode::NXDomain;
        let soa = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, minimum);
        message.add_authority(Record::from_rdata(Name::root(), 900, RData::SOA(soa)));
        message
    }

    #[test]
    fn responses_are_cached_for_their_ttl_up_to_the_limit() {
        let check = |message: &Message, after: u64, left: Option<u32>| {
            let cache = Cache::default();
            let question = (LowerName::new(&Name::root()), RecordType::A, DnssecFlags::default());
            let now = Instant::now();
            cache.put(question.clone(), message, now);
            let found = cache.get(&question, now + Duration::from_secs(after));
            let ttl = found.map(|found| found.answers.first().or(found.authorities.first()).expect("a record").ttl);
            assert_eq!(ttl, left, "after {after}");
        };
        check(&answer(20), 0, Some(20));
        check(&answer(20), 19, Some(1));
        check(&answer(20), 20, None);
        check(&answer(600), 29, Some(571));
        check(&answer(600), 30, None);
        check(&answer(0), 0, None);
        check(&absence(10), 9, Some(891));
        check(&absence(10), 10, None);
        let mut failure = Message::response(1, OpCode::Query);
        failure.metadata.response_code = ResponseCode::ServFail;
        check(&failure, 0, None);
        let mut huge = answer(20);
        huge.answers = vec![huge.answers[0].clone(); 200];
        check(&huge, 0, None);
    }

    #[test]
    fn unexpired_answers_are_counted_by_type() {
        let (cache, now) = (Cache::default(), Instant::now());
        for (kind, message) in [(RecordType::A, answer(20)), (RecordType::MX, answer(5)), (RecordType::NS, absence(10))]
        {
            cache.put((LowerName::new(&Name::root()), kind, DnssecFlags::default()), &message, now);
        }
        assert_eq!(
            [0, 5, 10].map(|seconds| cache.count_responses(now + Duration::from_secs(seconds))),
            [(2, 1), (1, 1), (1, 0)]
        );
    }

    #[test]
    fn the_cache_size_is_limited() {
        let cache = Cache::default();
        let now = Instant::now();
        for i in 0..MAX_ENTRIES + 10 {
            let name = Name::from_ascii(format!("n{i}.example.")).expect("a name");
            cache.put((LowerName::new(&name), RecordType::A, DnssecFlags::default()), &answer(20), now);
        }
        assert_eq!(cache.entries.lock().len(), MAX_ENTRIES);
    }
}
