//! The text of the documents in the ConfigMap `kubeadm-config`.
//!
//! Add-ons search it for lines as upstream writes them. Calico takes all that follows `podSubnet: `, including quotes.

use features::Version;
use serde_json::Value;

const VERSION_KEY: &str = "kubernetesVersion";

/// Renders a configuration document as upstream's kubeadm stores it.
pub fn render(document: &Value) -> String {
    let mut document = document.clone();
    if document["kind"] == "ClusterConfiguration" {
        document["kubernetesVersion"] = version().into();
    }
    let mut text = crate::yaml::render(&document);
    for field in ["podSubnet", "serviceSubnet"] {
        if let Some(cidrs) = document["networking"][field].as_str() {
            text = text.replace(&format!(" {field}: \"{cidrs}\"\n"), &format!(" {field}: {cidrs}\n"));
        }
    }
    text
}

/// Converts a stored document from the JSON of earlier releases to YAML, and sets a `ClusterConfiguration`'s version.
///
/// In YAML, which may have comments, only that line changes.
pub fn with_version(text: &str, version: Version) -> String {
    let text = serde_json::from_str(text).map_or_else(|_| text.to_owned(), |document| render(&document));
    let wanted = format!("{VERSION_KEY}: v{version}.0");
    let is_version = |line: &str| line.strip_prefix(VERSION_KEY).is_some_and(|rest| rest.starts_with(':'));
    let lines = text.split_inclusive(['\n', '\r']);
    if version != Version::default() && !lines.clone().any(is_version) {
        // Someone has removed the line, or has written the document in flow style.
        let document = daemon::config::yaml::<Value>(&text).ok().filter(Value::is_object);
        return document.map_or(text, |mut document| {
            document[VERSION_KEY] = format!("v{version}.0").into();
            crate::yaml::render(&document)
        });
    }
    lines
        .flat_map(|line| if is_version(line) { [&*wanted, &line[line.trim_end().len()..]] } else { [line, ""] })
        .collect()
}

/// Returns the version of a stored `ClusterConfiguration`: 1.36 if it names none or an older one. A newer one fails.
pub fn version_in(text: &str) -> Result<Version, String> {
    let document = daemon::config::yaml::<Value>(text).unwrap_or_default();
    let named = document[VERSION_KEY].as_str().unwrap_or_default();
    let minor = named.split('.').nth(1).and_then(|minor| minor.parse::<u32>().ok());
    if minor > Some(Version::default().minor()) { named.parse() } else { Ok(Version::default()) }
}

/// The Kubernetes version that [`render`] writes.
pub fn version() -> &'static str {
    daemon::VERSION.split('+').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_version_is_read_and_replaced_in_every_format() {
        let rendered = render(&json!({"kind": "ClusterConfiguration"}));
        for text in
            [&rendered, r#"{"kind": "ClusterConfiguration"}"#, "kind: a\n", "{a: b}", "kubernetesVersion: v1.34.1\r\n"]
        {
            let moved = with_version(text, Version::V1_37);
            let back = with_version(&moved, Version::V1_36);
            assert_eq!([text, &moved, &back].map(|it| version_in(it).map(Version::minor)), [Ok(36), Ok(37), Ok(36)]);
        }
        assert_eq!(
            with_version("# a\nkubernetesVersion: x\nb: c\n", Version::V1_37),
            "# a\nkubernetesVersion: v1.37.0\nb: c\n"
        );
        assert!(version_in("kubernetesVersion: v1.38.0").is_err());
    }

    #[test]
    fn strings_that_look_like_other_types_stay_strings() {
        let long = "a  b ".repeat(40);
        for text in
            ["", "on", "N", "~", "null", "0644", "1e3", "0x1f", "1_000", "0%", "*,a", "::", "a: b", "a\n", &long]
        {
            let document = json!({"kind": "KubeletConfiguration", "a": text, "b": [text], "c": {}, "d": []});
            assert_eq!(daemon::config::yaml::<Value>(&render(&document)).expect("valid"), document);
        }
    }
}
