//! Parses CSRs strictly, so that the signed certificate contains exactly what the approver saw.
//!
//! x509-parser silently stops at a part of a name that it cannot parse, and identifies strings only by tag number. Go,
//! and so kubectl, skips values whose tag has another class or form. This module therefore rejects anything that does
//! not conform to RFC 5280.

use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, Tag, parse_der};

/// Object identifiers in DER. The OID of an X.520 attribute is this prefix plus one byte.
const X520_OID_PREFIX: &[u8] = b"\x06\x03\x55\x04";
const COMMON_NAME: u8 = 3;
const ORGANIZATION: u8 = 10;
/// The other attributes that kubectl shows: serial number, country, locality, province, street, unit and postal code.
const SHOWN_BY_KUBECTL: [u8; 7] = [5, 6, 7, 8, 9, 11, 17];
const ALTERNATIVE_NAMES: &[u8] = b"\x06\x03\x55\x1d\x11";
const EXTENSION_REQUEST: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x09\x0e";

/// The only valid tag for each of the nine kinds of GeneralName.
const GENERAL_NAME_TAGS: [u8; 9] = [0xa0, 0x81, 0x82, 0xa3, 0xa4, 0xa5, 0x86, 0x87, 0x88];

fn ensure(holds: bool) -> ASN1Result<()> {
    if holds { Ok(()) } else { Err(ASN1Error::new(ASN1ErrorKind::Invalid)) }
}

/// The part of a subject that is copied to the certificate.
#[derive(Debug, Default)]
pub struct Name {
    /// The last common name, which is the one that Go and our daemons use.
    pub common_name: String,
    pub organizations: Vec<String>,
    /// The subject in DER, with each attribute in its own set.
    pub der: Vec<u8>,
}

/// Parses a subject, which must consist of non-empty attribute sets. Attributes that an approver does not see are
/// dropped.
pub fn name(der: &[u8]) -> ASN1Result<Name> {
    let attribute = |reader: BERReader| reader.read_sequence(|pair| Ok((oid(pair.next())?, pair.next().read_der()?)));
    let sets = parse_der(der, |reader| reader.collect_sequence_of(|set| set.collect_set_of(attribute)))?;
    ensure(!sets.iter().any(Vec::is_empty))?;
    let (mut name, mut kept) = (Name::default(), Vec::<(Vec<u8>, Vec<u8>)>::new());
    for (kind, value) in sets.into_iter().flatten() {
        match (kind.strip_prefix(X520_OID_PREFIX), text(&value)?) {
            (Some([COMMON_NAME]), Some(text)) => {
                kept.retain(|(earlier, _)| *earlier != kind);
                name.common_name = text;
            }
            (Some([ORGANIZATION]), Some(text)) => name.organizations.push(text),
            (Some([COMMON_NAME | ORGANIZATION]), None) => return Err(ASN1Error::new(ASN1ErrorKind::Invalid)),
            (Some([other]), Some(_)) if SHOWN_BY_KUBECTL.contains(other) => {}
            _ => continue,
        }
        kept.push((kind, value));
    }
    let set = |(kind, value)| {
        yasna::construct_der(|writer| writer.write_set_of(|set| set.next().write_der(&super::sequence(&[kind, value]))))
    };
    name.der = super::sequence(&Vec::from_iter(kept.into_iter().map(set)));
    Ok(name)
}

/// Returns the text of a UTF8String, PrintableString or IA5String, or `None` for other types. Invalid characters are an
/// error.
fn text(der: &[u8]) -> ASN1Result<Option<String>> {
    let fits: fn(char) -> bool = match der[0] {
        0x0c => |_| true,
        // Go also accepts `*` and `&`.
        0x13 => |c| c.is_ascii_alphanumeric() || " '()+,-./:=?*&".contains(c),
        0x16 => |c| c.is_ascii(),
        _ => return Ok(None),
    };
    let text = String::from_utf8(contents(der)?).ok().filter(|text| text.chars().all(fits));
    ensure(text.is_some()).map(|()| text)
}

fn contents(der: &[u8]) -> ASN1Result<Vec<u8>> {
    parse_der(der, |reader| reader.read_tagged_der()).map(|tagged| tagged.value().to_vec())
}

/// Reads an OID, and requires its minimal encoding, so that each OID has only one spelling.
fn oid(reader: BERReader) -> ASN1Result<Vec<u8>> {
    let der = reader.read_der()?;
    let numbers = contents(&der)?;
    let is_padded = numbers.split_inclusive(|byte| *byte < 0x80).any(|number| number[0] == 0x80);
    ensure(der[0] == 0x06 && !is_padded && numbers.last().is_some_and(|byte| *byte < 0x80)).map(|()| der)
}

/// Returns each alternative name in DER, from the `attributes` of a CertificationRequestInfo (RFC 2986).
pub fn alternative_names(attributes: &[u8]) -> ASN1Result<Vec<Vec<u8>>> {
    let attribute = |reader: BERReader| {
        reader.read_sequence(|pair| Ok((oid(pair.next())?, pair.next().collect_set_of(|value| value.read_der())?)))
    };
    let all = parse_der(attributes, |reader| {
        reader.read_tagged_implicit(Tag::context(0), |set| set.collect_set_of(attribute))
    })?;
    let Some(values) = find_unique(all, EXTENSION_REQUEST)? else { return Ok(Vec::new()) };
    ensure(values.len() == 1)?;
    let extension = |reader: BERReader| {
        reader.read_sequence(|fields| {
            let kind = oid(fields.next())?;
            fields.read_optional(|critical| critical.read_bool())?;
            Ok((kind, fields.next().read_bytes()?))
        })
    };
    let extensions = parse_der(&values[0], |reader| reader.collect_sequence_of(extension))?;
    let Some(names) = find_unique(extensions, ALTERNATIVE_NAMES)? else { return Ok(Vec::new()) };
    let names = parse_der(&names, |reader| reader.collect_sequence_of(|name| name.read_der()))?;
    ensure(names.iter().all(|name| GENERAL_NAME_TAGS.contains(&name[0])))?;
    Ok(names)
}

/// Returns the value with this OID, if there is one. A repeated OID is an error.
fn find_unique<T>(mut all: Vec<(Vec<u8>, T)>, kind: &[u8]) -> ASN1Result<Option<T>> {
    all.retain(|(known, _)| known == kind);
    ensure(all.len() < 2)?;
    Ok(all.pop().map(|(_, value)| value))
}
