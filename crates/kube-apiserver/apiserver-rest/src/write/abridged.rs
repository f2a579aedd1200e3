//! Lets a status write copy the spec and its `managedFields` entries as bytes instead of decoding them.
//!
//! The write path runs as usual on the abridged object, which omits them. They are put back after encoding.

use std::ops::Range;
use std::sync::Arc;

use api::ApiError;
use apiserver_model::catalog::Kind;
use apiserver_request::request::Writer;
use apiserver_storage::cache::Entry;
use apiserver_storage::objects::Current;
use serde_json::Value;
use skim::{Fields, Skim};

use super::crd;
use super::deps::WriteDeps;

/// Omits the large fields of a pod spec, which neither validation nor built-in admission of a status may read.
const POD_SPEC: Fields = Fields::Except(&[
    ("affinity", Fields::None),
    ("containers", CONTAINER),
    ("initContainers", CONTAINER),
    ("securityContext", Fields::None),
    ("tolerations", Fields::None),
    ("topologySpreadConstraints", Fields::None),
    ("volumes", Fields::None),
]);
const CONTAINER: Fields = Fields::Only(&[
    ("name", Fields::All),
    ("resources", Fields::All),
    ("restartPolicy", Fields::All),
    ("restartPolicyRules", Fields::All),
]);
/// Omits the schemas of a CRD.
const CRD_SPEC: Fields = Fields::Except(&[("versions", Fields::Except(&[("schema", Fields::None)]))]);
/// A request of this size cannot reach the limit of [`registry::strategy::check_size`], with or without its spec.
const MAX_BODY_BYTES: usize = 200_000;

/// A cached object, and where its omitted parts are.
pub(crate) struct AbridgedObject {
    entry: Arc<Entry>,
    parts: OmittedRanges,
    value: Value,
}

impl AbridgedObject {
    /// Abridges the object of a status request. Returns `None` if the write needs the whole object.
    pub async fn of(deps: &WriteDeps<'_>, kind: &Kind, writer: &Writer<'_>) -> Result<Option<Self>, ApiError> {
        let request = writer.request.filter(|request| request.info.subresource == "status" && !writer.dry_run);
        let Some(request) = request.filter(|_| spec_fields_for_status(kind).is_some()) else { return Ok(None) };
        if deps.admission.has_status_rules(kind, writer).await? {
            return Ok(None);
        }
        Ok(Self::cached(deps, kind, &request.info.namespace, &request.info.name))
    }

    /// Abridges a cached object for a status write that no webhook or policy sees.
    pub fn cached(deps: &WriteDeps<'_>, kind: &Kind, namespace: &str, name: &str) -> Option<Self> {
        let needed = spec_fields_for_status(kind)?;
        // If reading added defaults or pruned fields, the whole object must be written again.
        Self::new(deps.objects.cached(namespace, name).filter(|entry| !entry.is_outdated)?, needed)
    }

