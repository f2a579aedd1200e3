//! Content negotiation: the encoding and the shape of the response that a client wants.

use std::cmp::Ordering;

use api::ApiError;
use http::{HeaderMap, header};

use super::query::Query;

pub const META_V1: &str = "meta.k8s.io/v1";
pub const META_V1_BETA1: &str = "meta.k8s.io/v1beta1";

/// The media types that this server accepts and produces.
pub(super) const MEDIA_TYPES: &[&str] = &["application/json", "application/yaml", protobuf::MEDIA_TYPE];
const STREAM_TYPES: &[&str] = &["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    #[default]
    Json,
    Yaml,
    Protobuf,
}

/// The type of the response. Every variant except `Object` holds its `apiVersion`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    #[default]
    Object,
    Table(&'static str),
    /// `PartialObjectMetadata`
    Metadata(&'static str),
    MetadataList(&'static str),
}

/// The properties of a request that limit which responses are possible.
#[derive(Clone, Copy, Debug, Default)]
pub struct SupportedFormats {
    pub is_custom: bool,
    pub is_list: bool,
    pub is_watch: bool,
}

impl SupportedFormats {
    fn supports(self, shape: Shape, encoding: Encoding) -> bool {
        match (shape, encoding) {
            // Table cells can have any type, which protobuf cannot express.
            (Shape::Table(_), Encoding::Protobuf) => false,
            (Shape::Object, Encoding::Protobuf) => !self.is_custom,
            _ => true,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Accept {
    pub shape: Shape,
    pub encoding: Encoding,
    pub pretty: bool,
    pub gzip: bool,
}

impl Accept {
    pub fn parse(headers: &HeaderMap, query: &Query, offer: SupportedFormats) -> Result<Self, ApiError> {
        let accept = headers.get(header::ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or_default();
        let (shape, encoding) = best_accept_clause(accept, offer).ok_or_else(|| not_acceptable(accept, offer))?;
        if offer.is_watch && encoding == Encoding::Yaml {
            return Err(ApiError::unsupported_representation(STREAM_TYPES));
        }
        let agent = headers.get(header::USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default();
        let is_interactive_client = ["curl", "Wget", "Mozilla/5.0"].iter().any(|a| agent.starts_with(a));
        // Unlike upstream, `?pretty` indents with any value except `false` and `0`.
        let pretty = if query.get("pretty").is_some() { query.boolean("pretty") } else { is_interactive_client };
        Ok(Self { shape, encoding, pretty, gzip: accepts_gzip(headers) })
    }
}

pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    let encodings = headers.get(header::ACCEPT_ENCODING).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let is_refused = |weight: &str| weight.trim().strip_prefix("q=").and_then(|q| q.parse().ok()) == Some(0.0);
    let mut encodings = encodings.split(',').map(|one| one.split_once(';').unwrap_or((one, "")));
    encodings.any(|(name, weight)| name.trim() == "gzip" && !is_refused(weight))
}

fn not_acceptable(accept: &str, offer: SupportedFormats) -> ApiError {
    let media = |clause: &str| clause.split(';').next().unwrap_or_default().trim().to_owned();
    let known = accept.split(',').any(|clause| MEDIA_TYPES.contains(&media(clause).as_str()));
    if known || offer.is_custom {
        return ApiError::unsupported_representation(MEDIA_TYPES);
    }
    let streams = if offer.is_list || offer.is_watch { STREAM_TYPES } else { &[] };
    ApiError::not_acceptable(&[MEDIA_TYPES, streams].concat())
}

/// The first acceptable clause wins among those of the highest quality; a type that is named comes before a wildcard.
fn best_accept_clause(accept: &str, offer: SupportedFormats) -> Option<(Shape, Encoding)> {
    if accept.trim().is_empty() {
        return Some((Shape::Object, Encoding::Json));
    }
    let acceptable =
        accept.split(',').filter_map(parse_clause).filter(|(_, shape, encoding)| offer.supports(*shape, *encoding));
    acceptable
        .min_by(|one, other| other.0.partial_cmp(&one.0).unwrap_or(Ordering::Equal))
        .map(|(_, shape, encoding)| (shape, encoding))
}

/// Parses one clause of an Accept header. The first value is its quality, and whether its type is not a wildcard.
fn parse_clause(text: &str) -> Option<((f32, bool), Shape, Encoding)> {
    let mut parts = text.split(';').map(str::trim);
    let media = parts.next()?;
    let encoding = match media {
        "application/json" | "application/*" | "*/*" => Encoding::Json,
        "application/yaml" => Encoding::Yaml,
        protobuf::MEDIA_TYPE => Encoding::Protobuf,
        _ => return None,
    };
    let pairs = parts.filter_map(|part| part.split_once('='));
    let parameter = |name| pairs.clone().find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim());
    let version = match (parameter("g"), parameter("v")) {
        (Some("meta.k8s.io"), Some("v1")) => Some(META_V1),
        (Some("meta.k8s.io"), Some("v1beta1")) => Some(META_V1_BETA1),
        _ => None,
    };
    let shape = match parameter("as") {
        Some("Table") => Shape::Table(version?),
        Some("PartialObjectMetadata") => Shape::Metadata(version?),
        Some("PartialObjectMetadataList") => Shape::MetadataList(version?),
        None if parameter("g").or(parameter("v")).is_some() => return None,
        // The discovery handler parses the Accept header itself, so its type is treated as a plain object here.
        Some("APIGroupDiscoveryList") | None => Shape::Object,
        Some(_) => return None,
    };
    let quality = parameter("q").map_or(1.0, |quality| quality.parse().unwrap_or(0.0));
    Some(((quality, !media.ends_with('*')), shape, encoding))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(accept: &str, expected: Option<(Shape, Encoding)>) {
        assert_eq!(best_accept_clause(accept, SupportedFormats::default()), expected, "{accept}");
    }

    #[test]
    fn not_acceptable_lists_the_offered_types() {
        let words = |is_list, is_custom| {
            not_acceptable("text/html", SupportedFormats { is_custom, is_list, is_watch: false }).to_string()
        };
        assert!(words(true, false).contains("protobuf, application/json;stream=watch"));
        assert!(!words(false, false).contains("stream=watch"));
        assert!(words(true, true).contains("only the following media types"));
    }

    #[test]
    fn clauses() {
        check("", Some((Shape::Object, Encoding::Json)));
        check("application/vnd.kubernetes.protobuf,application/json", Some((Shape::Object, Encoding::Protobuf)));
        check(
            "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
            Some((Shape::Table(META_V1), Encoding::Json)),
        );
        check(
            "application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json",
            Some((Shape::Table(META_V1_BETA1), Encoding::Json)),
        );
        let table = "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io,application/json";
        check(table, Some((Shape::Object, Encoding::Json)));
        let metadata = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        check(metadata, Some((Shape::MetadataList(META_V1), Encoding::Protobuf)));
        check("text/html, application/yaml;q=0.9, */*;q=0.8", Some((Shape::Object, Encoding::Yaml)));
        check("*/*, application/yaml", Some((Shape::Object, Encoding::Yaml)));
        check("text/html", None);
        check("application/json;as=Table;v=v1", None);
        let custom = SupportedFormats { is_custom: true, ..SupportedFormats::default() };
        assert!(
            best_accept_clause(protobuf::MEDIA_TYPE, custom).is_none()
                && best_accept_clause(metadata, custom).is_some()
        );
    }
}
