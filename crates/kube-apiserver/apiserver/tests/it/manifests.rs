//! Admission webhooks and policies from `staticManifestsDir`, and the resources that webhooks do not see.

use std::fs;
use std::os::unix::fs::symlink;

use http::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Client, Harness, config_map, until};
use crate::metrics::sum;
use crate::mock_server::file;
use crate::policies::{about, bind, validate};
use crate::webhooks::Hooks;

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const V1_37: &str = "--emulated-version=1.37";
const METRICS: &str = "apiserver_manifest_admission_config_controller";

fn directory() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// Writes an AdmissionConfiguration into `dir` and returns the flag that names it.
fn configure(dir: &TempDir, plugins: &[(&str, &std::path::Path)]) -> String {
    let entry = |&(name, manifests): &(&str, &std::path::Path)| {
        let kind = format!("{}Configuration", if name.ends_with("Webhook") { "WebhookAdmission" } else { name });
        json!({"name": name, "configuration":
            {"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "staticManifestsDir": manifests}})
    };
    let configuration = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
        "plugins": Vec::from_iter(plugins.iter().map(entry))});
    format!("--admission-control-config-file={}", file(dir, "admission.json", &configuration.to_string()))
}

fn object(kind: &str, name: &str, field: &str, value: Value) -> Value {
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, field: value})
}

/// Returns a policy and its binding as a file with a byte order mark, CRLF and empty documents.
fn policy_file(kind: &str, policy: Value, mut binding: Value) -> String {
    let name = "z.static.k8s.io";
    binding["policyName"] = name.into();
    let (policy, binding) =
        (object(kind, name, "spec", policy), object(&format!("{kind}Binding"), name, "spec", binding));
    format!("\u{feff}# policy\r\n---\r\n{policy}\r\n---\r\n---\r\n{binding}\r\n---\r\n")
}

fn forbidding(name: &str) -> Value {
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
    let expression = format!("request.name != '{name}'");
    json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]})
}

fn forbidding_file(name: &str) -> String {
    policy_file("ValidatingAdmissionPolicy", forbidding(name), json!({"validationActions": ["Deny"]}))
}

async fn try_config_map(c: &Client, name: &str) -> (u16, Value) {
    c.post(&format!("{MAPS}?dryRun=All"), &config_map(name, json!({"k": "v"}))).await
}