    fn new(entry: Arc<Entry>, needed: Fields) -> Option<Self> {
        let (parts, mut spec) = (OmittedRanges::of(&entry.body)?, Vec::new());
        skim::prune(&mut Skim::new(&entry.body[parts.spec.clone()]), needed, &mut spec).ok()?;
        // A status write never changes the `f:spec` field sets, so each is replaced by a small numbered placeholder.
        let sets: Vec<String> = (0..parts.owned.len()).map(|number| format!(r#"{{"f:{number}":{{}}}}"#)).collect();
        let json = parts.replace(&entry.body, sets.iter().map(String::as_bytes), &spec)?;
        let value = serde_json::from_str(std::str::from_utf8(&json).ok()?).ok()?;
        Some(Self { entry, parts, value })
    }

    /// Returns the spec of the abridged object.
    pub fn decoded_spec(&self) -> &Value {
        &self.value["spec"]
    }

    /// Takes the abridged object, for one attempt to write.
    pub fn take_current(&mut self) -> Current {
        let value = self.value.take();
        self.current(value)
    }

    /// Decodes the whole object.
    pub fn whole(&self) -> Current {
        self.current(self.entry.value())
    }

    fn current(&self, value: Value) -> Current {
        Current { value, revision: self.entry.revision, live: false, is_outdated: self.entry.is_outdated }
    }

    fn spec(&self) -> &[u8] {
        &self.entry.body[self.parts.spec.clone()]
    }

    /// Returns a JSON request with a null spec, if its spec has exactly the stored bytes.
    pub fn without_spec(&self, body: &[u8]) -> Option<Vec<u8>> {
        let spec = OmittedRanges::of(body)?.spec;
        (body.len() <= MAX_BODY_BYTES && body[spec.clone()] == *self.spec())
            .then(|| [&body[..spec.start], b"null".as_slice(), &body[spec.end..]].concat())
    }

    /// Puts the omitted parts into the updated object. Returns `None` if the update merged their field managers, or if
    /// the whole object may be too large.
    pub fn restore(&self, json: &[u8]) -> Option<Vec<u8>> {
        let parts = OmittedRanges::of(json)?;
        let original = |set: &Range<usize>| {
            let number = std::str::from_utf8(&json[set.clone()]).ok()?.strip_prefix("{\"f:")?.strip_suffix("\":{}}")?;
            Some(&self.entry.body[self.parts.owned.get(number.parse::<usize>().ok()?)?.clone()])
        };
        let sets: Vec<&[u8]> = parts.owned.iter().map(original).collect::<Option<_>>()?;
        parts.replace(json, sets.into_iter(), self.spec()).filter(|whole| !registry::strategy::may_exceed_size(whole))
    }
}

/// Returns the fields of the spec that a status write reads, for the kinds that can be abridged.
fn spec_fields_for_status(kind: &Kind) -> Option<Fields> {
    if let Some(custom) = &kind.custom {
        let is_unconverted = kind.stored_as.is_none() && kind.converter.is_none();
        return (is_unconverted && !custom.status_reads_spec()).then_some(Fields::Only(&[]));
    }
    match (&*kind.row.group, &*kind.row.plural) {
        (crd::GROUP, crd::PLURAL) => Some(CRD_SPEC),
        _ if !kind.strategy.flags().independent_status => None,
        ("", "pods") => Some(POD_SPEC),
        ("apps", "deployments" | "replicasets") => Some(Fields::Only(&[])),
        _ => None,
    }
}

/// The byte ranges of the spec and of its `managedFields` entries in an encoded object.
struct OmittedRanges {
    /// Each `f:spec` in `managedFields`.
    owned: Vec<Range<usize>>,
    spec: Range<usize>,
}

impl OmittedRanges {
    /// Returns `None` unless the object has exactly one spec.
    fn of(json: &[u8]) -> Option<Self> {
        let (mut owned, mut specs) = (Vec::new(), Vec::new());
        let position = |part: &[u8]| {
            let start = part.as_ptr().addr() - json.as_ptr().addr();
            start..start + part.len()
        };
        let mut manager = |entry: &mut Skim<'_>| {
            read_one_field(entry, b"fieldsV1", |set| {
                read_one_field(set, b"f:spec", |set| set.skip().map(|set| owned.push(position(set))))
            })
        };
        let scanned = <Skim>::new(json).members(|value, name| match name {
            b"metadata" => read_one_field(value, b"managedFields", |list| list.items(&mut manager)),
            b"spec" => value.skip().map(|spec| specs.push(position(spec))),
            _ => value.skip().map(drop),
        });
        let spec = specs.pop().filter(|_| scanned.is_ok() && specs.is_empty())?;
        Some(Self { owned, spec })
    }

    /// Copies the object with other parts. Returns `None` if its spec comes before its field sets.
    fn replace<'a>(&self, json: &'a [u8], sets: impl Iterator<Item = &'a [u8]>, spec: &'a [u8]) -> Option<Vec<u8>> {
        let (mut pieces, mut copied) = (Vec::new(), 0);
        for (range, part) in self.owned.iter().zip(sets).chain([(&self.spec, spec)]) {
            pieces.push(json.get(copied..range.start)?);
            pieces.push(part);
            copied = range.end;
        }
        pieces.push(&json[copied..]);
        Some(pieces.concat())
    }
}

/// Reads one field of the next object, and skips the others.
fn read_one_field<'a>(
    json: &mut Skim<'a>,
    wanted: &[u8],
    mut read: impl FnMut(&mut Skim<'a>) -> Result<(), skim::Error>,
) -> Result<(), skim::Error> {
    json.members(|value, name| if name == wanted { read(value) } else { value.skip().map(drop) })
}
