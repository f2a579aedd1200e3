mod upstream;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use serde_json::json;

use super::*;

fn schema(value: Value) -> JSONSchemaProps {
    serde_json::from_value(value).expect("a schema")
}

fn custom(value: Value) -> Custom {
    let gvk = Gvk::new("stable.example.com", "v1", "CronTab");
    Custom::new(gvk, Some(&schema(value))).expect("a structural schema")
}

fn cron_tab() -> Custom {
    custom(json!({"type": "object", "required": ["spec"], "properties": {
        "spec": {"type": "object", "required": ["cron"], "properties": {
            "cron": {"type": "string", "pattern": r"^(\d+|\*)$", "maxLength": 5},
            "replicas": {"type": "integer", "minimum": 1, "maximum": 10, "default": 1},
            "mode": {"type": "string", "enum": ["a", "b"]},
            "port": {"x-kubernetes-int-or-string": true},
            "note": {"type": "string", "nullable": true},
            "tags": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
            "any": {"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                "properties": {"known": {"type": "object", "properties": {"a": {"type": "string"}}}}},
            "map": {"type": "object", "additionalProperties": {"type": "integer"}},
        }},
    }}))
}

fn object(spec: Value) -> Value {
    json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab", "metadata": {"name": "a"}, "spec": spec})
}

#[test]
fn unknown_fields_are_pruned_and_told() {
    let check = |spec: Value, kept: Value, told: &[&str]| {
        let text = object(spec).to_string();
        let (read, warnings) = cron_tab().decode_json(text.as_bytes(), FieldValidation::Warn).expect("fits");
        assert_eq!(read["spec"], kept);
        assert_eq!(warnings, told, "{text}");
    };
    check(json!({"cron": "1", "x": 1}), json!({"cron": "1"}), &[r#"unknown field "spec.x""#]);
    check(json!({"any": {"x": {"y": 1}}}), json!({"any": {"x": {"y": 1}}}), &[]);
    let known = r#"unknown field "spec.any.known.b""#;
    check(json!({"any": {"known": {"a": "1", "b": 1}}}), json!({"any": {"known": {"a": "1"}}}), &[known]);
    check(json!({"map": {"x": 1}}), json!({"map": {"x": 1}}), &[]);
}

#[test]
fn strict_decoding_refuses() {
    let text = r#"{"apiVersion": "stable.example.com/v1", "kind": "CronTab",
        "metadata": {"name": "a", "x": 1}, "spec": {"cron": "1", "cron": "2", "y": 1}}"#;
    let error = cron_tab().decode_json(text.as_bytes(), FieldValidation::Strict).expect_err("refused").to_string();
    let cause =
        r#"strict decoding error: duplicate field "spec.cron", unknown field "metadata.x", unknown field "spec.y""#;
    assert_eq!(error, format!("CronTab in version \"v1\" cannot be handled as a CronTab: {cause}"));
    let other = r#"{"apiVersion": "stable.example.com/v2", "kind": "CronTab"}"#;
    assert!(cron_tab().decode_json(other.as_bytes(), FieldValidation::Ignore).is_err());
}

#[test]
fn defaults_stand_in_for_what_is_absent_or_null() {
    let check = |spec: Value, expected: Value| {
        let mut object = object(spec);
        cron_tab().default(&mut object).expect("they are few");
        assert_eq!(object["spec"], expected);
    };
    check(json!({"cron": "1"}), json!({"cron": "1", "replicas": 1}));
    check(json!({"cron": "1", "replicas": null, "note": null}), json!({"cron": "1", "replicas": 1, "note": null}));
    check(json!({"replicas": 3}), json!({"replicas": 3}));
}

#[test]
fn values_are_checked_in_upstreams_words() {
    let check =
        |spec: Value, expected: &str| assert_eq!(cron_tab().validate(&object(spec), None).to_string(), expected);
    let fine = json!({"cron": "1", "replicas": 2, "mode": "a", "port": "http", "tags": ["a", "b"]});
    assert!(cron_tab().validate(&object(fine), None).is_empty());
    check(json!({}), "spec.cron: Required value");
    check(json!({"cron": "x"}), r#"spec.cron: Invalid value: "x": spec.cron in body should match '^(\d+|\*)$'"#);
    check(json!({"cron": "123456"}), "spec.cron: Too long: may not be more than 5 bytes");
    check(
        json!({"cron": "1", "replicas": "2"}),
        r#"spec.replicas: Invalid value: "string": spec.replicas in body must be of type integer: "string""#,
    );
    check(
        json!({"cron": "1", "replicas": 11}),
        "spec.replicas: Invalid value: 11: spec.replicas in body should be less than or equal to 10",
    );
    check(json!({"cron": "1", "mode": "c"}), r#"spec.mode: Unsupported value: "c": supported values: "a", "b""#);
    check(
        json!({"cron": "1", "port": true}),
        r#"spec.port: Invalid value: "boolean": spec.port in body must be of type integer,string: "boolean""#,
    );
    check(json!({"cron": "1", "tags": ["a", "a"]}), r#"spec.tags[1]: Duplicate value: "a""#);
    assert_eq!(cron_tab().validate(&json!({"metadata": {}}), None).to_string(), "spec: Required value");
}

#[test]
fn whole_numbers_are_kept_as_such() {
    let text = br#"{"apiVersion": "stable.example.com/v1", "kind": "CronTab",
        "spec": {"replicas": 2.0, "any": [1.5, -3e2]}}"#;
    let (read, _) = cron_tab().decode_json(text, FieldValidation::Ignore).expect("fits");
    assert_eq!(read["spec"].to_string(), r#"{"any":[1.5,-300],"replicas":2}"#);
}

#[test]
fn embedded_resources_say_what_they_are() {
    let embedded =
        json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true});
    let spec = || json!({"type": "object", "properties": {"of": embedded.clone()}});
    assert_eq!(broken(spec(), json!({"of": {"apiVersion": "v1", "kind": "Pod"}}), None), "");
    assert_eq!(broken(spec(), json!({"of": {"kind": "Pod"}}), None), "spec.of.apiVersion: Required value");
}

#[test]
fn only_what_is_as_it_was_may_be_wrong() {
    let short =
        || json!({"type": "object", "properties": {"a": {"type": "string", "maxLength": 3}, "b": {"type": "integer"}}});
    let old = || Some(json!({"a": "long one"}));
    assert_eq!(broken(short(), json!({"a": "long one", "b": 1}), old()), "");
    assert_eq!(broken(short(), json!({"a": "another"}), old()), "spec.a: Too long: may not be more than 3 bytes");
}

#[test]
fn junctors() {
    let either = custom(json!({"type": "object", "properties": {
        "a": {"type": "integer", "oneOf": [{"minimum": 5}, {"multipleOf": 2}], "not": {"enum": [8]}},
        "b": {"type": "string", "anyOf": [{"pattern": "^x"}, {"maxLength": 1}]},
    }}));
    let check = |object: Value, count: usize| assert_eq!(either.validate(&object, None).len(), count, "{object}");
    check(json!({"a": 7}), 0);
    check(json!({"a": 6}), 1);
    check(json!({"a": 3}), 2);
    check(json!({"b": "xyz"}), 0);
    check(json!({"b": "yz"}), 2);
}

#[test]
fn schemas_must_be_structural() {
    let check = |value: Value, expected: &[&str]| {
        let found = structural::validate(&schema(value), &Path::new("s"));
        assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
    };
    check(json!({"type": "object", "properties": {"a": {"type": "string"}}}), &[]);
    check(json!({"x-kubernetes-preserve-unknown-fields": true, "type": "object"}), &[]);
    check(json!({}), &["s.type: Required value: must not be empty at the root"]);
    check(
        json!({"type": "object", "properties": {"a": {}}}),
        &["s.properties[a].type: Required value: must not be empty for specified object fields"],
    );
    check(
        json!({"type": "object", "properties": {"a": {"type": "array"}}}),
        &["s.properties[a].items: Required value: must be specified"],
    );
    check(
        json!({"type": "object", "properties": {"a": {"type": "integer", "default": "x"}}}),
        &[r#"s.properties[a].default: Invalid value: "string":  in body must be of type integer: "string""#],
    );
    check(
        json!({"type": "object", "properties": {"a": {"type": "string", "anyOf": [{"type": "string"}]}}}),
        &["s.properties[a].anyOf[0].type: Forbidden: must be empty to be structural"],
    );
    check(
        json!({"type": "object", "anyOf": [{"properties": {"b": {"minimum": 1}}}]}),
        &["s.properties[b]: Required value: because it is defined in s.anyOf[0].properties[b]"],
    );
    let either = json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]});
    check(json!({"type": "object", "properties": {"a": either}}), &[]);
    let keyed = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
        "items": {"type": "object", "properties": {"k": {"type": "string"}}}});
    let why = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
    check(
        json!({"type": "object", "properties": {"a": keyed}}),
        &[&format!("s.properties[a].items.properties[k].default: Required value: {why}")],
    );
}

