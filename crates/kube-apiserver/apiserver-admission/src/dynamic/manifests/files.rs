//! Reads the files of a manifest directory and splits them into documents.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use apiserver_model::config_file;
use apiserver_model::http::yaml;
use apiserver_model::metrics::sha256;
use serde_json::Value;

const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];

pub struct File {
    pub path: PathBuf,
    pub content: Vec<u8>,
}

/// Reads the YAML and JSON files that are not empty, in the order of their names. Subdirectories are ignored.
pub fn read(dir: &Path) -> anyhow::Result<Vec<File>> {
    let paths = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.with_context(|| format!("cannot read directory {}", dir.display()))?;
    paths.sort();
    let mut files = Vec::new();
    for path in paths {
        let name = path.to_string_lossy().to_ascii_lowercase();
        if !EXTENSIONS.iter().any(|extension| name.ends_with(extension)) || path.is_dir() {
            continue;
        }
        // Reading a named pipe would block.
        ensure!(path.is_file() || !path.exists(), "{} is not a regular file", path.display());
        let content = config_file::read(&path)?;
        if !content.is_empty() {
            files.push(File { path, content });
        }
    }
    Ok(files)
}

/// Returns the hash that upstream reports for these files. It is empty if there are none.
pub fn hash(files: &[File]) -> String {
    if files.is_empty() {
        return String::new();
    }
    sha256(&files.iter().flat_map(|file| [&file.content[..], &[0]]).collect::<Vec<_>>().concat())
}

impl File {
    /// Parses the documents that are not empty. A duplicate key is an error.
    pub fn documents(&self) -> anyhow::Result<Vec<Value>> {
        let text = daemon::text::decode(&self.content)?;
        let mut documents = Vec::new();
        for (lines_above, text) in daemon::config::documents(&text) {
            // On an error, parse again with blank lines in front, so that the error has the line number in the file.
            let document = parse(&text).or_else(|_| parse(&("\n".repeat(lines_above) + &text)))?;
            documents.extend(Some(document).filter(|document| !document.is_null()));
        }
        Ok(documents)
    }
}

fn parse(text: &str) -> anyhow::Result<Value> {
    match yaml::read(text.as_bytes()) {
        Ok((document, None)) => Ok(document),
        Ok((_, Some(duplicate))) => Err(anyhow!("strict decoding error: {}", yaml::without_error_heading(&duplicate))),
        // Some JSON is not YAML, such as an escaped surrogate pair.
        Err(error) => serde_json::from_str(text).map_err(|_| anyhow!(error)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn file(content: &str) -> File {
        File { path: PathBuf::new(), content: content.into() }
    }

    #[test]
    fn files_are_split_into_documents() {
        for (content, expected) in [
            ("\u{feff}---\r\na: |\r\n  x\r\n  ---\r\n--- # b\r\n\u{feff}b: 1", json!([{"a": "x\n---\n"}, {"b": 1}])),
            ("# only a comment\n---\n\n---\n--- {a: 1}\n...\n---\n", json!([{"a": 1}])),
            ("\u{feff}{\r\n\t\"a\": [\r\n\t\t\"\\ud83d\\ude00\\/\"\r\n\t]\r\n}", json!([{"a": ["\u{1f600}/"]}])),
            (" \n", json!([])),
        ] {
            assert_eq!(json!(file(content).documents().expect(content)), expected);
        }
    }

    #[test]
    fn no_content_is_silently_dropped() {
        let error = file("a: 1\n---\nb: 1\nb: 2\n").documents().expect_err("a duplicate key");
        assert_eq!(error.to_string(), "strict decoding error: line 4: key \"b\" already set in map");
        for content in ["{\"a\": 1}\n{\"b\": 1}", "a: 1\n...\nb: 1", "a: [", "{\"a\": 1, \"a\": 2}"] {
            assert!(file(content).documents().is_err(), "{content}");
        }
    }

    #[test]
    fn the_hash_is_upstreams() {
        assert_eq!(hash(&[]), "");
        assert_eq!(hash(&[file("a"), file("b")]), sha256(b"a\0b\0"));
    }
}
