//! Regression cases in which this server once differed from upstream's.

use super::*;

fn of(name: &str) -> Value {
    json!({"type": name})
}

fn with(mut schema: Value, key: &str, value: impl Into<Value>) -> Value {
    schema[key] = value.into();
    schema
}

fn ruled(schema: Value, rule: &str) -> Value {
    with(schema, "x-kubernetes-validations", json!([{"rule": rule}]))
}

fn list(items: Value) -> Value {
    with(of("array"), "items", items)
}

fn map(values: Value) -> Value {
    with(of("object"), "additionalProperties", values)
}

fn fields(properties: Value) -> Value {
    with(of("object"), "properties", properties)
}

fn keyed(value: Value) -> Value {
    let items = list(fields(json!({"k": of("integer"), "v": value})));
    with(with(items, "x-kubernetes-list-type", "map"), "x-kubernetes-list-map-keys", ["k"])
}

fn resource() -> Value {
    json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true})
}

/// `expected` is a part of the error message, or empty if there must be none.
#[track_caller]
fn says(found: &str, expected: &str) {
    assert!(found.is_empty() == expected.is_empty() && found.contains(expected), "{found:?} for {expected:?}");
}

#[test]
fn definitions() {
    let required = with(fields(json!({"a": with(of("integer"), "default", 1)})), "required", ["a"]);
    let (text, inner) = (of("string"), |properties| with(resource(), "properties", properties));
    let names = fields(json!({"name": text, "generateName": text, "namespace": text}));
    let labelled = |key: &str| inner(json!({"metadata": with(of("object"), "default", json!({"labels": {key: ""}}))}));
    for (spec, expected) in [
        (labelled("a"), ""),
        (ruled(of("string"), "authorizer.requestResource.check('a').allowed()"), "reference to 'authorizer'"),
        (with(of("string"), "pattern", "a{1,1024}"), "invalid repeat count: `{1,1024}`"),
        (with(of("string"), "pattern", "a{2}*"), "invalid nested repetition operator: `{2}*`"),
        (with(of("string"), "pattern", "a{01}+"), ""),
        (with(of("string"), "pattern", "(?x)a"), "unsupported Perl syntax: `(?x`"),
        (with(of("string"), "pattern", r"(?i:x*?)\x{2028}+[*+]{1,1000}?\++\p{L}+\(?u"), ""),
        (with(of("object"), "not", json!({"properties": {"a": {"$ref": "b"}}})), "not.properties[a].$ref: Forbidden"),
        (with(of("string"), "anyOf", json!([{"pattern": "("}])), "anyOf[0].pattern: Invalid value"),
        (with(of("object"), "oneOf", json!([{"additionalProperties": false}])), ""),
        (with(of("object"), "not", json!({"properties": {"a": {}}, "additionalProperties": false})), "exclusive"),
        (with(of("string"), "allOf", json!([{"anyOf": [of("integer"), text], "default": "a"}])), "allOf[0].default"),
        (labelled("?"), "must result in valid metadata: metadata.labels"),
        (inner(json!({"metadata": resource()})), "must not be used inside of resource meta"),
        (
            inner(json!({"metadata": fields(json!({"labels": map(with(of("string"), "default", "a"))}))})),
            "object metadata",
        ),
        (
            ruled(inner(json!({"kind": text, "apiVersion": text, "metadata": names})), "has(self.metadata.namespace)"),
            "",
        ),
        (ruled(inner(json!({"metadata": names})), "has(self.metadata.namespace)"), "undefined field"),
        (with(map(false.into()), "default", json!({"a": 1})), "a in body is a forbidden property"),
        (ruled(map(of("string")), "self.all(x, !self[x].startsWith('-'))"), ""),
        (ruled(map(of("string")), "self.all(x, x in ['a', 'b', 'c', 'd', 'e', 'f'])"), ""),
        (ruled(list(of("integer")), "self.all(x, x > 0)"), ""),
        (ruled(list(with(of("string"), "enum", ["In"])), "self.all(x, x.matches('I'))"), ""),
        (list(ruled(list(of("string")), "self.all(s, s == 'a')")), "exceeds budget by factor of more than 100x"),
        (ruled(of("string"), "self.replace('a', self).replace('a', self) != ''"), "exceeds budget"),
        (list(ruled(of("integer"), "self == oldSelf")), "portion of the schema within s.properties[spec]"),
        (with(ruled(of("integer"), "self > 1"), "default", 0), "default: Invalid value: 0: failed rule"),
        (map(with(ruled(of("integer"), "self > 1"), "default", 0)), ""),
        (ruled(list(of("string")), "self.all(x, matches(x, 'a'))"), ""),
        (list(ruled(with(resource(), "required", ["kind"]), "self.kind in ['A', 'B']")), ""),
        (with(map(of("string")), "oneOf", json!([{"properties": {"a": {}}, "required": ["a"]}])), ""),
        (json!({"x-kubernetes-preserve-unknown-fields": true, "anyOf": [of("integer"), of("string")]}), ""),
        (with(required, "default", json!({})), "default.a: Required value"),
        (with(resource(), "default", json!({"apiVersion": "v1"})), "default.kind: Required value"),
        (with(ruled(of("integer"), "self > oldSelf"), "default", 1), "failed rule"),
        (with(ruled(of("integer"), "self == oldSelf"), "default", 1), ""),
    ] {
        let found = structural::validate(&schema(fields(json!({"spec": spec}))), &Path::new("s"));
        says(&found.iter().map(ToString::to_string).collect::<String>(), expected);
    }
}

