//! Runs the generator on a small, invented API group.

use std::fs;

use tempfile::TempDir;

const FILES: [(&str, &str); 3] = [
    ("api/openapi-spec/swagger.json", include_str!("fixture/swagger.json")),
    ("staging/src/k8s.io/api/toys/v1/types.go", include_str!("fixture/types.go")),
    ("staging/src/k8s.io/api/toys/v1/generated.proto", include_str!("fixture/generated.proto")),
];

fn directory() -> TempDir {
    TempDir::new().expect("a temporary directory")
}

fn upstream(edit: impl Fn(&str) -> String) -> TempDir {
    let root = directory();
    for (path, text) in FILES {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("writable");
        fs::write(path, edit(text)).expect("writable");
    }
    root
}

fn generated() -> TempDir {
    let out = directory();
    tablegen::write(upstream(str::to_owned).path(), None, out.path()).expect("valid input");
    out
}

fn rows(out: &TempDir, table: &str) -> Vec<String> {
    let text = fs::read_to_string(out.path().join("crates").join(table)).expect("a table");
    text.lines().filter(|line| !line.starts_with('#')).map(|line| line.replace("api.toys.", "")).collect()
}

#[test]
fn derives_every_table() {
    let out = generated();
    let toy = "v1.toy 2:base>v1.base 1:labeltext 3:count 4:size 5:body>v1.base 6:lid>v1.base 7:tags";
    assert_eq!(rows(&out, "kube-apiserver/protobuf/data/tags.txt"), ["v1.base 1:color", toy]);
    let facts = ["io.k8s.v1.Toy\ttags\tlist-type\tset", "io.k8s.v1beta1.Toy\t\tmap-type\tatomic"];
    assert_eq!(rows(&out, "shared/schema/data/merge-facts.tsv")[1..], facts);
    assert_eq!(rows(&out, "shared/schema/data/zeros.txt"), ["io.k8s.v1.Toy color count size"]);
    assert_eq!(rows(&out, "shared/schema/data/parts.txt"), ["io.k8s.v1.Toy body count labelText"]);
    assert_eq!(rows(&out, "shared/schema/data/enums.txt"), [r#"io.k8s.v1.Toy color "",dark red"#]);
    assert_eq!(rows(&out, "shared/schema/data/defaults.txt"), [r#"io.k8s.v1.Toy color "dark red""#]);
}

#[test]
fn accepts_crlf_and_byte_order_marks() {
    let windows = upstream(|text| format!("\u{feff}{}", text.replace('\n', "\r\n")));
    tablegen::check(windows.path(), None, generated().path()).expect("the same tables");
}

#[test]
fn check_reports_rows_and_writes_nothing() {
    let out = generated();
    let error =
        tablegen::check(upstream(|text| text.replace("dark red", "red")).path(), None, out.path()).expect_err("stale");
    assert!(error.to_string().contains(r#"defaults.txt:2: + io.k8s.api.toys.v1.Toy color "red""#), "{error}");
    tablegen::check(upstream(str::to_owned).path(), None, out.path()).expect("unchanged tables");
}

#[test]
fn bad_input_names_file_and_line_and_writes_nothing() {
    for (from, to, expected) in [
        ("dark red\"", "dark red", "types.go:8: unterminated string"),
        ("dark red\"", "dark\" + x", "types.go:8: enum value"),
        ("dark red", "a,b", "types.go:14: enums.txt cannot represent"),
        ("ref(Red)", "ref(Blue)", "types.go:14: +default"),
        ("varint,3\"", "varint,3", "types.go:20: malformed struct tag"),
        ("count = 3", "count = 1", "generated.proto:8: duplicate field number"),
        ("count = 3", "count = 0", "generated.proto:8: invalid field number"),
        ("Empty {}", "Empty {", "generated.proto:4: unclosed bracket"),
        ("count = 3", "count = 9", "swagger.json:3: api.toys.v1.Toy: count is missing from generated.proto"),
        ("\"size\":", "\"mass\":", "swagger.json:3: api.toys.v1.Toy: mass is missing from the Go struct"),
        ("\"set\"", "\"bag\"", "swagger.json:3: api.toys.v1.Toy: unsupported list-type"),
        ("\"set\"", "1", "swagger.json:10: invalid type"),
        ("v1beta1", "v2", "toys/v2/generated.proto"),
    ] {
        let out = directory();
        let error =
            tablegen::write(upstream(|text| text.replace(from, to)).path(), None, out.path()).expect_err(expected);
        assert!(error.to_string().contains(expected), "{expected}: {error}");
        assert_eq!(fs::read_dir(out.path()).expect("readable").count(), 0);
    }
}

#[test]
fn a_served_version_that_was_promoted_is_an_error() {
    let promoted = upstream(|text| text.replace("toys.v1beta1", "scheduling.v1beta1"));
    let error = tablegen::write(promoted.path(), None, directory().path()).expect_err("a stale exception").to_string();
    assert!(error.contains("api.scheduling.v1alpha2 no longer exists"), "{error}");
}

/// Writes a later `kubernetes/api` in which Toy has one more field, with these comment lines.
fn newer_api(markers: &str) -> TempDir {
    let field = format!("{markers}\tBox *Crate `json:\"box,omitempty\" protobuf:\"bytes,8\"`\n\tLabel string");
    let more = "type Crate struct {\n\t// +listType=set\n\tSizes []int64 `json:\"sizes\" protobuf:\"varint,1\"`\n}\n";
    let go = FILES[1].1.replace("\tLabel string", &field) + more;
    let proto = FILES[2].1.replace("tags = 7;", "tags = 7;\n  optional Crate box = 8;")
        + "message Crate { repeated int64 sizes = 1; }\n";
    let root = directory();
    for (path, text) in
        [("toys/v1/types.go", &*go), ("toys/v1/generated.proto", &proto), ("core/v1/generated.proto", "")]
    {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("writable");
        fs::write(path, text).expect("writable");
    }
    root
}

#[test]
fn a_field_of_a_later_version_is_in_every_table() {
    let (tree, out) = (upstream(str::to_owned), directory());
    let write = |markers| tablegen::write(tree.path(), Some(newer_api(markers).path()), out.path());
    assert!(write("").expect_err("no gate").to_string().contains("box has no +featureGate marker"));
    write("\t// +featureGate=Boxes\n").expect("valid input");
    let tags = rows(&out, "kube-apiserver/protobuf/data/tags.txt");
    assert!(tags[1] == "v1.crate 1:sizes" && tags[2].ends_with("7:tags 8:box>v1.crate"), "{tags:?}");
    assert_eq!(rows(&out, "shared/schema/data/merge-facts.tsv")[1], "io.k8s.v1.Crate\tsizes\tlist-type\tset");
    assert_eq!(rows(&out, "shared/features/data/fields.txt"), ["Toy box gate Boxes"]);
    assert_eq!(rows(&out, "shared/schema/data/removed-fields.tsv"), [""; 0]);
}

#[test]
fn a_field_that_a_later_version_removed_keeps_its_schema() {
    let (api, out) = (newer_api("\t// +featureGate=Boxes\n"), directory());
    let types = api.path().join("toys/v1/types.go");
    fs::write(&types, fs::read_to_string(&types).expect("readable").replace("json:\"tags", "json:\"-"))
        .expect("writable");
    tablegen::write(upstream(str::to_owned).path(), Some(api.path()), out.path()).expect("valid input");
    let removed = rows(&out, "shared/schema/data/removed-fields.tsv");
    assert!(removed.len() == 1 && removed[0].starts_with("io.k8s.v1.Toy\ttags\t"), "{removed:?}");
}
