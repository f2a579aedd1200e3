//! Applies JSON patches within limits. Each operation can copy the whole object, so forty of them could exhaust memory.
//! Each can also nest it deeper, which could overflow the stack.
//!
//! Kubernetes is more lenient than RFC 6902, and clients and webhooks rely on that: a missing member can be replaced
//! and equals null, an index may count from the end, an omitted value is null, and a path begins at its first slash.

use json_patch::jsonptr::{Pointer, PointerBuf};
use json_patch::{AddOperation, Patch, PatchErrorKind, PatchOperation, ReplaceOperation, patch};
use serde_json::Value;

use crate::object::{MAX_DEPTH, is_within_depth};

/// Upstream's limit on the bytes that one patch copies.
const MAX_COPIED_BYTES: usize = 3 << 20;
/// How many list items one patch may shift by inserting or removing items before them.
const MAX_SHIFTED_ITEMS: usize = 200_000_000;

#[derive(Debug, thiserror::Error)]
pub enum PatchError {
    #[error("testing value {0} failed: test failed")]
    Test(PointerBuf),
    #[error("{0}")]
    Path(String),
    #[error(
        "Unable to complete json patch copy operation, the accumulated size increase of copy operations exceeds the limit {MAX_COPIED_BYTES}"
    )]
    Copies,
    #[error("the json patch nests the object more than {MAX_DEPTH} levels deep")]
    Depth,
    #[error("the json patch shifts more than {MAX_SHIFTED_ITEMS} list items")]
    Shifts,
}

/// Decodes a list of operations. Go encodes an empty list as null.
pub fn decode_patch(mut list: Value) -> Result<Patch, serde_json::Error> {
    for operation in list.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        operation.entry("value").or_insert(Value::Null);
        for field in ["path", "from"] {
            if let Some(Value::String(path)) = operation.get_mut(field) {
                path.drain(..path.find('/').unwrap_or(0));
            }
        }
    }
    serde_json::from_value(list).map(Option::unwrap_or_default)
}

pub fn apply_patch(object: &mut Value, operations: &[PatchOperation]) -> Result<(), PatchError> {
    let (mut copied, mut shifted) = (0, 0);
    for operation in operations {
        let Some(operation) = to_rfc6902(object, operation.clone()) else { continue };
        let steps = operation.path().count();
        let (taken, given) = match &operation {
            PatchOperation::Copy(copy) => (object.pointer(copy.from.as_str()), None),
            // A value that moves deeper must be traversed to check its depth, so it counts against the copy limit.
            PatchOperation::Move(moved) if steps > moved.from.count() => (object.pointer(moved.from.as_str()), None),
            PatchOperation::Add(AddOperation { value, .. })
            | PatchOperation::Replace(ReplaceOperation { value, .. }) => (None, Some(value)),
            _ => (None, None),
        };
        copied += taken.map_or(0, |value| value.to_string().len());
        if copied > MAX_COPIED_BYTES {
            return Err(PatchError::Copies);
        }
        if taken.or(given).is_some_and(|value| !is_within_depth(value, MAX_DEPTH.saturating_sub(steps))) {
            return Err(PatchError::Depth);
        }
        shifted += shifted_items(object, &operation);
        if shifted > MAX_SHIFTED_ITEMS {
            return Err(PatchError::Shifts);
        }
        patch(object, std::slice::from_ref(&operation))
            .map_err(|error| patch_error(object, &operation, &error.kind))?;
    }
    Ok(())
}

/// Returns whether the path names a missing member of an existing object.
fn is_absent(object: &Value, path: &Pointer) -> bool {
    let parent = path.parent().and_then(|parent| object.pointer(parent.as_str()));
    parent.is_some_and(Value::is_object) && object.pointer(path.as_str()).is_none()
}

