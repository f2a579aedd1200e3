//! Checks the module graph of every library crate.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use proc_macro2::{TokenStream, TokenTree};

/// The names at the crate root that each top-level module refers to.
type Graph = BTreeMap<String, BTreeSet<String>>;

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path())
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let files = entries(dir).flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

/// Collects the root names reached by `crate::` and `super::` paths, in code that is `depth` modules below the root.
fn references(code: TokenStream, depth: usize, found: &mut BTreeSet<String>) {
    let tokens = Vec::from_iter(code);
    let is = |at: usize, word: &str| match tokens.get(at) {
        Some(TokenTree::Ident(ident)) => ident == word,
        Some(TokenTree::Punct(punct)) => word.starts_with(punct.as_char()),
        _ => false,
    };
    for (at, token) in tokens.iter().enumerate() {
        if let TokenTree::Group(group) = token {
            references(group.stream(), depth + usize::from(at >= 2 && is(at - 2, "mod")), found);
        }
        // A path segment and its `::` are three tokens.
        let (word, segments) = if is(at, "crate") { ("crate", 1) } else { ("super", depth) };
        if !(0..segments).all(|n| is(at + 3 * n, word) && is(at + 3 * n + 1, ":")) {
            continue;
        }
        match &tokens[at + 3 * segments] {
            TokenTree::Group(list) => {
                let list = Vec::from_iter(list.stream().into_iter().map(|token| token.to_string()));
                found.extend(list.split(|token| token == ",").filter_map(|path| path.first().cloned()));
            }
            // A macro's parameter, as in `crate::$name`.
            TokenTree::Punct(punct) if punct.as_char() == '$' => {}
            name => found.extend([name.to_string()]),
        }
    }
}

/// Returns the modules that are in a cycle or depend on one.
fn cyclic(mut graph: Graph) -> Graph {
    loop {
        let left = BTreeSet::from_iter(graph.keys().cloned());
        graph.retain(|module, used| {
            used.retain(|other| other != module && left.contains(other));
            !used.is_empty()
        });
        if graph.len() == left.len() {
            return graph;
        }
    }
}

/// Fails if the modules have an import cycle.
fn check(src: &Path) {
    let mut graph = Graph::new();
    for file in sources(src) {
        let text = fs::read_to_string(&file).expect("UTF-8");
        let path = file.strip_prefix(src).expect("below src").with_extension("");
        let modules = Vec::from_iter(path.iter().map(|part| part.to_string_lossy()).filter(|part| part != "mod"));
        if !matches!(&*modules[0], "lib" | "main") {
            references(text.parse().expect("Rust"), modules.len(), graph.entry(modules[0].to_string()).or_default());
        }
    }
    let root = fs::read_to_string(src.join("lib.rs")).expect("a library");
    let is_module = |name: &str| root.contains(&format!("mod {name};"));
    for (module, used) in &graph {
        // A name from lib.rs could be a re-export that hides a cycle.
        let indirect = Vec::from_iter(used.iter().filter(|name| !is_module(name)));
        assert!(indirect.is_empty(), "{src:?}: {module} must import {indirect:?} from the defining module");
    }
    assert_eq!(cyclic(graph), Graph::new(), "{src:?} has an import cycle");
}

#[test]
fn libraries_have_no_import_cycles() {
    let crates = entries(&super::root().join("crates")).flat_map(|group| entries(&group));
    let libraries = Vec::from_iter(crates.map(|krate| krate.join("src")).filter(|src| src.join("lib.rs").exists()));
    assert!(libraries.len() > 50, "the libraries were found");
    for src in libraries {
        check(&src);
    }
}

#[test]
fn a_cycle_is_found_through_every_form_of_path() {
    let has_cycle = |code: &str| {
        let mut graph = Graph::from([("a".into(), BTreeSet::from(["b".into()]))]);
        references(code.parse().expect("Rust"), 1, graph.entry("b".into()).or_default());
        !cyclic(graph).is_empty()
    };
    for code in ["use crate::a;", "use crate::{c, a::X};", "fn f() { super::a::f() }", "mod m { use super::super::a; }"]
    {
        assert!(has_cycle(code), "{code}");
    }
    for code in ["/// crate::a\npub(crate) fn a() {}", "use crate::{b::{c, a}};", "mod m { use super::a; }"] {
        assert!(!has_cycle(code), "{code}");
    }
}
