//! One page of an S3 bucket listing. Pure.
//!
//! Elements are matched without their XML namespace: Google's differs from that of AWS, and some servers send none.

use anyhow::{Context as _, ensure};
use percent_encoding::percent_decode_str;
use roxmltree::{Document, Node};

pub struct Page {
    /// The decoded object keys, in the order of the response.
    pub keys: Vec<String>,
    /// The sizes of the same objects.
    pub sizes: Vec<u64>,
    /// The query parameter that selects the next page, if there is one.
    pub next: Option<(&'static str, String)>,
}

impl Page {
    /// Parses the response to a request for the keys that start with `prefix`.
    pub fn parse(xml: &str, prefix: &str) -> anyhow::Result<Self> {
        let document = Document::parse(xml)?;
        let root = document.root_element();
        ensure!(root.tag_name().name() == "ListBucketResult", "the response is not a ListBucketResult");
        let is_encoded = child_text(root, "EncodingType") == Some("url");
        let key = |object| {
            let key = child_text(object, "Key").context("an object has no key")?;
            // Fail instead of skipping the key, which would hide a backup.
            decode_key(key, prefix, is_encoded)
                .with_context(|| format!("the key {key:?} does not start with {prefix:?}"))
        };
        let keys = children(root, "Contents").map(key).collect::<anyhow::Result<Vec<_>>>()?;
        let next = match child_text(root, "NextContinuationToken") {
            Some(token) => Some(("continuation-token", token.to_owned())),
            // The server implements only version 1 of ListObjects.
            None if child_text(root, "IsTruncated") == Some("true") => {
                Some(("marker", keys.last().context("a truncated page is empty")?.clone()))
            }
            None => None,
        };
        let size = |object| child_text(object, "Size").and_then(|text| text.parse().ok()).unwrap_or(0);
        Ok(Self { keys, sizes: children(root, "Contents").map(size).collect(), next })
    }
}

/// AWS and MinIO encode a space as `+`. Others use `%20`, or do not encode keys, and `EncodingType` is not always
/// accurate. The right decoding is the one that starts with the requested prefix.
fn decode_key(key: &str, prefix: &str, is_encoded: bool) -> Option<String> {
    let unescape = |key: &str| percent_decode_str(key).decode_utf8_lossy().into_owned();
    let mut candidates = [unescape(&key.replace('+', " ")), unescape(key), key.to_owned()];
    if !is_encoded {
        candidates.reverse();
    }
    candidates.into_iter().find(|key| key.starts_with(prefix))
}

fn children<'a, 'xml>(parent: Node<'a, 'xml>, name: &'static str) -> impl Iterator<Item = Node<'a, 'xml>> {
    parent.children().filter(move |child| child.tag_name().name() == name)
}

fn child_text<'a>(parent: Node<'a, '_>, name: &'static str) -> Option<&'a str> {
    children(parent, name).next()?.text().filter(|text| !text.is_empty())
}
