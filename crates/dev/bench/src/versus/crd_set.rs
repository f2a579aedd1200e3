//! Real CRDs, repeated under other groups to any number.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

const CERTIFICATES: &str = "certificates.cert-manager.io";

/// The CRDs of a directory.
pub struct CrdSet {
    /// Sorted by name.
    crds: Vec<Value>,
    /// The position of cert-manager's Certificate.
    certificate: usize,
}

/// One copy of a CRD.
pub struct Crd<'a> {
    original: &'a Value,
    group: String,
}

impl CrdSet {
    /// Reads the CRDs in all YAML files of a directory, and ignores other objects.
    pub fn read(dir: &Path) -> Result<Self> {
        let mut objects = Vec::new();
        for file in std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml") {
                let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
                let parsed = serde_saphyr::from_multiple::<Value>(&text);
                objects.extend(parsed.with_context(|| format!("invalid YAML in {}", path.display()))?);
            }
        }
        Self::new(objects)
    }

    fn new(mut crds: Vec<Value>) -> Result<Self> {
        let name = |crd: &Value| text(&crd["metadata"]["name"]).to_owned();
        crds.retain(|object| object["kind"] == "CustomResourceDefinition");
        crds.sort_by_cached_key(name);
        crds.dedup_by_key(|crd| name(crd));
        for crd in &crds {
            ensure!(version(crd).is_some(), "the CRD {} does not serve a storage version", name(crd));
        }
        let certificate = crds.iter().position(|crd| name(crd) == CERTIFICATES);
        Ok(Self { certificate: certificate.with_context(|| format!("the CRD {CERTIFICATES} is missing"))?, crds })
    }

    pub fn len(&self) -> usize {
        self.crds.len()
    }

    /// Returns CRD number `n`. Any [`Self::len`] consecutive numbers have each original once.
    pub fn get(&self, n: usize) -> Crd<'_> {
        let original = &self.crds[n % self.len()];
        Crd { original, group: format!("copy{}.{}", n / self.len(), text(&original["spec"]["group"])) }
    }

    /// Returns the Certificate CRDs among the first `count`.
    pub fn certificates(&self, count: usize) -> Vec<Crd<'_>> {
        (self.certificate..count).step_by(self.len()).map(|n| self.get(n)).collect()
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn version(crd: &Value) -> Option<&Value> {
    crd["spec"]["versions"].as_array()?.iter().find(|version| version["storage"] == true && version["served"] == true)
}

impl Crd<'_> {
    fn version(&self) -> &Value {
        version(self.original).expect("checked when the set was read")
    }

    pub fn plural(&self) -> &str {
        text(&self.original["spec"]["names"]["plural"])
    }

    pub fn api_version(&self) -> String {
        format!("{}/{}", self.group, text(&self.version()["name"]))
    }

    /// Returns the path of its objects, in the default namespace if they have one.
    pub fn collection(&self) -> String {
        let scope = if self.original["spec"]["scope"] == "Namespaced" { "namespaces/default/" } else { "" };
        format!("/apis/{}/{scope}{}", self.api_version(), self.plural())
    }

    /// Returns the CRD itself. It has no conversion webhook, because no operator runs.
    pub fn manifest(&self) -> Value {
        let mut crd = self.original.clone();
        crd["metadata"]["name"] = format!("{}.{}", self.plural(), self.group).into();
        crd["spec"]["group"] = self.group.clone().into();
        crd["spec"]["conversion"] = json!({"strategy": "None"});
        crd
    }

    /// Returns an object with only the required fields. Patterns and rules may still reject it.
    pub fn object(&self, name: &str) -> Value {
        let mut object = minimal_value(&self.version()["schema"]["openAPIV3Schema"]);
        if !object.is_object() {
            object = json!({});
        }
        object["apiVersion"] = self.api_version().into();
        object["kind"] = self.original["spec"]["names"]["kind"].clone();
        object["metadata"] = json!({"name": name});
        object
    }
}

fn minimal_value(schema: &Value) -> Value {
    if let Some(given) = schema.get("default").or_else(|| schema["enum"].get(0)) {
        return given.clone();
    }
    match text(&schema["type"]) {
        "object" => {
            let required = schema["required"].as_array().into_iter().flatten().map(text);
            required.map(|name| (name, minimal_value(&schema["properties"][name]))).collect()
        }
        "array" => (0..schema["minItems"].as_u64().unwrap_or(0)).map(|_| minimal_value(&schema["items"])).collect(),
        "string" => "example".into(),
        "boolean" => true.into(),
        _ => 1.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crd(plural: &str, group: &str) -> Value {
        let spec = json!({"type": "object", "required": ["mode", "names"], "properties": {
            "mode": {"type": "string", "enum": ["a", "b"]}, "optional": {"type": "string"},
            "names": {"type": "array", "minItems": 1, "items": {"type": "string"}},
        }});
        let schema = json!({"openAPIV3Schema": {"type": "object", "required": ["spec"], "properties": {"spec": spec}}});
        let versions = json!([{"name": "v0"}, {"name": "v1", "served": true, "storage": true, "schema": schema}]);
        json!({"kind": "CustomResourceDefinition", "metadata": {"name": format!("{plural}.{group}")},
            "spec": {"group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": "K"}, "versions": versions}})
    }

    #[test]
    fn copies_get_their_own_groups() {
        let objects = vec![crd("certificates", "cert-manager.io"), json!({"kind": "Service"}), crd("as", "b.io")];
        let set = CrdSet::new(objects).expect("it has Certificates");
        let names = [0, 1, 2].map(|n| set.get(n).manifest()["metadata"]["name"].clone());
        assert_eq!(names, ["as.copy0.b.io", "certificates.copy0.cert-manager.io", "as.copy1.b.io"]);
        let certificates = set.certificates(5);
        assert_eq!(certificates.len(), 2);
        assert_eq!(certificates[1].collection(), "/apis/copy1.cert-manager.io/v1/namespaces/default/certificates");
        assert_eq!(set.get(0).object("x")["spec"], json!({"mode": "a", "names": ["example"]}));
        assert!(CrdSet::new(vec![crd("as", "b.io")]).is_err());
    }
}