/// The messages of the rules that an object breaks; `spec` is of that schema.
fn broken(spec: Value, new: Value, old: Option<Value>) -> String {
    let custom = custom(json!({"type": "object", "properties": {"spec": spec}}));
    let old = old.map(object);
    let found: Vec<_> = custom.validate(&object(new), old.as_ref()).iter().map(ToString::to_string).collect();
    found.join("; ")
}

#[test]
fn rules_see_values_of_the_schemas_types() {
    let check = |schema: Value, rule: &str, value: Value, expected: bool| {
        let mut schema = schema;
        schema["x-kubernetes-validations"] = json!([{"rule": rule}]);
        let spec = json!({"type": "object", "properties": {"x": schema}});
        assert_eq!(broken(spec, json!({"x": value}), None).is_empty(), expected, "{rule} {value}");
    };
    let text = || json!({"type": "string"});
    check(text(), "self.size() <= 4", json!("über"), true);
    let either = || json!({"x-kubernetes-int-or-string": true});
    check(either(), "type(self) == int ? self > 0 : self != ''", json!(0), false);
    check(either(), "type(self) == int ? self > 0 : self != ''", json!("a"), true);
    check(json!({"type": "number"}), "type(self) == double && self / 2.0 == 1.5", json!(3), true);
    check(
        json!({"type": "string", "format": "date-time"}),
        "self.getFullYear() == 2020",
        json!("2020-01-01T00:00:00Z"),
        true,
    );
    check(json!({"type": "string", "format": "duration"}), "self.getMinutes() == 90", json!("90m"), true);
    let named = json!({"type": "object", "properties": {"a-b": {"type": "integer"}, "namespace": {"type": "string"}}});
    let open =
        json!({"type": "object", "properties": {"v": {"type": "object", "properties": {"a": {"type": "string"}}}}});
    check(open, "self.?v.?a.orValue('x') == 'x'", json!({}), true);
    check(named, "self.a__dash__b == 1 && self.__namespace__ == 'x'", json!({"a-b": 1, "namespace": "x"}), true);
}

