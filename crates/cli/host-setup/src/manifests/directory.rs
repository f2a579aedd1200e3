//! Reads the directory of manifests.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use serde::de::IgnoredAny;
use serde_json::Value;

const MAX_FILE_BYTES: u64 = 64 << 20;
const SERVER_FIELDS: [&str; 3] = ["resourceVersion", "uid", "managedFields"];

/// The manifests by name, each with a value that changes with its content. That is `None` for a dangling symlink.
pub type Listing = BTreeMap<String, Option<(u64, u64, i64, i64)>>;

/// The content of one file.
#[derive(Debug, PartialEq)]
pub struct Manifest {
    /// The same for all files with the same objects, whatever their encoding, line ends and comments.
    pub digest: String,
    /// Each object with its first line. Namespaces and CRDs come first, because the others need them.
    pub objects: Vec<(usize, Value)>,
}

/// Returns nothing if any part of the directory is unreadable, so that no file counts as deleted.
pub fn list(dir: &Path) -> Listing {
    let entries = std::fs::read_dir(dir).and_then(Iterator::collect::<Result<Vec<_>, _>>).unwrap_or_default();
    let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
    let is_manifest = |name: &String| {
        !name.starts_with('.') && [".yaml", ".yml", ".json"].iter().any(|end| name.to_lowercase().ends_with(end))
    };
    let version =
        |name: &str| dir.join(name).metadata().ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()));
    names.filter(is_manifest).map(|name| (name.clone(), version(&name))).collect()
}

pub fn read(path: &Path) -> anyhow::Result<Manifest> {
    let metadata = path.metadata()?;
    ensure!(metadata.is_file(), "it is not a regular file");
    ensure!(metadata.len() <= MAX_FILE_BYTES, "it is larger than {} MiB", MAX_FILE_BYTES >> 20);
    parse(&daemon::text::read(path)?)
}

/// Splits JSON objects that follow each other, as jq writes them. Returns each with the number of lines above it.
fn json_documents(text: &str) -> Option<Vec<(usize, String)>> {
    let (mut stream, mut documents) = (serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>(), Vec::new());
    let (mut start, mut above) = (0, 0);
    while let Some(parsed) = stream.next() {
        let document = &text[start..parsed.ok().map(|_| stream.byte_offset())?];
        documents.push((above, document.to_owned()));
        (start, above) = (start + document.len(), above + document.matches('\n').count());
    }
    Some(documents)
}

