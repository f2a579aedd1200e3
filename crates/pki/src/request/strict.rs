//! What a request asks for, read so that whoever approves it cannot have seen anything else.
//!
//! x509-parser stops without a word at a part of a name that it cannot read, and knows a string by the number of its tag alone. Go, and
//! with it kubectl, passes over what has a tag of another class or form. So nothing is taken here that is not as RFC 5280 has it.

use yasna::models::ObjectIdentifier;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, Tag, parse_der};

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
const ORGANIZATION: [u64; 4] = [2, 5, 4, 10];
const ALTERNATIVE_NAMES: [u64; 4] = [2, 5, 29, 17];
const EXTENSION_REQUEST: [u64; 7] = [1, 2, 840, 113_549, 1, 9, 14];

/// First bytes: of UTF8String, PrintableString and IA5String.
const TEXTS: [u8; 3] = [0x0c, 0x13, 0x16];
/// Of the nine kinds of GeneralName, each in its one form.
const NAMES: [u8; 9] = [0xa0, 0x81, 0x82, 0xa3, 0xa4, 0xa5, 0x86, 0x87, 0x88];

fn ensure(holds: bool) -> ASN1Result<()> {
    if holds { Ok(()) } else { Err(ASN1Error::new(ASN1ErrorKind::Invalid)) }
}

/// How many a name has, if it is nothing but sets of them, none empty.
pub fn attributes(name: &[u8]) -> ASN1Result<usize> {
    let attribute = |reader: BERReader| {
        let (kind, value) = reader.read_sequence(|pair| Ok((pair.next().read_oid()?, pair.next().read_der()?)))?;
        let is_identity = [COMMON_NAME, ORGANIZATION].iter().any(|known| kind.components() == known);
        ensure(!is_identity || TEXTS.contains(&value[0]))
    };
    let sets = parse_der(name, |reader| reader.collect_sequence_of(|set| set.collect_set_of(attribute)))?;
    ensure(!sets.iter().any(Vec::is_empty))?;
    Ok(sets.iter().map(Vec::len).sum())
}

/// Each in DER, from the `attributes` of a CertificationRequestInfo (RFC 2986).
pub fn alternative_names(attributes: &[u8]) -> ASN1Result<Vec<Vec<u8>>> {
    let attribute = |reader: BERReader| {
        reader
            .read_sequence(|pair| Ok((pair.next().read_oid()?, pair.next().collect_set_of(|value| value.read_der())?)))
    };
    let all = parse_der(attributes, |reader| {
        reader.read_tagged_implicit(Tag::context(0), |set| set.collect_set_of(attribute))
    })?;
    let Some(values) = sole(all, &EXTENSION_REQUEST)? else { return Ok(Vec::new()) };
    ensure(values.len() == 1)?;
    let extension = |reader: BERReader| {
        reader.read_sequence(|fields| {
            let kind = fields.next().read_oid()?;
            fields.read_optional(|critical| critical.read_bool())?;
            Ok((kind, fields.next().read_bytes()?))
        })
    };
    let extensions = parse_der(&values[0], |reader| reader.collect_sequence_of(extension))?;
    let Some(names) = sole(extensions, &ALTERNATIVE_NAMES)? else { return Ok(Vec::new()) };
    let names = parse_der(&names, |reader| reader.collect_sequence_of(|name| name.read_der()))?;
    ensure(names.iter().all(|name| NAMES.contains(&name[0])))?;
    Ok(names)
}

/// The one of that kind, if there is one; two are an error.
fn sole<T>(mut all: Vec<(ObjectIdentifier, T)>, kind: &[u64]) -> ASN1Result<Option<T>> {
    all.retain(|(known, _)| known.components() == kind);
    ensure(all.len() < 2)?;
    Ok(all.pop().map(|(_, value)| value))
}