/// Returns the status code and the warnings.
async fn write(c: &Client, method: Method, path: &str, object: &Value) -> (u16, String) {
    let headers = [("content-type", "application/json")];
    let (code, headers, _) = c.exchange(method, path, &headers, object.to_string().into_bytes()).await;
    (code, headers.get_all("warning").iter().map(|warning| warning.to_str().expect("text")).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_policies_come_first_protect_policies_and_are_reloaded() {
    let (config, validating, mutating) = (directory(), directory(), directory());
    file(&validating, "policy.YML", &forbidding_file("bad"));
    file(&validating, "notes.txt", "not a manifest");
    fs::create_dir(validating.path().join("old.yaml")).expect("a directory");
    let plugins = [("ValidatingAdmissionPolicy", validating.path()), ("MutatingAdmissionPolicy", mutating.path())];
    let h = Harness::with_flags(&[V1_37, &configure(&config, &plugins)]).await;
    let c = h.admin();
    assert_eq!(try_config_map(&c, "bad").await.0, 422);
    validate(&c, "a", forbidding("bad")).await;
    bind(&c, "a", "a", json!({"validationActions": ["Deny"]})).await;
    let (_, status) = try_config_map(&c, "bad").await;
    assert!(status["message"].to_string().contains("ValidatingAdmissionPolicy 'z.static.k8s.io'"), "{status}");
    let policies = format!("{GROUP}/validatingadmissionpolicies");
    let bad = object("ValidatingAdmissionPolicy", "bad", "spec", forbidding("x"));
    assert_eq!(c.post(&policies, &bad).await.0, 422);
    assert_eq!(c.get(&format!("{policies}/z.static.k8s.io")).await.0, 404);

    let reloads = async |status: &str| {
        let labels = format!("plugin=ValidatingAdmissionPolicy status={status}");
        sum(&c, &format!("{METRICS}_automatic_reloads_total"), &labels).await
    };
    assert_eq!(reloads("success").await, 1.0);
    file(&validating, "policy.YML", "kind: [");
    until("the reload fails", async || reloads("failure").await > 0.0).await;
    assert_eq!(c.post(&policies, &bad).await.0, 422, "the previous manifests stay in force");
    file(&validating, "policy.YML", &forbidding_file("a"));
    until("the reload succeeds", async || reloads("success").await == 2.0).await;
    assert_eq!(c.post(&policies, &bad).await.0, 201, "policies from the API do not see policies");
    assert_eq!(c.delete(&format!("{policies}/a"), &json!({})).await.0, 422);
    assert_eq!(sum(&c, &format!("{METRICS}_last_config_info"), "plugin=ValidatingAdmissionPolicy").await, 1.0);
    fs::remove_file(validating.path().join("policy.YML")).expect("it exists");
    until("the policy is gone", async || c.delete(&format!("{policies}/a"), &json!({})).await.0 == 200).await;

    let expression = "[JSONPatch{op: 'add', path: '/data/k', value: 'changed'}]";
    let spec = json!({"matchConstraints": about("", "configmaps"), "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}]});
    let target = file(&config, "linked", &policy_file("MutatingAdmissionPolicy", spec, json!({})));
    symlink(target, mutating.path().join("policy.yaml")).expect("a link");
    until("the policy mutates", async || try_config_map(&c, "m").await.1["data"]["k"] == "changed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_webhooks_come_first_and_see_admission_configuration() {
    let (config, validating, mutating, hooks) = (directory(), directory(), directory(), Hooks::start().await);
    let configuration = |kind: &str, name: &str, path: &str, resource: &str| {
        let webhooks = json!([hooks.hook("hook", path, json!([resource]))]);
        object(&format!("{kind}WebhookConfiguration"), name, "webhooks", webhooks)
    };
    let guard = configuration("Validating", "z.static.k8s.io", "/deny", "validatingwebhookconfigurations");
    file(&validating, "list.json", &json!({"apiVersion": "v1", "kind": "List", "items": [guard]}).to_string());
    file(&mutating, "one.yaml", &configuration("Mutating", "z.static.k8s.io", "/one", "configmaps").to_string());
    let plugins = [("ValidatingAdmissionWebhook", validating.path()), ("MutatingAdmissionWebhook", mutating.path())];
    let h = Harness::with_flags(&[V1_37, &configure(&config, &plugins)]).await;
    let c = h.admin();
    // This webhook changes only what the static one has changed.
    let second = configuration("Mutating", "a", "/two", "configmaps");
    assert_eq!(c.post(&format!("{GROUP}/mutatingwebhookconfigurations"), &second).await.0, 201);
    assert_eq!(try_config_map(&c, "m").await.1["data"], json!({"k": "v", "one": "yes", "two": "yes"}));
    let denied = configuration("Validating", "a", "/allow", "pods");
    assert_eq!(c.post(&format!("{GROUP}/validatingwebhookconfigurations"), &denied).await.0, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_manifests_stop_the_server() {
    let (h, manifests) = (Harness::start().await, directory());
    let broken = file(&manifests, "broken.yaml", &forbidding_file("a").replace("validations", "validation"));
    let (missing, in_file) = (manifests.path().join("missing"), format!("error loading {broken}: "));
    for (version, path, expected) in [
        ("--emulated-version=1.36", manifests.path(), "requires the ManifestBasedAdmissionControlConfig feature gate"),
        (V1_37, manifests.path(), &in_file),
        (V1_37, "relative".as_ref(), "staticManifestsDir must be an absolute path"),
        (V1_37, &missing, "missing: No such file or directory"),
        (V1_37, broken.as_ref(), "broken.yaml: Not a directory"),
    ] {
        let flag = configure(&h.dir, &[("ValidatingAdmissionPolicy", path)]);
        for flags in [&[version, &flag][..], &[version, &flag, "--validate-only"]] {
            let error = h.startup_error(flags).await;
            let mut parts = expected.split(": ");
            assert!(parts.all(|part| error.contains(part)), "{error}");
        }
    }
    let flag = configure(&h.dir, &[("ValidatingAdmissionPolicy", &missing)]);
    h.beside(&[&flag, "--disable-admission-plugins=ValidatingAdmissionPolicy"]).await.wait_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gates_reserve_names_and_hide_reviews_from_webhooks() {
    let (off, hooks) = (Harness::start().await, Hooks::start().await);
    let on = off.beside(&[V1_37]).await;
    on.wait_ready().await;
    let (old, new) = (off.admin(), on.admin());
    let mut hook = hooks.hook("reviews", "/deny", json!(["tokenreviews", "subjectaccessreviews"]));
    hook["rules"][0]["apiGroups"] = json!(["authentication.k8s.io", "authorization.k8s.io"]);
    let reviews = [
        ("/apis/authentication.k8s.io/v1/tokenreviews", json!({"spec": {"token": "a"}})),
        (
            "/apis/authorization.k8s.io/v1/subjectaccessreviews",
            json!({"spec": {"user": "a", "nonResourceAttributes": {"verb": "get", "path": "/"}}}),
        ),
    ];
    for kind in ["ValidatingWebhookConfiguration", "MutatingWebhookConfiguration"] {
        let (all, name) = (format!("{GROUP}/{}s", kind.to_lowercase()), "a.static.k8s.io");
        let (path, reserved) = (format!("{all}/{name}"), object(kind, name, "webhooks", json!([hook])));
        let (code, status) = new.post(&all, &reserved).await;
        assert_eq!((code, &status["details"]["causes"][0]["field"]), (422, &json!("metadata.name")), "{status}");
        let (code, warnings) = write(&old, Method::POST, &all, &reserved).await;
        assert!(code == 201 && warnings.contains("are reserved") && !warnings.contains("excluded"), "{warnings}");

        let (code, warnings) = write(&new, Method::PUT, &path, &old.get(&path).await.1).await;
        let excluded = "webhooks[0].rules[0]: tokenreviews.authentication.k8s.io is excluded from admission webhooks; \
                        this rule will have no effect";
        assert!(code == 200 && warnings.contains("are reserved") && warnings.contains(excluded), "{code} {warnings}");
        assert_eq!(new.patch(&path, "merge", &json!({"metadata": {"labels": {"a": "b"}}})).await.0, 200);
        for (path, review) in &reviews {
            assert_eq!((old.post(path, review).await.0, new.post(path, review).await.0), (403, 201), "{path}");
        }
        assert_eq!(new.delete(&path, &json!({})).await.0, 200);
    }
}