fn parse(text: &str) -> anyhow::Result<Manifest> {
    let mut objects = Vec::new();
    for (above, document) in json_documents(text).unwrap_or_else(|| daemon::config::documents(text)) {
        let blank = document.lines().take_while(|line| line.trim().is_empty() || line.starts_with('#')).count();
        let line = above + blank + 1;
        // After an error, parse again with leading blank lines, so that the message has the line in the file.
        let parsed =
            daemon::config::yaml(&document).or_else(|_| daemon::config::yaml(&("\n".repeat(above) + &document)));
        let mut object: Value = parsed.map_err(|error| anyhow!(daemon::config::yaml_error_message(&error)))?;
        let is_list = object["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
        let items = match object.get_mut("items") {
            Some(Value::Array(items)) if is_list => std::mem::take(items),
            _ => vec![object],
        };
        for mut item in items {
            for field in ["/apiVersion", "/kind", "/metadata/name"] {
                let text = item.pointer(field).and_then(Value::as_str).filter(|text| !text.is_empty());
                text.with_context(|| {
                    format!("line {line}: {} is missing or not a string", field[1..].replace('/', "."))
                })?;
            }
            // With these fields, the output of `kubectl get` would stop applying when the object changes.
            api::meta::metadata_mut(&mut item).retain(|name, _| !SERVER_FIELDS.contains(&name.as_str()));
            objects.push((line, item));
        }
    }
    ensure!(!objects.is_empty(), "it has no objects; to prune the earlier ones, delete the file");
    let digest = digest(&Value::from_iter(objects.iter().map(|(_, object)| object.clone())).to_string());
    objects
        .sort_by_key(|(_, object)| !matches!(object["kind"].as_str(), Some("Namespace" | "CustomResourceDefinition")));
    Ok(Manifest { digest, objects })
}

/// Finds the objects that are in the files more than once with different content, because those would undo each other.
/// Returns their places, each with one of the others.
pub fn conflicts<'a>(files: impl Iterator<Item = (&'a str, &'a Manifest)>) -> BTreeMap<(&'a str, usize), String> {
    let mut copies = BTreeMap::<_, Vec<_>>::new();
    for (file, manifest) in files {
        for (index, (line, object)) in manifest.objects.iter().enumerate() {
            let group = object["apiVersion"].as_str().and_then(|it| it.split_once('/')).map(|(group, _)| group);
            let identity = (group, object["kind"].as_str(), namespace(object), api::meta::name(object));
            copies.entry(identity).or_default().push(((file, index), line, object));
        }
    }
    let with_other = |all: &[((&'a str, usize), &usize, &Value)]| {
        Vec::from_iter(all.iter().filter_map(|(place, _, object)| {
            let ((file, _), line, _) = all.iter().find(|(_, _, other)| other != object)?;
            Some((*place, format!("{file}, line {line}")))
        }))
    };
    copies.values().flat_map(|all| with_other(all)).collect()
}

/// The namespace of an object, if its kind has namespaces.
pub fn namespace(object: &Value) -> &str {
    Some(api::meta::namespace(object)).filter(|name| !name.is_empty()).unwrap_or("default")
}

pub fn digest(text: &str) -> String {
    hex::encode(&ring::digest::digest(&ring::digest::SHA256, text.as_bytes()).as_ref()[..12])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\n\
        {apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: Namespace, metadata: {name: b}}]}\n";

    #[test]
    fn a_file_as_people_save_it_has_the_same_digest() -> anyhow::Result<()> {
        let clean = parse(CLEAN)?;
        let names = Vec::from_iter(clean.objects.iter().map(|(line, object)| (*line, api::meta::name(object))));
        assert_eq!(names, [(5, "b"), (1, "a")]);
        for text in [
            CLEAN.replace('\n', "\r\n"),
            format!("\u{feff}---\n# note\n---\n{CLEAN}---\n"),
            CLEAN.replace("name: a", "name: a, uid: u"),
        ] {
            assert_eq!(parse(&text)?.digest, clean.digest, "{text:?}");
        }
        Ok(())
    }

    #[test]
    fn only_copies_that_differ_conflict() -> anyhow::Result<()> {
        let files = [("a", parse(CLEAN)?), ("b", parse(&CLEAN.replace("name: a}", "name: a, namespace: default}"))?)];
        let found = conflicts(files.iter().map(|(name, manifest)| (*name, manifest)));
        assert_eq!(found, [(("a", 1), "b, line 1".into()), (("b", 1), "a, line 1".into())].into());
        Ok(())
    }

    #[test]
    fn an_error_names_its_line() {
        for (text, expected) in [
            (format!("{CLEAN}---\n# note\napiVersion: v1\nkind: Secret\n"), "line 8: metadata.name is missing"),
            (format!("{CLEAN}---\nkind: a\nkind: b\n"), "line 8"),
            (format!("{CLEAN}---\nplain text\n"), "line 7: apiVersion is missing"),
            ("# nothing\n".to_owned(), "no objects"),
        ] {
            let error = parse(&text).expect_err(&text).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn json_objects_need_no_separator() -> anyhow::Result<()> {
        let object = |name| format!(r#"{{"apiVersion": "v1", "kind": "Secret", "metadata": {{"name": "{name}"}}}}"#);
        let manifest = parse(&format!("{}\n\n{}{}\n", object("a"), object("b"), object("c")))?;
        let names = Vec::from_iter(manifest.objects.iter().map(|(line, object)| (*line, api::meta::name(object))));
        assert_eq!(names, [(1, "a"), (3, "b"), (3, "c")]);
        assert!(parse(&format!("{}\n{{\"kind\"", object("a"))).is_err());
        Ok(())
    }
}
