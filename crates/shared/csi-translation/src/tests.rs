use k8s_openapi::api::core::v1::{PersistentVolume, Volume};
use serde_json::{Value, from_value, json};

use crate::translate::{inline, translate_pv};

/// Each line has a PV or a pod's volume, and the spec that upstream v1.36 translates it to, or null for an error.
#[test]
fn translations_match_upstream() {
    for line in include_str!("../testdata/translations.jsonl").lines() {
        let mut case: Value = serde_json::from_str(line).expect("JSON");
        let translated = if case["pv"].is_object() {
            let volume: PersistentVolume = from_value(case["pv"].take()).expect("a PV");
            translate_pv(&volume).map(|volume| volume.into_owned().spec)
        } else {
            inline(&from_value(case["inline"].take()).expect("a volume"), "ns")
        };
        let expected = (!case["spec"].is_null()).then_some(&case["spec"]);
        assert_eq!(translated.ok().map(|spec| json!(spec)).as_ref(), expected, "{line}");
    }
}

#[test]
fn other_volumes_are_not_translated() {
    let volume: PersistentVolume = from_value(json!({"spec": {"hostPath": {"path": "/a"}}})).expect("a PV");
    assert_eq!(translate_pv(&volume).as_deref(), Ok(&volume));
    assert_eq!(inline(&Volume::default(), "ns"), Ok(None));
}