#[test]
fn values() {
    let address = json!([{"properties": {"type": {"not": {"enum": ["IP"]}}}},
        {"properties": {"type": {"enum": ["IP"]}, "value": {"anyOf": [{"format": "ipv4"}, {"format": "ipv6"}]}}}]);
    let nullable = || fields(json!({"a": with(of("string"), "nullable", true)}));
    for (spec, value, expected) in [
        (with(of("integer"), "multipleOf", 0), json!(3), "declared for spec must be positive: 0"),
        (with(of("number"), "multipleOf", 0.1), json!(0.3), ""),
        (with(of("number"), "multipleOf", 0.1), json!(0.35), "should be a multiple of 0.1"),
        (
            with(of("integer"), "format", "int32"),
            json!(1_u64 << 31),
            "must be of type integer with format int32 in spec",
        ),
        (with(of("integer"), "format", "int32"), json!(i32::MIN), ""),
        (with(of("number"), "format", "float"), json!(1e39), "must be of type number with format float in spec"),
        (with(of("string"), "enum", ["on"]), json!(true), r#"Unsupported value: true: supported values: "on""#),
        (keyed(of("integer")), json!([1]), "must be an object for an array of list-type map"),
        (with(map(of("string")), "oneOf", address), json!({"type": "IP", "value": "a"}), "must be of type ipv4"),
        (of("integer"), json!(1e30), "must be of type integer"),
        (of("integer"), json!(1_u64 << 63), "must be of type integer"),
        (ruled(nullable(), "!has(self.a)"), json!({"a": null}), ""),
        (ruled(with(of("string"), "format", "datetime"), "size(self) == 20"), json!("2020-01-01T00:00:00Z"), ""),
        (ruled(with(of("string"), "format", "date-time"), "int(self) == 1"), json!("1970-01-01T00:00:01,5Z"), ""),
        (with(nullable(), "allOf", json!([{"properties": {"a": {"enum": ["x"]}}}])), json!({"a": null}), "Unsupported"),
        (ruled(nullable(), "self.a == ''"), json!({}), "no such key: a evaluating rule: self.a == ''"),
        (ruled(with(of("string"), "format", "duration"), "self == duration('24h')"), json!("1d"), ""),
        (ruled(with(of("integer"), "minimum", 1), "self > 1"), json!(0), "failed rule"),
        (resource(), json!({"apiVersion": "a/b/c", "kind": "Pod"}), "unexpected GroupVersion string"),
        (resource(), json!({"metadata": {"name": "a/b"}}), "spec.metadata.name: Invalid value"),
    ] {
        says(&broken(spec, value, None), expected);
    }
    let named = custom(fields(json!({"metadata": fields(json!({"name": with(of("string"), "pattern", "^b$")}))})));
    says(&named.validate(&object(json!(1)), None).to_string(), "metadata.name in body should match");
}

#[test]
fn updates() {
    let (large, same) = (|| ruled(of("integer"), "self > 5"), |schema| ruled(schema, "self == oldSelf"));
    let set = || with(list(of("integer")), "x-kubernetes-list-type", "set");
    for (spec, old, new, expected) in [
        (map(large()), json!({"a": 1}), json!({"a": 1, "b": 6}), ""),
        (map(large()), json!({"a": 1}), json!({"a": 2}), "failed rule"),
        (map(list(large())), json!({"a": [1]}), json!({"a": [1], "b": []}), ""),
        (list(large()), json!([1]), json!([1, 6]), "failed rule"),
        (keyed(with(of("integer"), "minimum", 5)), json!([{"k": 1, "v": 1}]), json!([{"k": 2}, {"k": 1, "v": 1}]), ""),
        (ruled(of("integer"), "self > oldSelf"), json!(1), json!(1), "failed rule"),
        (same(map(set())), json!({"a": [1, 2]}), json!({"a": [2, 1]}), ""),
        (same(set()), json!([1, 2]), json!([2, 3]), "failed rule"),
        (same(set()), json!([1, 1, 2]), json!([1, 1, 1]), "failed rule"),
        (same(keyed(large())), json!([{"k": 1}, {"k": 2}]), json!([{"k": 2}, {"k": 1}]), ""),
        (same(list(of("integer"))), json!([1, 2]), json!([2, 1]), "failed rule"),
    ] {
        says(&broken(spec, new, Some(old)), expected);
    }
    assert!(cron_tab().validate_status(&json!({"status": {}}), &json!({})).is_empty(), "it cannot add a spec");
}

#[test]
fn nulls_in_maps_and_lists() {
    let one = || with(of("integer"), "default", 1);
    let object = json!({"a": {"x": null}, "b": {"x": null}, "c": [null]});
    let custom = custom(fields(json!({"a": map(of("integer")), "b": map(one()), "c": list(one())})));
    assert_eq!(custom.prune_and_default(&object), json!({"a": {}, "b": {"x": 1}, "c": [1]}));
}

#[test]
fn defaults_of_defaults_are_bounded() {
    let many = |inner: Value| fields(json!({"a": with(list(inner), "default", vec![json!({}); 200])}));
    let custom = custom(many(many(many(of("object")))));
    assert_eq!(custom.default(&mut json!({})), Err(TooManyDefaults));
    assert_eq!(custom.default(&mut json!({"a": [{}]})), Ok(()));
    assert_eq!(custom.prune_and_default(&json!({"unknown": 1})), json!({}));
}

#[test]
fn embedded_metadata_is_read_as_any_other() {
    let custom = custom(fields(json!({"spec": resource()})));
    let decode = |metadata: Value| custom.decode_value(&object(json!({"metadata": metadata})), FieldValidation::Warn);
    let (read, warnings) = decode(json!({"name": "a", "x": 1})).expect("fits");
    assert_eq!(read["spec"]["metadata"], json!({"name": "a"}));
    assert_eq!(warnings, [r#"unknown field "spec.metadata.x""#]);
    says(&decode(json!({"labels": {"a": 1}})).expect_err("no text").cause(), "ObjectMeta.labels of type string");
}

#[test]
fn sets_and_maps_in_rules() {
    let set = with(list(of("integer")), "x-kubernetes-list-type", "set");
    let spec =
        fields(json!({"s": set, "a": keyed(of("integer")), "b": keyed(of("integer")), "m-": map(of("integer"))}));
    let value = json!({"s": [1, 2], "a": [{"k": 1, "v": 1}, {"k": 2, "v": 2}], "b": [{"k": 3, "v": 3}, {"k": 1, "v": 4}],
        "m-": {"a-b": 1}});
    for rule in [
        "self.s + [3, 2, 3] == [3, 2, 1] && [2] + self.s == [2, 1, 2] && [2, 1] != self.s && self.s != [1, 1]",
        "(self.a + self.b).map(item, item.v) == [4, 2, 3] && self.a + self.b + self.a == self.b + self.a",
        "!has(self.m__dash__.a__dash__b) && self.?m__dash__['a-b'].hasValue()",
    ] {
        says(&broken(ruled(spec.clone(), rule), value.clone(), None), "");
    }
}

#[test]
fn costs_of_messages_and_of_a_whole_schema() {
    let check = |rules: Vec<Value>, expected: &str| {
        let spec = with(list(of("integer")), "x-kubernetes-validations", rules);
        let found = structural::validate(&schema(fields(json!({"spec": spec}))), &Path::new("s"));
        says(&found.iter().map(ToString::to_string).collect::<String>(), expected);
    };
    let linear = json!({"rule": "self.all(x, x > 0)"});
    check(vec![linear.clone(); 12], "");
    check(vec![linear; 13], "total for entire OpenAPIv3 schema exceeds budget");
    let message = json!({"rule": "true", "messageExpression": "self.all(x, x in self) ? 'a' : 'b'"});
    check(vec![message], "estimated messageExpression cost exceeds budget");
}

#[test]
fn metadata_has_its_description_already() {
    let root = fields(json!({"metadata": with(of("object"), "description", "a")}));
    says(&structural::validate(&schema(root), &Path::new("s")).to_string(), "metadata is implicitly specified");
}

#[test]
fn a_list_preserves_the_unknown_fields_of_its_items() {
    let lists = with(list(list(fields(json!({"known": of("object")})))), "x-kubernetes-preserve-unknown-fields", true);
    let stored = json!({"a": [[{"x": 1, "known": {"x": 1}}]]});
    assert_eq!(custom(fields(json!({"a": lists}))).prune_and_default(&stored), json!({"a": [[{"x": 1, "known": {}}]]}));
}

#[test]
fn items_that_are_handed_on_keep_their_escaped_fields() {
    for item in [
        "self.first().value()",
        "self.last().value()",
        "self.reverse()[0]",
        "self.slice(0, 1)[0]",
        "self.distinct()[0]",
        "[self].flatten()[0]",
        "self.sortBy(x, 1)[0]",
        "self.transformMap(i, v, v)[0]",
        "[self[?0]].unwrapOpt()[0]",
        "optional.ofNonZeroValue(self[0]).value()",
    ] {
        let spec = ruled(list(fields(json!({"namespace": of("string")}))), &format!("has({item}.__namespace__)"));
        says(&broken(spec, json!([{"namespace": "a"}]), None), "");
    }
}

#[test]
fn defaults_lose_unknown_metadata_fields() {
    let default = json!({"apiVersion": "v1", "kind": "A", "metadata": {"name": "a", "unknown": "b"}});
    let mut object = json!({});
    custom(fields(json!({"spec": with(resource(), "default", default)}))).default(&mut object).expect("it fits");
    assert_eq!(object["spec"]["metadata"], json!({"name": "a"}));
}

#[test]
fn malformed_stored_metadata_is_dropped() {
    let custom = custom(fields(json!({"spec": resource()})));
    let metadata = json!({"unknown": 1, "annotations": {"a": 1}, "labels": {"a": "x y"}, "generation": null});
    let read = custom.prune_and_default(&json!({"metadata": metadata, "spec": {"metadata": metadata}}));
    assert_eq!(read["metadata"], json!({"labels": {"a": "x y"}, "generation": 1}));
    assert_eq!(read["spec"]["metadata"], json!({"labels": {"a": "x y"}}));
    assert!(!custom.is_pruned_and_defaulted(&json!({"metadata": {"generation": 1, "annotations": {"a": 1}}})));
}

#[test]
fn type_meta_and_embedded_metadata_are_not_ratcheted() {
    let custom = custom(fields(json!({"apiVersion": with(of("string"), "pattern", "v2$"), "spec": resource()})));
    let stored = object(json!({"apiVersion": "v1", "kind": "A", "metadata": {"labels": {"a": "x y"}}}));
    for old in [&stored, &json!({})] {
        let errors = custom.validate(&stored, Some(old));
        assert_eq!(
            Vec::from_iter(errors.iter().map(|error| error.path.as_str())),
            ["apiVersion", "spec.metadata.labels"]
        );
    }
}

#[test]
fn status_errors_name_fields_relative_to_the_status() {
    let custom = custom(fields(json!({"status": fields(json!({"a": with(of("integer"), "maximum", 1)}))})));
    let errors = custom.validate_status(&json!({"status": {"a": 2}}), &json!({}));
    assert_eq!(errors.to_string(), "status.a: Invalid value: 2: a in body should be less than or equal to 1");
}

#[test]
fn rules_on_the_items_of_an_object_have_no_type() {
    let custom = custom(fields(json!({"spec": with(of("object"), "items", ruled(of("integer"), "self > 0"))})));
    let stored = object(json!([1]));
    says(
        &custom.validate(&stored, Some(&stored)).to_string(),
        "spec[0]: Invalid value: \"integer\": rule compiler init",
    );
}

#[test]
fn violations_are_only_about_structure() {
    let root = Path::new("s");
    let violations = |value| structural::violations(&schema(value), &root);
    assert_eq!(violations(ruled(of("object"), "1")), ErrorList::new());
    let items = with(of("object"), "not", json!({"items": {}}));
    says(&violations(items).to_string(), "s.items: Required value: because it is defined in s.not.items");
    for pattern in ["+", "a|+", "(+)"] {
        let found = violations(fields(json!({"a": with(of("string"), "pattern", pattern)})));
        says(&found.to_string(), "missing argument to repetition operator: `+`");
    }
    let valid = fields(json!({"a": with(of("string"), "pattern", r"\(+[|]+\|+(a)+")}));
    assert_eq!(structural::validate(&schema(valid), &root), ErrorList::new());
    let tuple = fields(json!({"a": with(list(of("string")), "not", json!({"items": [{}]}))}));
    says(
        &structural::validate(&schema(tuple), &root).to_string(),
        "not.items: Forbidden: items must be a schema object",
    );
}
