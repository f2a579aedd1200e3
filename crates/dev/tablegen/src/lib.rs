//! Generates the tables of the `protobuf`, `schema` and `features` crates from a Kubernetes source tree.
//!
//! This crate implements `xtask tables`. It depends on neither k8s-openapi nor other workspace crates. Only this module
//! does IO.
//!
//! | Table | Derived from |
//! |---|---|
//! | `tags.txt` | Field numbers in `generated.proto`, JSON names in Go struct tags |
//! | `merge-facts.tsv` | `x-kubernetes-*` extensions in `swagger.json` |
//! | `zeros.txt`, `parts.txt` | Pointers, `omitempty` and `omitzero` in Go, required fields in `swagger.json` |
//! | `enums.txt`, `defaults.txt` | `+enum` and `+default` markers and constants in Go |
//! | `removed-fields.tsv`, `fields.txt` | The Go and `.proto` files of a later version, compared with the tree |
//!
//! The sources are joined by *qualified name*: the Go import path below `k8s.io` with dots, then the type name, as in
//! `api.core.v1.Pod`.

mod error;
mod exceptions;
mod gated;
mod go;
mod newer;
mod openapi;
mod proto;
mod syntax;
mod tables;
mod upstream;

use std::fs;
use std::path::{Path, PathBuf};

pub use error::Error;
use error::{Result, Source};
use upstream::Upstream;

/// Generates the tables from the source tree `upstream` and writes them below `out`, laid out as in the repository.
/// `newer` is a checkout of `kubernetes/api` at the version of the Rust types, whose changes are merged in.
///
/// # Errors
///
/// Returns [`Error::Read`] or [`Error::Invalid`] for missing or malformed input, before anything is written, and
/// [`Error::Write`] if a table cannot be written.
///
/// # Example
///
/// ```no_run
/// tablegen::write("../kubernetes".as_ref(), None, ".".as_ref())?;
/// # Ok::<(), tablegen::Error>(())
/// ```
pub fn write(upstream: &Path, newer: Option<&Path>, out: &Path) -> Result<()> {
    for table in tables::generate(&load(upstream, newer)?)? {
        let path = out.join(table.path);
        fs::create_dir_all(path.parent().unwrap_or(out))
            .and_then(|()| fs::write(&path, table.text))
            .map_err(|error| Error::Write(path, error))?;
    }
    Ok(())
}

/// Checks that the tables below `out` match the source tree `upstream`. Writes nothing. `newer` is as for [`write`].
///
/// # Errors
///
/// Returns [`Error::OutOfDate`] if a table differs, and [`Error::Read`] or [`Error::Invalid`] if a file is missing or
/// malformed.
pub fn check(upstream: &Path, newer: Option<&Path>, out: &Path) -> Result<()> {
    let mut differences = Vec::new();
    for table in tables::generate(&load(upstream, newer)?)? {
        differences.extend(table.differences(&read(&out.join(table.path))?.text));
    }
    if differences.is_empty() { Ok(()) } else { Err(Error::OutOfDate(differences.join("\n"))) }
}

fn load(root: &Path, newer: Option<&Path>) -> Result<Upstream> {
    let openapi = openapi::Document::parse(read(&root.join("api/openapi-spec/swagger.json"))?)?;
    let (mut go, mut messages) = (go::Declarations::default(), proto::Messages::new());
    for package in upstream::packages(&openapi) {
        let directory = root.join(format!("staging/src/k8s.io/{}", package.replace('.', "/")));
        load_package(package, &directory, &mut go, &mut messages)?;
    }
    let mut upstream = Upstream { openapi, go, messages, added: Vec::new(), removed: Vec::new() };
    if let Some(api) = newer {
        newer::merge(&mut upstream, &load_api(api)?)?;
    }
    Ok(upstream)
}

/// Loads every `GROUP/VERSION` package of a checkout of `kubernetes/api`.
fn load_api(root: &Path) -> Result<newer::Api> {
    let mut api = newer::Api::default();
    // Fails if this is some other directory.
    read(&root.join("core/v1/generated.proto"))?;
    for group in directories(root)? {
        for version in directories(&root.join(&group))? {
            let directory = root.join(&group).join(&version);
            if directory.join("generated.proto").exists() {
                load_package(&format!("api.{group}.{version}"), &directory, &mut api.go, &mut api.messages)?;
            }
        }
    }
    Ok(api)
}

fn directories(parent: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(parent).map_err(|error| Error::Read(parent.into(), error))?;
    let found = entries.flatten().filter(|entry| entry.path().is_dir());
    Ok(found.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

fn load_package(
    package: &str,
    directory: &Path,
    go: &mut go::Declarations,
    messages: &mut proto::Messages,
) -> Result<()> {
    messages.extend(proto::parse(package, &read(&directory.join("generated.proto"))?)?);
    for path in go_files(directory).map_err(|error| Error::Read(directory.into(), error))? {
        go.add(package, &read(&path)?)?;
    }
    Ok(())
}

/// Lists a package's Go files, except tests and generated code. Some API types are declared outside `types.go`.
fn go_files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let ignored = name.starts_with(['.', '_']) || name.ends_with("_test.go") || name.contains("generated");
        if name.ends_with(".go") && !ignored {
            paths.push(directory.join(name));
        }
    }
    paths.sort();
    Ok(paths)
}

fn read(path: &Path) -> Result<Source> {
    Source::new(path, &fs::read(path).map_err(|error| Error::Read(path.into(), error))?)
}
