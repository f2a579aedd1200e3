//! Every row of the resource table through every verb, in every encoding.

use std::time::Duration;

use api::table::{Resource, Sub, Table, Verbs};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::encodings::raw;
use crate::harness::{Client, Harness};
use crate::samples::{name, samples};
use crate::watches::Events;

const PATIENCE: Duration = Duration::from_secs(20);
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

struct Walk<'a> {
    c: &'a Client,
    row: &'a Resource,
    name: &'static str,
    list: String,
    one: String,
    sample: Value,
}

impl<'a> Walk<'a> {
    fn new(c: &'a Client, row: &'a Resource, mut sample: Value) -> Self {
        let name = name(&row.kind);
        let root = if row.group.is_empty() { "/api" } else { "/apis" };
        let namespace = if row.namespaced() { "/namespaces/default" } else { "" };
        let list = format!("{root}/{}{namespace}/{}", row.api_version(), row.plural);
        sample["apiVersion"] = row.api_version().into();
        sample["kind"] = row.kind.as_ref().into();
        sample["metadata"] = json!({"name": name, "labels": {"walk": "yes"}});
        Walk { c, row, name, one: format!("{list}/{name}"), list, sample }
    }

    async fn expect(&self, what: &str, answer: impl Future<Output = (u16, Value)>, code: u16) -> Value {
        let (found, body) = answer.await;
        assert_eq!(found, code, "{what} of {} {}: {body}", self.row.api_version(), self.row.kind);
        body
    }

    async fn create(&self) -> Value {
        let made = self.expect("create", self.c.post(&self.list, &self.sample), 201).await;
        assert_eq!((&made["kind"], &made["metadata"]["name"]), (&self.sample["kind"], &json!(self.name)));
        assert!(made["metadata"]["uid"].is_string() && made["metadata"]["managedFields"].is_array(), "{made}");
        made
    }

    async fn dry(&self) {
        let (deadline, path) = (Instant::now() + PATIENCE, format!("{}?dryRun=All", self.list));
        // The APIService of a CRD's group is deleted shortly after the CRD.
        while self.c.get(&self.one).await.0 != 404 {
            assert!(Instant::now() < deadline, "{} is there already", self.one);
        }
        self.expect("dry create", self.c.post(&path, &self.sample), 201).await;
        self.expect("get of nothing", self.c.get(&self.one), 404).await;
    }

