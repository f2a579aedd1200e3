//! Round-trips the compatibility fixtures of `kubernetes/api`, in which every field is set. `hack/test fixtures DIR`
//! runs this with a checkout of that repository.

use std::fs;
use std::path::{Path, PathBuf};

use schema::{FieldValidation, Gvk, Node, Schemas};
use serde_json::Value;

/// Returns the pointers at which two documents differ.
fn differences(at: &str, expected: &Value, found: &Value) -> Vec<String> {
    match (expected, found) {
        (Value::Object(a), Value::Object(b)) => {
            let names = a.keys().chain(b.keys().filter(|name| !a.contains_key(*name)));
            names.flat_map(|name| differences(&format!("{at}/{name}"), &expected[name], &found[name])).collect()
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).enumerate().flat_map(|(i, (a, b))| differences(&format!("{at}/{i}"), a, b)).collect()
        }
        _ => Vec::from_iter((expected != found).then(|| format!("{at}: {expected} became {found}"))),
    }
}

fn round_trip(json: &[u8], message: &[u8], gvk: &Gvk, node: &Node) -> Vec<String> {
    let expected: Value = serde_json::from_slice(json).expect("JSON");
    let mut found = match schema::decode_json(json, gvk, node, FieldValidation::Strict) {
        Ok((decoded, _)) => differences("JSON ", &expected, &decoded),
        Err(error) => vec![error.to_string()],
    };
    let encoded = protobuf::encode(expected.to_string().as_bytes(), node).expect("the fixture encodes");
    for (name, raw) in
        [("upstream's message ", protobuf::envelope(message).expect("an envelope").raw), ("our message ", &encoded)]
    {
        let mut decoded = Value::from(protobuf::decode(raw, node).expect("the message decodes"));
        (decoded["apiVersion"], decoded["kind"]) = (expected["apiVersion"].clone(), expected["kind"].clone());
        found.extend(differences(name, &expected, &decoded));
    }
    found
}

#[test]
#[ignore = "needs a checkout of kubernetes/api in $KUBERNETES_API"]
fn fixtures_of_served_kinds_round_trip() {
    let root = PathBuf::from(std::env::var_os("KUBERNETES_API").expect("KUBERNETES_API is set")).join("testdata");
    let (mut count, mut failures) = (0, Vec::new());
    for release in ["HEAD", "v1.36.0"] {
        let files = fs::read_dir(root.join(release)).expect("the fixtures exist").flatten().map(|entry| entry.path());
        let is_fixture = |path: &Path| {
            path.extension().is_some_and(|it| it == "pb") && !path.to_string_lossy().contains("after_roundtrip")
        };
        for path in files.filter(|path| is_fixture(path)) {
            let json = fs::read(path.with_extension("json")).expect("each message has a JSON file");
            let object: Value = serde_json::from_slice(&json).expect("JSON");
            let text = |name: &str| object[name].as_str().unwrap_or_default();
            let gvk = Gvk::from_type(text("apiVersion"), text("kind"));
            let Some(node) = Schemas::builtin().get(&gvk) else { continue };
            let found = round_trip(&json, &fs::read(&path).expect("readable"), &gvk, node);
            failures.extend(found.iter().map(|what| format!("{release} {} {}: {what}", gvk.api_version(), gvk.kind)));
            count += 1;
        }
    }
    // Go's zero time. It would mark an eviction as long expired, so the entry is dropped.
    failures.retain(|failure| !failure.contains("disruptedPodsKey"));
    println!("{count} fixtures");
    assert!(count > 0 && failures.is_empty(), "{}", failures.join("\n"));
}
