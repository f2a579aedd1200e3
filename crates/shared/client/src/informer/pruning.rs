//! Extracts the objects of LIST responses and watch events as JSON, without the fields that a daemon never reads.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use skim::{Fields, Skim, Token, prune};

/// Returns the object of a watch event, or `None` if the line is malformed.
pub(super) fn prune_event(line: &str, fields: Fields) -> Option<Vec<u8>> {
    let mut object = Vec::with_capacity(line.len());
    let scanned = Skim::new(line.as_bytes()).members(|json, name| match name {
        b"object" => prune(json, fields, &mut object),
        _ => json.skip().map(drop),
    });
    (scanned.is_ok() && !object.is_empty()).then_some(object)
}

/// Returns the items and metadata of a list, or `None` if it is malformed.
pub(super) fn prune_list(body: &str, fields: Fields) -> Option<(Vec<Vec<u8>>, ListMeta)> {
    let (mut items, mut metadata, mut buffer) = (Vec::new(), None, Vec::new());
    let scanned = Skim::new(body.as_bytes()).members(|json: &mut Skim<'_>, name| match name {
        b"items" if json.clone().token()? != Token::Null => json.items(|json| {
            buffer.clear();
            prune(json, fields, &mut buffer).map(|()| items.push(buffer.clone()))
        }),
        b"metadata" => json.skip().map(|text| metadata = codec::from_slice(text).ok()),
        _ => json.skip().map(drop),
    });
    Some((items, scanned.ok().and(metadata)?))
}