    /// Retries, because other writers may update the object concurrently.
    async fn update(&self) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let mut object = self.expect("get", self.c.get(&self.one), 200).await;
            object["metadata"]["labels"]["updated"] = "yes".into();
            match self.c.put(&self.one, &object).await {
                (409, _) if Instant::now() < deadline => {}
                (code, body) => {
                    assert_eq!((code, &body["metadata"]["labels"]["updated"]), (200, &json!("yes")), "{body}");
                    return;
                }
            }
        }
    }

    async fn patch(&self) {
        let label = |name: &str| json!({"metadata": {"labels": {name: "yes"}}});
        for kind in ["merge", "strategic-merge"] {
            self.expect(kind, self.c.patch(&self.one, kind, &label(kind)), 200).await;
        }
        let add = json!([{"op": "add", "path": "/metadata/labels/json", "value": "yes"}]);
        self.expect("json", self.c.patch(&self.one, "json", &add), 200).await;
        let mut applied = label("applied");
        (applied["apiVersion"], applied["kind"]) = (self.sample["apiVersion"].clone(), self.sample["kind"].clone());
        let path = format!("{}?fieldManager=walk", self.one);
        let (body, content_type) = (applied.to_string().into_bytes(), "application/apply-patch+yaml");
        let done = self.expect("apply", self.c.send(http::Method::PATCH, &path, content_type, body), 200).await;
        for name in ["merge", "strategic-merge", "json", "applied", "updated"] {
            assert_eq!(done["metadata"]["labels"][name], "yes", "{done}");
        }
        if self.row.has_subresource(Sub::Status) {
            let status = format!("{}/status", self.one);
            self.expect("get of the status", self.c.get(&status), 200).await;
            self.expect("patch of the status", self.c.patch(&status, "merge", &json!({"status": {}})), 200).await;
            self.apply_metadata_to_status(&status).await;
        }
    }

    /// A manager owns a label or annotation exactly if the status endpoint lets it set one.
    async fn apply_metadata_to_status(&self, path: &str) {
        let metadata = json!({"labels": {"status": "yes"}, "annotations": {"status": "yes"}});
        let config =
            json!({"apiVersion": self.sample["apiVersion"], "kind": self.sample["kind"], "metadata": metadata});
        let (path, body) = (format!("{path}?fieldManager=status"), config.to_string().into_bytes());
        let applied = self.c.send(http::Method::PATCH, &path, "application/apply-patch+yaml", body);
        let applied = self.expect("apply to the status", applied, 200).await;
        let owned = crate::apply::owned(&applied, "status", "status");
        for field in ["labels", "annotations"] {
            let is_set = applied["metadata"][field]["status"] == "yes";
            assert_eq!(owned["f:metadata"][format!("f:{field}")]["f:status"].is_object(), is_set, "{applied}");
            assert!(!is_set || self.row.kind != "CustomResourceDefinition", "{applied}");
        }
    }

    async fn list(&self) {
        let path = format!("{}?labelSelector=walk%3Dyes", self.list);
        let list = self.expect("list", self.c.get(&path), 200).await;
        let names: Vec<&str> =
            list["items"].as_array().into_iter().flatten().filter_map(|i| i["metadata"]["name"].as_str()).collect();
        assert_eq!((list["kind"].as_str(), &names[..]), (Some(self.row.list_kind().as_str()), &[self.name][..]));
        let (code, _, table) = raw(self.c, &path, TABLE).await;
        let table: Value = serde_json::from_slice(&table).expect("JSON");
        assert!(
            code == 200 && table["kind"] == "Table" && table["columnDefinitions"][0]["name"].is_string(),
            "{table}"
        );
        assert_eq!(table["rows"][0]["object"]["metadata"]["name"], self.name, "{table}");
        let (code, kind, bytes) = raw(self.c, &path, &format!("{PROTOBUF},application/json")).await;
        assert_eq!((code, kind.as_str()), (200, PROTOBUF), "{}", self.row.kind);
        assert_eq!(protobuf::envelope(&bytes).expect("an envelope").kind, self.row.list_kind());
    }

    /// An object that is read and written back as protobuf stays as it is.
    async fn round_trip(&self) {
        let before = self.expect("get", self.c.get(&self.one), 200).await;
        let (_, _, bytes) = raw(self.c, &self.one, PROTOBUF).await;
        let (code, after) = self.c.send(http::Method::PUT, &self.one, PROTOBUF, bytes).await;
        // The server writes the status of some kinds by itself.
        if code == 409 {
            return Box::pin(self.round_trip()).await;
        }
        assert_eq!(code, 200, "{after}");
        for (name, member) in before.as_object().expect("an object") {
            assert!(matches!(name.as_str(), "metadata" | "status") || after[name] == *member, "{before}\n{after}");
        }
    }

    async fn watch(&self) {
        let list = self.expect("list", self.c.get(&self.list), 200).await;
        let revision = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        let selector = format!("fieldSelector=metadata.name%3D{}", self.name);
        let mut events =
            Events::open(self.c, &format!("{}?watch=1&resourceVersion={revision}&{selector}", self.list)).await;
        let seen = json!({"metadata": {"labels": {"seen": "yes"}}});
        self.expect("patch", self.c.patch(&self.one, "merge", &seen), 200).await;
        assert_eq!(events.text().await, format!("MODIFIED {}", self.name));
    }

    /// Removes finalizers, as their controllers would.
    async fn gone(&self) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let (code, mut left) = self.c.get(&self.one).await;
            if code == 404 {
                return;
            }
            assert!(Instant::now() < deadline, "it stays: {left}");
            if self.row.has_subresource(Sub::Finalize) {
                left["spec"]["finalizers"] = json!([]);
                self.c.put(&format!("{}/finalize", self.one), &left).await;
            }
            // The server removes the finalizers of CRDs.
            if left["metadata"]["finalizers"].is_array() && self.row.group != "apiextensions.k8s.io" {
                self.c.patch(&self.one, "merge", &json!({"metadata": {"finalizers": null}})).await;
            }
        }
    }

    async fn all(&self) {
        self.dry().await;
        self.create().await;
        self.update().await;
        self.patch().await;
        self.list().await;
        self.round_trip().await;
        self.watch().await;
        self.expect("dry delete", self.c.delete(&self.one, &json!({"dryRun": ["All"]})), 200).await;
        self.expect("get", self.c.get(&self.one), 200).await;
        let (code, body) = self.c.delete(&self.one, &json!({})).await;
        assert!(code == 200 || code == 202, "delete of {}: {code} {body}", self.row.kind);
        self.gone().await;
        if !self.row.verb_names().contains(&"deletecollection") {
            return;
        }
        self.create().await;
        let all = format!("{}?labelSelector=walk%3Dyes", self.list);
        self.expect("deletecollection", self.c.delete(&all, &json!({})), 200).await;
        self.gone().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_through_every_verb() {
    let h = Harness::with_flags(
        &[&crate::groups::SWITCHED_ON[..], &["--runtime-config=resource.k8s.io/v1beta2=true"]].concat(),
    )
    .await;
    let c = h.admin();
    let table = Table::new(
        api::resources::all()
            .into_iter()
            .chain(api::resources::workload_alpha_kinds())
            .chain(api::resources::dra_beta_kinds()),
    );
    let mut walked = 0;
    for (group, kind, sample) in samples() {
        let rows = table.rows().iter().filter(|row| row.group == group && row.kind == kind);
        for row in rows {
            Box::pin(Walk::new(&c, row, sample.clone()).all()).await;
            walked += 1;
        }
    }
    let stored = table.rows().iter().filter(|row| row.verbs == Verbs::Stored).count();
    assert_eq!(walked, stored, "a kind has no sample");
}
