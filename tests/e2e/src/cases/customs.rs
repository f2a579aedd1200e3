//! Kinds that a CustomResourceDefinition brings, with the tools that people use.

use std::time::Duration;

use anyhow::ensure;

use crate::cluster::{Cluster, contains, eventually};

const PATIENCE: Duration = Duration::from_secs(60);

const DEFINITION: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: tides.sea.example.com
spec:
  group: sea.example.com
  scope: Namespaced
  names: {plural: tides, kind: Tide, shortNames: [td]}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            description: What the water should do.
            required: [level]
            properties:
              level: {type: integer, description: "Metres above the chart.", minimum: 0}
              name: {type: string, default: spring}
            x-kubernetes-validations:
            - {rule: "self.level < 20", message: "no tide is that high"}
    additionalPrinterColumns:
    - {name: Level, type: integer, jsonPath: .spec.level}
"#;

fn tide(name: &str, namespace: &str, level: i32) -> String {
    format!(
        "apiVersion: sea.example.com/v1\nkind: Tide\nmetadata: {{name: {name}, namespace: {namespace}}}\n\
         spec: {{level: {level}}}\n"
    )
}

pub fn a_kind_of_ones_own(c: &Cluster) -> anyhow::Result<()> {
    c.apply(DEFINITION)?;
    c.k("wait --for=condition=Established crd/tides.sea.example.com --timeout=30s")?;
    eventually(PATIENCE, || c.apply(&tide("high", "default", 7)))?;
    contains(&c.k("get td")?, &["NAME", "LEVEL", "high", "7"])?;
    contains(&c.k("get tide high -o jsonpath={.spec.name}")?, &["spring"])?;
    contains(&c.k("explain tide.spec")?, &["What the water should do.", "level", "<integer> -required-"])?;
    let refused = |level: i32, words: &str| {
        let output = c.feed(&["apply"], &tide("bad", "default", level))?;
        contains(&String::from_utf8_lossy(&output.stderr), &[words])
    };
    refused(-1, "should be greater than or equal to 0")?;
    refused(21, "no tide is that high")?;

    // What it owns goes with it, and it goes with its namespace.
    let uid = c.k("get tide high -o jsonpath={.metadata.uid}")?;
    let owner = format!("{{apiVersion: sea.example.com/v1, kind: Tide, name: high, uid: {}}}", uid.trim());
    c.apply(&format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: foam, ownerReferences: [{owner}]}}\n"))?;
    c.k("delete tide high")?;
    eventually(PATIENCE, || c.refused(&["get", "configmap", "foam"]))?;
    c.k("create namespace bay")?;
    c.apply(&tide("low", "bay", 1))?;
    c.k("delete namespace bay --timeout=60s")?;
    let left = c.k("get tides -A -o name")?;
    ensure!(left.trim().is_empty(), "{left}");

    outlives_its_first_version(c)?;
    c.k("delete crd tides.sea.example.com --timeout=30s")?;
    // kubectl still knows the kind from its cache, the server does not.
    contains(&c.refused(&["get", "tides"])?, &["(NotFound)", "the server could not find the requested resource"])?;
    contains(
        &c.refused(&["get", "--raw", "/apis/sea.example.com/v2/tides"])?,
        &["(NotFound)", "the server could not find the requested resource"],
    )
}

/// Garbage is collected and quotas are counted in the version that is left.
fn outlives_its_first_version(c: &Cluster) -> anyhow::Result<()> {
    c.k("create namespace cove")?;
    c.k("-n cove create quota tides --hard=count/tides.sea.example.com=5")?;
    let used = |count| c.await_json("-n cove quota tides", "{.status.used.*}", count);
    used("0")?;
    c.apply(&tide("neap", "cove", 1))?;
    used("1")?;
    let next = "  - {name: v2, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}\n";
    c.apply(&(DEFINITION.replace(": true", ": false") + next))?;
    let path = "/apis/sea.example.com/v2/namespaces/cove/tides/neap";
    eventually(PATIENCE, || c.k(&format!("delete --raw {path}?propagationPolicy=Foreground")))?;
    eventually(PATIENCE, || c.refused(&["get", "--raw", path]))?;
    used("0")
}