/// Returns upstream's error message, which is what a webhook's author will search for.
fn patch_error(object: &Value, operation: &PatchOperation, kind: &PatchErrorKind) -> PatchError {
    let (path, absent) = (operation.path(), is_absent(object, operation.path()));
    let either = |from: &PointerBuf| match kind {
        PatchErrorKind::InvalidFromPointer => format!("from path: {from}"),
        _ => format!("destination path: {path}"),
    };
    let (verb, missing) = match operation {
        PatchOperation::Test(test) if absent || matches!(kind, PatchErrorKind::TestFailed) => {
            return PatchError::Test(test.path.clone());
        }
        PatchOperation::Remove(_) if absent => {
            let key = path.back().map(|key| key.decoded().into_owned()).unwrap_or_default();
            let why = format!("Unable to remove nonexistent key: {key}: missing value");
            return PatchError::Path(format!("error in remove for path: '{path}': {why}"));
        }
        PatchOperation::Add(_) => ("add", format!("path: \"{path}\"")),
        PatchOperation::Remove(_) => ("remove", format!("path: \"{path}\"")),
        PatchOperation::Replace(_) => ("replace", format!("path: {path}")),
        PatchOperation::Test(_) => ("test", format!("path: {path}")),
        PatchOperation::Copy(copy) => ("copy", either(&copy.from)),
        PatchOperation::Move(moved) => ("move", either(&moved.from)),
    };
    PatchError::Path(format!("{verb} operation does not apply: doc is missing {missing}: missing value"))
}

fn shifted_items(object: &Value, operation: &PatchOperation) -> usize {
    let behind = |path: &str| {
        let (list, at) = path.rsplit_once('/')?;
        let at: usize = at.parse().ok()?;
        object.pointer(list)?.as_array()?.len().checked_sub(at)
    };
    let from = match operation {
        PatchOperation::Test(_) | PatchOperation::Replace(_) => return 0,
        PatchOperation::Move(moved) => behind(moved.from.as_str()),
        _ => None,
    };
    from.into_iter().chain(behind(operation.path().as_str())).sum()
}

/// Returns the equivalent RFC 6902 operation, or `None` if the operation has no effect.
fn to_rfc6902(object: &Value, mut operation: PatchOperation) -> Option<PatchOperation> {
    let (path, inserts) = match &mut operation {
        PatchOperation::Add(add) => (&mut add.path, true),
        PatchOperation::Move(moved) => {
            resolve_negative_indexes(object, &mut moved.from, false);
            let grows = moved.from.parent() != moved.path.parent();
            (&mut moved.path, grows)
        }
        PatchOperation::Copy(copy) => {
            resolve_negative_indexes(object, &mut copy.from, false);
            (&mut copy.path, true)
        }
        PatchOperation::Remove(remove) => (&mut remove.path, false),
        PatchOperation::Replace(replace) => (&mut replace.path, false),
        PatchOperation::Test(test) => (&mut test.path, false),
    };
    resolve_negative_indexes(object, path, inserts);
    let absent = is_absent(object, path);
    match operation {
        PatchOperation::Test(test) if absent && test.value.is_null() => None,
        PatchOperation::Copy(copy) if is_absent(object, &copy.from) => {
            Some(PatchOperation::Add(AddOperation { path: copy.path, value: Value::Null }))
        }
        PatchOperation::Replace(ReplaceOperation { path, value }) if absent => {
            Some(PatchOperation::Add(AddOperation { path, value }))
        }
        other => Some(other),
    }
}

