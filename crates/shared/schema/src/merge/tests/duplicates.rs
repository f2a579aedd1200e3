//! Handwritten patches of lists with repeated merge keys. The API server's tests cover those that kubectl computes.

use super::*;

fn patched(kind: &str, live: &Value, patch: &Value) -> Result<(Value, Vec<String>), MergeError> {
    let node = Schemas::builtin().kind("", "v1", kind).expect("a known kind");
    strategic_merge(live, patch, node, false)
}

#[test]
fn ports_are_told_apart_by_protocol() {
    let [tcp, udp] = ["TCP", "UDP"].map(|protocol| json!({"port": 53, "protocol": protocol}));
    let with = |port: &Value, field: &str, value: &str| {
        let mut port = port.clone();
        port[field] = value.into();
        port
    };
    let (named, bare) = (with(&udp, "name", "a"), json!({"port": 53}));
    for (live, patch, expected, warnings) in [
        (json!([tcp]), json!([bare, udp]), json!([tcp, udp]), 0),
        (json!([tcp, udp]), json!([named]), json!([tcp, named]), 0),
        (json!([tcp, udp]), json!([with(&udp, PATCH, "delete")]), json!([tcp]), 0),
        (json!([tcp, udp]), json!([udp, {PATCH: "replace"}]), json!([udp]), 0),
        (json!([udp, tcp]), json!([with(&bare, "name", "a")]), json!([udp, with(&tcp, "name", "a")]), 1),
        (json!([tcp, udp]), json!([with(&bare, PATCH, "delete")]), json!([]), 1),
        (json!([tcp]), json!([udp]), json!([udp]), 1),
        (json!([tcp]), json!([with(&udp, PATCH, "replace")]), json!([]), 1),
    ] {
        let [live, patch, expected] = [live, patch, expected].map(|ports| json!({"spec": {"ports": ports}}));
        let (merged, found) = patched("Service", &live, &patch).expect("a valid patch");
        assert_eq!((merged, found.len()), (expected, warnings), "{patch}: {found:?}");
    }
}

#[test]
fn entries_that_must_be_unique_are_merged_with_a_warning() {
    let mounts = |mounts: Value| pod(json!([{"name": "c", "volumeMounts": mounts}]));
    let [a, b] = ["a", "b"].map(|name| json!({"name": name, "mountPath": "/x"}));
    let warning = r#"spec.containers[0].volumeMounts: entries with the same mountPath "/x" were merged into one"#;
    let expected = (mounts(json!([b])), vec![warning.to_owned()]);
    assert_eq!(patched("Pod", &mounts(json!([a])), &mounts(json!([a, b]))), Ok(expected));
}

#[test]
fn random_patches_lose_no_entry_without_a_warning() {
    let mut seed = 62_u64;
    let mut below = move |bound: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % bound
    };
    for round in 0..3000 {
        let [live, mut entries, order]: [Vec<Value>; 3] = [(); 3].map(|()| {
            (0..below(5)).map(|_| json!({"ip": below(3).to_string(), "hostnames": [below(99).to_string()]})).collect()
        });
        entries.iter_mut().filter(|_| below(5) == 0).for_each(|entry| entry[PATCH] = "delete".into());
        let mut patch = json!({"spec": {"hostAliases": entries}});
        if round % 2 == 0 {
            patch["spec"]["$setElementOrder/hostAliases"] = order.into();
        }
        let (merged, warnings) = match patched("Pod", &json!({"spec": {"hostAliases": live}}), &patch) {
            Err(MergeError::Order { .. }) if round % 2 == 0 => continue,
            result => result.expect("a valid patch"),
        };
        let merged = merged["spec"]["hostAliases"].as_array().expect("a list");
        assert!(merged.iter().all(|entry| entry["ip"].is_string() && entry.get(PATCH).is_none()), "{merged:?}");
        let untouched = live.iter().filter(|entry| entries.iter().all(|other| other["ip"] != entry["ip"]));
        let mut kept =
            untouched.chain(entries.iter().filter(|entry| entry.get(PATCH).is_none() && warnings.is_empty()));
        assert!(kept.all(|entry| merged.contains(entry)), "{live:?} + {patch} = {merged:?}");
    }
}
