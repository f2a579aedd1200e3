//! Splits a list response into its items, because parsed JSON is many times larger than its text.

use serde_json::Value;
use skim::{Skim, Token};

/// Returns the text of each item, and the continue token, which is empty on the last page.
pub fn split_items(body: &[u8]) -> Result<(Vec<&[u8]>, String), String> {
    let (mut items, mut metadata) = (Vec::new(), &b"null"[..]);
    let result = Skim::<skim::Error>::new(body).members(|json, name| match name {
        b"items" if json.clone().token()? != Token::Null => json.items(|json| json.skip().map(|item| items.push(item))),
        b"metadata" => json.skip().map(|text| metadata = text),
        _ => json.skip().map(drop),
    });
    result.map_err(|_| "invalid list response".to_owned())?;
    Ok((items, parse(metadata)?["continue"].as_str().unwrap_or_default().to_owned()))
}

pub fn parse(item: &[u8]) -> Result<Value, String> {
    String::from_utf8_lossy(item).parse().map_err(|error| format!("invalid list response: {error}"))
}

pub fn parse_fields(item: &[u8], fields: skim::Fields) -> Result<Value, String> {
    let mut kept = Vec::new();
    skim::prune(&mut Skim::new(item), fields, &mut kept).map_err(|_| "invalid list response".to_owned())?;
    parse(&kept)
}

pub fn array_field(body: &[u8], name: &str) -> Result<Vec<Value>, String> {
    Ok(parse(body)?.get_mut(name).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default())
}