#[test]
fn what_was_before_is_found_by_its_key() {
    let list = |rule: Value| {
        json!({"type": "object", "properties": {"m": {"type": "array", "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object", "required": ["k"], "properties": {
            "k": {"type": "string"}, "v": {"type": "integer", "x-kubernetes-validations": [rule]}}}}}})
    };
    let grows = || list(json!({"rule": "self >= oldSelf", "message": "no shrink"}));
    let old = || Some(json!({"m": [{"k": "a", "v": 5}, {"k": "b", "v": 1}]}));
    let moved = json!({"m": [{"k": "b", "v": 2}, {"k": "a", "v": 6}, {"k": "c", "v": 0}]});
    assert_eq!(broken(grows(), moved, old()), "");
    let less = json!({"m": [{"k": "b", "v": 2}, {"k": "a", "v": 4}]});
    assert_eq!(broken(grows(), less, old()), "spec.m[1].v: Invalid value: 4: no shrink");
}

#[test]
fn an_old_self_may_be_optional() {
    let rule = json!({"rule": "oldSelf.hasValue() ? oldSelf.value() == self : self != 'x'", "optionalOldSelf": true,
        "messageExpression": "'not ' + self", "fieldPath": ".here", "reason": "FieldValueForbidden"});
    let spec = || json!({"type": "object", "properties": {"a": {"type": "string", "x-kubernetes-validations": [rule.clone()]}}});
    let a = |text: &str| json!({"a": text});
    assert_eq!(broken(spec(), a("y"), None), "");
    assert_eq!(broken(spec(), a("x"), None), "spec.a.here: Forbidden: not x");
    assert_eq!(broken(spec(), a("z"), Some(a("y"))), "spec.a.here: Forbidden: not z");
}

