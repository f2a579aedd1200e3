use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::{apply, elements, field_group, fields, patch};

fn random_object(rng: &mut StdRng, depth: u8) -> Value {
    let mut object = json!({"n": rng.random_range(0..2), "args": vec![rng.random_range(0..2); rng.random_range(1..3)]});
    if depth > 0 && rng.random() {
        object["a/~b"] = random_object(rng, depth - 1);
    }
    for name in ["x", "y", "z"] {
        if depth > 0 && rng.random() {
            let mut item = random_object(rng, depth - 1);
            item["name"] = name.into();
            object["items"] = elements(&object["items"]).cloned().chain([item]).collect();
        }
    }
    object
}

#[test]
fn a_patch_reverts_the_chosen_fields_and_no_others() {
    let mut rng = StdRng::seed_from_u64(1);
    let paths = |fields: Vec<Value>| {
        Vec::from_iter(fields.iter().map(|field| field["path"].as_str().expect("a path").to_owned()))
    };
    for _ in 0..500 {
        let [before, after, later] = [(); 3].map(|()| random_object(&mut rng, 2));
        let all = paths(fields(&before, &after));
        let chosen = Vec::from_iter(all.iter().map(String::as_str).filter(|_| rng.random()));
        let kept = Vec::from_iter(all.iter().filter(|path| !chosen.contains(&path.as_str())).cloned());
        let sorted = |mut paths: Vec<String>| {
            paths.sort();
            paths
        };
        let reverted = apply(&before, &after, &after, &chosen);
        assert_eq!(sorted(paths(fields(&before, &reverted))), sorted(kept), "{before} {after} {chosen:?}");
        assert_eq!(apply(&before, &after, &later, &[]), later);
        for mut current in [after.clone(), later] {
            let target = apply(&before, &after, &current, &chosen);
            let patch: json_patch::Patch = serde_json::from_value(patch(&current, &target)).expect("a JSON patch");
            json_patch::patch(&mut current, &patch).expect("it applies");
            assert_eq!(current, target);
        }
    }
}

#[test]
fn a_patch_fails_if_the_item_has_moved() {
    let list = |items: [(&str, u8); 2]| json!({"c": items.map(|(name, value)| json!({"name": name, "v": value}))});
    let patch = patch(&list([("a", 1), ("b", 1)]), &list([("a", 2), ("b", 1)]));
    let patch: json_patch::Patch = serde_json::from_value(patch).expect("a JSON patch");
    assert!(json_patch::patch(&mut list([("b", 1), ("a", 1)]), &patch).is_err());
}

#[test]
fn fields_that_depend_on_each_other_are_one_unit() {
    for (first, second, is_same) in [
        ("s.volumes[v]", "s.c[a].volumeMounts[v].mountPath", true),
        ("s.c[a].env[X].value", "s.c[a].env[X].valueFrom.secretKeyRef.key", true),
        ("s.c[a].env[X].value", "s.c[a].env[Y].value", false),
        ("s.c[a].resources.limits.cpu", "s.c[a].resources.requests.cpu", true),
        ("s.c[a].resources.limits.cpu", "s.c[a].resources.limits.memory", false),
        ("s.c[a].args[0]", "s.c[a].args[1]", true),
        ("s.rules[0].host", "s.rules[1].host", false),
    ] {
        assert_eq!(field_group(first) == field_group(second), is_same, "{first} {second}");
    }
}