/// Resolves negative indexes. `-1` is the last item of a list, or the position after it at the end of a path that
/// `inserts`.
fn resolve_negative_indexes(object: &Value, path: &mut PointerBuf, inserts: bool) {
    let (mut counted, mut at, steps) = (PointerBuf::new(), Some(object), path.count());
    for (step, token) in (1..).zip(path.tokens()) {
        let places = at.and_then(Value::as_array).map(|items| items.len() + usize::from(inserts && step == steps));
        let back = token.encoded().strip_prefix('-').and_then(|back| back.parse().ok()).filter(|back| *back > 0);
        let token = back.and_then(|back| places?.checked_sub(back)).map_or(token.into_owned(), Into::into);
        at = at.and_then(|value| value.pointer(&["/", token.encoded()].concat()));
        counted.push_back(token);
    }
    *path = counted;
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn patched(operations: impl IntoIterator<Item = Value>) -> Result<Value, PatchError> {
        let mut object = json!({"data": {"a": "b"}, "list": [1, 2]});
        apply_patch(&mut object, &decode_patch(operations.into_iter().collect()).expect("a patch")).map(|()| object)
    }

    #[test]
    fn a_long_list_is_not_shifted_without_end() {
        let long = json!({"op": "add", "path": "/list", "value": vec![0; 30_000]});
        let removed = |path: &str| {
            let removals = std::iter::repeat_n(json!({"op": "remove", "path": path}), 9_000);
            patched(std::iter::once(long.clone()).chain(removals))
        };
        removed("/list/-1").expect("nothing is behind them");
        assert!(matches!(removed("/list/0"), Err(PatchError::Shifts)));
    }

    #[test]
    fn copies_of_copies_are_bounded() {
        let copy = |n: usize| json!({"op": "copy", "from": "/data", "path": format!("/data/k{n}")});
        patched((0..3).map(copy)).expect("small");
        assert!(matches!(patched((0..40).map(copy)), Err(PatchError::Copies)));
    }

    #[test]
    fn short_paths_build_nothing_deep() {
        let wrap = [
            json!({"op": "add", "path": "/y", "value": {}}),
            json!({"op": "move", "from": "/data", "path": "/y/a"}),
            json!({"op": "move", "from": "/y", "path": "/data"}),
        ];
        let wrapped = |times: usize| patched(wrap.iter().cycle().take(3 * times).cloned());
        wrapped(100).expect("shallow");
        assert!(matches!(wrapped(MAX_DEPTH), Err(PatchError::Depth)));
    }

    #[test]
    fn upstreams_lenient_operations_are_accepted() {
        let check = |op: &str, path: &str, value: Value, at: &str, expected: Option<Value>| {
            let got = patched([json!({"op": op, "path": path, "value": value})]);
            assert_eq!(got.ok().map(|object| object[at].clone()), expected, "{op} {path}");
        };
        check("replace", "/new", json!(1), "new", Some(json!(1)));
        check("add", "data/new", json!(1), "new", Some(json!(1)));
        check("replace", "/new/below", json!(1), "new", None);
        check("replace", "/list/2", json!(3), "list", None);
        check("test", "/new", Value::Null, "new", Some(Value::Null));
        check("test", "/new", json!(1), "new", None);
        check("test", "/data", Value::Null, "data", None);
        check("add", "/list/-1", json!(3), "list", Some(json!([1, 2, 3])));
        check("replace", "/list/-2", json!(3), "list", Some(json!([3, 2])));
        check("remove", "/list/-1", Value::Null, "list", Some(json!([1])));
        check("remove", "/list/-3", Value::Null, "list", None);
        let moves = [
            json!({"op": "copy", "from": "/data", "path": "/list/0"}),
            json!({"op": "move", "from": "/list/-3", "path": "/list/-1"}),
            json!({"op": "remove", "path": "/list/-1/a"}),
        ];
        assert_eq!(patched(moves).expect("taken")["list"], json!([1, 2, {}]));
        assert_eq!(patched([json!({"op": "add", "path": "/data"})]).expect("taken")["data"], Value::Null);
    }

    #[test]
    fn an_absent_member_is_copied_as_null() {
        let copied = patched([json!({"op": "copy", "from": "/data/x", "path": "/data/a"})]).expect("taken");
        assert_eq!(copied["data"], json!({"a": null}));
    }

    #[test]
    fn a_failure_names_operation_and_path() {
        let error_of = |op: &str, path: &str| {
            patched([json!({"op": op, "from": "/data", "path": path, "value": 1})]).expect_err("refused").to_string()
        };
        assert_eq!(
            error_of("add", "/x/y"),
            r#"add operation does not apply: doc is missing path: "/x/y": missing value"#
        );
        assert_eq!(
            error_of("copy", "/x/y"),
            "copy operation does not apply: doc is missing destination path: /x/y: missing value"
        );
        assert_eq!(
            error_of("remove", "/x"),
            "error in remove for path: '/x': Unable to remove nonexistent key: x: missing value"
        );
        assert_eq!(error_of("test", "/x"), "testing value /x failed: test failed");
    }
}