#[test]
fn rules_hold_for_an_object_and_between_two() {
    let custom = custom(json!({"type": "object", "properties": {"spec": {
        "type": "object",
        "properties": {"min": {"type": "integer"}, "max": {"type": "integer"}, "name": {"type": "string",
            "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "name is immutable"}]}},
        "x-kubernetes-validations": [{"rule": "self.min <= self.max"}],
    }}}));
    let check = |new: Value, old: Option<Value>, expected: &str| {
        let old = old.map(object);
        let found: Vec<_> = custom.validate(&object(new), old.as_ref()).iter().map(ToString::to_string).collect();
        assert_eq!(found.join("; "), expected);
    };
    check(json!({"min": 1, "max": 2}), None, "");
    check(json!({"min": 3, "max": 2}), None, "spec: Invalid value: failed rule: self.min <= self.max");
    let named = |name: &str| json!({"min": 1, "max": 2, "name": name});
    check(named("a"), None, "");
    check(named("a"), Some(named("a")), "");
    check(named("b"), Some(named("a")), r#"spec.name: Invalid value: "b": name is immutable"#);
    let broken = schema(json!({"type": "object", "x-kubernetes-validations": [{"rule": "self.("}]}));
    assert_eq!(structural::validate(&broken, &Path::new("s")).len(), 1);
}

#[test]
fn a_null_and_a_large_number_are_judged_exactly() {
    let of = |field: Value| custom(json!({"type": "object", "properties": {"spec": field}}));
    let fits = |field: &Custom, value: Value| field.validate(&object(value), None).is_empty();
    let among = |values: Value| of(json!({"type": "string", "nullable": true, "enum": values}));
    assert!(!fits(&among(json!(["a"])), Value::Null) && fits(&among(json!(["a", null])), Value::Null));
    let bounded = of(json!({"type": "integer", "maximum": 1_i64 << 53}));
    assert!(fits(&bounded, json!(1_i64 << 53)) && !fits(&bounded, json!((1_i64 << 53) + 1)));
}

#[test]
fn the_patterns_of_a_schema_are_bounded_together() {
    let faults = |distinct: usize| {
        let field = |n: usize| (format!("f{n}"), json!({"type": "string", "pattern": format!("^a{}$", n % distinct)}));
        let properties: Value = (0..1100).map(field).collect();
        structural::validate(&schema(json!({"type": "object", "properties": properties})), &Path::new("s"))
    };
    assert!(faults(1100).to_string().contains("take more than 128 MiB") && faults(10).is_empty());
}

#[test]
fn a_long_property_name_is_cut_in_the_paths_below_it() {
    let name = "n".repeat(100_000);
    let mut root = json!({"type": "object"});
    root["properties"][&name] = json!({"type": "object", "properties": {"a": {"type": "string", "pattern": "("}}});
    let error = Subschema::root(&schema(root), &mut Default::default()).expect_err("the pattern is invalid");
    assert_eq!(error.path, format!("{}.a", api::field::shortened(&name)));
}

#[test]
fn quick_validation_passes_only_small_cheap_and_valid_objects() {
    let with = |spec: Value| custom(json!({"type": "object", "properties": {"spec": spec}}));
    let rules = json!([{"rule": "self.all(a, self.all(b, a + b >= 0)) || self[0] == 1"}]);
    let pairs =
        with(json!({"type": "array", "items": {"type": "integer", "maximum": 9}, "x-kubernetes-validations": rules}));
    let text = with(json!({"type": "string"}));
    let branching = with(json!({"type": "string", "allOf": vec![json!({"minLength": 1}); 300]}));
    for (schema, spec, expected) in [
        (&pairs, json!([1, 2]), (true, true)),
        (&pairs, json!([-1]), (false, false)),
        (&pairs, json!([10]), (false, false)),
        (&pairs, json!(vec![1; 150]), (false, true)),
        (&text, json!("x".repeat(10_000)), (false, true)),
        (&branching, json!("x"), (false, true)),
    ] {
        let object = object(spec);
        assert_eq!(
            (schema.is_valid_within_budget(&object, None), schema.validate(&object, None).is_empty()),
            expected,
            "{object}"
        );
    }
}

/// Returns a deferred schema, and the count of its loads.
fn deferred(value: Value) -> Result<(Custom, Arc<AtomicUsize>), BadSchema> {
    let (given, loads) = (schema(value), Arc::new(AtomicUsize::new(0)));
    let (copy, count) = (given.clone(), loads.clone());
    let load = move || {
        count.fetch_add(1, Ordering::Relaxed);
        Ok(copy.clone())
    };
    Ok((Custom::new_lazy(Gvk::new("stable.example.com", "v1", "CronTab"), Some(&given), load)?, loads))
}

#[test]
fn a_deferred_schema_is_checked_at_once_and_compiled_on_first_use() {
    let with_pattern =
        |pattern: &str| json!({"type": "object", "properties": {"a": {"type": "string", "pattern": pattern}}});
    assert_eq!(deferred(with_pattern("(")).expect_err("an invalid pattern").path, "a");
    let (custom, loads) = deferred(with_pattern("^b$")).expect("a valid schema");
    assert_eq!(loads.load(Ordering::Relaxed), 0);
    let is_valid = |a: &str| custom.validate(&json!({"a": a}), None).is_empty();
    assert_eq!((is_valid("b"), is_valid("c"), loads.load(Ordering::Relaxed)), (true, false, 1));
}

#[test]
fn only_a_full_validation_parses_a_rule() {
    let positive = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "self > 0"}]});
    let (custom, _) =
        deferred(json!({"type": "object", "properties": {"a": positive, "b": positive}})).expect("a valid schema");
    let is_quick = |object: Value| custom.is_valid_within_budget(&object, None);
    assert_eq!([json!({}), json!({"a": 1}), json!({"a": 0})].map(is_quick), [true, false, false]);
    assert!(custom.validate(&json!({"a": 0}), None).to_string().contains("failed rule: self > 0"));
    assert_eq!([json!({"a": 1}), json!({"a": 0}), json!({"b": 1})].map(is_quick), [true, false, false]);
}

#[test]
fn equal_parts_of_a_schema_share_memory_and_similar_ones_do_not() {
    let part = |most: u8| json!({"type": "object", "properties": {"n": {"type": "integer", "maximum": most}}});
    let spec = json!({"type": "object", "properties": {"a": part(1), "b": part(2), "c": part(1)}});
    let custom = custom(json!({"type": "object", "properties": {"spec": spec}}));
    let errors = custom.validate(&object(json!({"a": {"n": 2}, "b": {"n": 2}, "c": {"n": 2}})), None);
    assert_eq!(Vec::from_iter(errors.iter().map(|error| error.path.as_str())), ["spec.a.n", "spec.c.n"]);
    let [a, b, c] = ["a", "b", "c"].map(|name| {
        let subschema = custom.root().member("spec").and_then(|spec| spec.member(name)?.member("n")).expect("declared");
        let node = &custom.node().field("spec").and_then(|spec| spec.node.field(name)).expect("declared").node;
        assert!(node.definition().is_none());
        (std::ptr::from_ref(subschema), std::ptr::from_ref(node.resolve()))
    });
    assert!(a == c && a.0 != b.0 && a.1 != b.1);
}
