//! Checks the cluster's objects and settings against the feature gates that differ between two Kubernetes versions.

use api::{meta, resources};
use features::{Features, Gate, Version, fields};
use host_setup::rest::{Api, each, has_condition};
use serde_json::Value;

use crate::report::VersionChangeReport;
use crate::selinux::VolumeSharing;
use crate::settings::{self, VersionChange};
use crate::versions::KUBELET;

const WEBHOOKS: [&str; 2] = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];
/// The kinds that the checks of single gates read, in the order that [`VolumeSharing`] needs.
const KINDS: [&str; 11] = [
    "CSIDriver",
    "PersistentVolume",
    "Pod",
    "ControllerRevision",
    "HorizontalPodAutoscaler",
    "ClusterTrustBundle",
    "DeviceTaintRule",
    "PodCertificateRequest",
    "StorageVersionMigration",
    WEBHOOKS[0],
    WEBHOOKS[1],
];
const POD_SPECS: [&str; 3] = ["/spec/template/spec", "/spec/jobTemplate/spec/template/spec", "/template/spec"];
/// The resources that 1.37 sends to no webhook.
const REVIEWS: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];
/// The sysctls that kubelets allow by default from 1.37.
const NEW_SAFE_SYSCTLS: [&str; 2] = ["net.ipv4.tcp_notsent_lowat", "net.ipv4.tcp_slow_start_after_idle"];
/// The signer of the bundle that the controller manager publishes, and would publish again.
const API_SERVER_SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

impl VersionChange {
    /// Checks only the kubelet's configuration, which can differ between hosts.
    pub(crate) fn check_kubelet(&self) -> VersionChangeReport {
        CompatibilityScan::new(self).finish()
    }

    /// Reads the cluster through an API server that still runs the old version. Changes nothing.
    pub fn check(&self, api: &Api) -> anyhow::Result<VersionChangeReport> {
        let mut scan = CompatibilityScan::new(self);
        if self.turns_off(Gate::ManifestBasedAdmissionControlConfig) {
            for dir in self.settings.static_manifests()? {
                let problem = "Static admission manifests would stop the API server. Create their webhooks and \
                    policies through the API, and remove staticManifestsDir";
                scan.add_loss(Gate::ManifestBasedAdmissionControlConfig, problem, dir);
            }
        }
        let mut rows = [resources::all(), resources::gated(Features::of(self.from))].concat();
        rows.retain(|row| KINDS.contains(&&*row.kind) || fields::can_have_gated_fields(&row.kind));
        rows.sort_by_key(|row| (KINDS.iter().position(|kind| *kind == &*row.kind), row.kind.to_string()));
        rows.dedup_by_key(|row| row.kind.to_string());
        for row in rows {
            let root = if row.group.is_empty() { "api" } else { "apis" };
            let version =
                if &*row.kind == "HorizontalPodAutoscaler" { "autoscaling/v2".into() } else { row.api_version() };
            let path = format!("/{root}/{version}/{}", row.plural);
            // A collection that is not served has no objects.
            if api.find(&format!("{path}?limit=1"))?.is_some() {
                api.list_paged(&path).try_for_each(|object| object.map(|object| scan.visit(&row.kind, &object)))?;
            }
        }
        Ok(scan.finish())
    }
}

/// Collects the findings of a sequence of objects. Pure.
struct CompatibilityScan<'a> {
    change: &'a VersionChange,
    sharing: VolumeSharing,
    report: VersionChangeReport,
}

impl<'a> CompatibilityScan<'a> {
    fn new(change: &'a VersionChange) -> Self {
        let mut scan = Self { change, sharing: VolumeSharing::default(), report: VersionChangeReport::default() };
        scan.report.to = change.to;
        let kubelet = &change.settings.kubelet;
        if kubelet["memoryThrottlingFactor"].is_number() {
            let problem = "Containers will be throttled before they reach their memory limit. Remove the setting";
            scan.add_risk(Gate::MemoryQoS, problem, "KubeletConfiguration memoryThrottlingFactor".into());
        }
        if !matches!(kubelet["memoryReservationPolicy"].as_str(), None | Some("" | "None")) {
            let problem = "Memory would no longer be reserved for pods. Remove the setting";
            scan.add_loss(Gate::MemoryQoS, problem, "KubeletConfiguration memoryReservationPolicy".into());
        }
        scan
    }

    fn add_risk(&mut self, gate: Gate, problem: &str, object: String) {
        if self.change.turns_on(gate) {
            self.report.risks.entry(advice(problem, gate, false)).or_default().push(object);
        }
    }

    fn add_loss(&mut self, gate: Gate, problem: &str, object: String) {
        if self.change.turns_off(gate) {
            self.report.losses.entry(advice(problem, gate, true)).or_default().push(object);
        }
    }

    fn visit(&mut self, kind: &str, object: &Value) {
        let name = match meta::namespace(object) {
            "" => format!("{kind} {}", meta::name(object)),
            namespace => format!("{kind} {namespace}/{}", meta::name(object)),
        };
        // A revision's data has the template of a DaemonSet or StatefulSet, which an undo would restore.
        let (kind, object) = if kind == "ControllerRevision" { ("DaemonSet", &object["data"]) } else { (kind, object) };
        self.check_fields(kind, object, &name);
        let template = POD_SPECS.iter().find_map(|pointer| object.pointer(pointer));
        if let Some(spec) = template.or(object.get("spec").filter(|_| kind == "Pod")) {
            self.check_pod_spec(spec, &name);
        }
        let hidden = "These objects would no longer be served. Save and delete them";
        match kind {
            "CSIDriver" => self.sharing.add_driver(object),
            "PersistentVolume" => self.sharing.add_volume(object),
            "Pod" => self.sharing.add_pod(object),
            "HorizontalPodAutoscaler"
                if object["spec"]["minReplicas"] == 0 || has_condition(object, "ScaledToZero") =>
            {
                let problem = "These autoscalers could not scale to or from zero. Set minReplicas to 1, and wait for \
                    their workloads to scale up";
                self.add_loss(Gate::HPAScaleToZero, problem, name);
            }
            "ClusterTrustBundle" if object["spec"]["signerName"] != API_SERVER_SIGNER => {
                self.add_loss(Gate::ClusterTrustBundle, hidden, name);
            }
            "DeviceTaintRule" => self.add_loss(Gate::DRADeviceTaintRules, hidden, name),
            "PodCertificateRequest" => self.add_loss(Gate::PodCertificateRequest, hidden, name),
            "StorageVersionMigration" => self.add_loss(Gate::StorageVersionMigrator, hidden, name),
            _ if WEBHOOKS.contains(&kind) => {
                for webhook in each(&object["webhooks"]).filter(|it| each(&it["rules"]).any(matches_review_resources)) {
                    let problem = "These webhooks will no longer receive TokenReviews, SubjectAccessReviews and the \
                        like. Check that they do not need them";
                    let name = format!("{name}: {}", webhook["name"].as_str().unwrap_or_default());
                    self.add_risk(Gate::ExcludeAdmissionWebhookVirtualResources, problem, name);
                }
            }
            _ => {}
        }
    }

    /// Skips fields in a status, which controllers recompute, and `false`, which equals an absent field.
    fn check_fields(&mut self, kind: &str, object: &Value, name: &str) {
        for field in fields::find(kind, object).iter().filter(|field| !field.is_in_status() && field.value != false) {
            let Some(gate) = Gate::named(field.gate) else { continue };
            let object = format!("{name}: {}", field.path());
            self.add_risk(gate, "These fields have been ignored, and will take effect. Remove them", object.clone());
            let problem = "These fields would stop working. Remove them or delete the objects";
            if gate == Gate::ClusterTrustBundleProjection {
                self.add_loss(Gate::ClusterTrustBundle, problem, object.clone());
            }
            self.add_loss(gate, problem, object);
        }
    }

    fn check_pod_spec(&mut self, spec: &Value, name: &str) {
        let (context, change) = (&spec["securityContext"], self.change);
        if context["seLinuxChangePolicy"] == "MountOption" {
            let problem = "seLinuxChangePolicy: MountOption would be invalid. Remove it or delete the objects";
            self.add_loss(Gate::SELinuxMount, problem, name.to_owned());
        }
        if change.to >= Version::V1_37 {
            return;
        }
        let flags = change.settings.flag_values(KUBELET, "allowed-unsafe-sysctls").flat_map(|list| list.split(','));
        let configured = each(&change.settings.kubelet["allowedUnsafeSysctls"]).filter_map(Value::as_str);
        let allowed = Vec::from_iter(flags.chain(configured));
        for sysctl in each(&context["sysctls"]).filter_map(|it| Some(it["name"].as_str()?.replace('/', "."))) {
            let allows = |it: &&str| it.strip_suffix('*').map_or(*it == sysctl, |prefix| sysctl.starts_with(prefix));
            if NEW_SAFE_SYSCTLS.contains(&&*sysctl) && !allowed.iter().any(allows) {
                let problem = "Kubelets would reject these sysctls. Remove them, or add them to allowedUnsafeSysctls";
                self.report.losses.entry(problem.to_owned()).or_default().push(format!("{name}: {sysctl}"));
            }
        }
    }

    fn finish(mut self) -> VersionChangeReport {
        for conflict in Vec::from_iter(self.sharing.conflicts()) {
            let problem = "On a node with SELinux, one of these pods will not start beside the others. Set \
                securityContext.seLinuxChangePolicy: Recursive in all of them";
            self.add_risk(Gate::SELinuxMount, problem, conflict);
        }
        self.report
    }
}

fn advice(problem: &str, gate: Gate, value: bool) -> String {
    format!("{problem}, or set the feature gate {}={value} for {}", gate.name(), settings::users(gate).join(", "))
}

fn matches_review_resources(rule: &Value) -> bool {
    let has = |list: &str, wanted: &str| each(&rule[list]).any(|it| it == wanted || it == "*" || it == "*/*");
    let names = |resource: &str| has("resources", resource) || has("resources", &format!("{resource}/*"));
    has("operations", "CREATE") && REVIEWS.iter().any(|(group, resource)| has("apiGroups", group) && names(resource))
}

#[cfg(test)]
mod tests {
    use features::Version::{V1_36, V1_37};
    use serde_json::json;

    use super::*;
    use crate::settings::DaemonSettings;
    use crate::settings::tests::settings;
    use crate::versions::DAEMONS;

    fn scan(settings: DaemonSettings, [from, to]: [Version; 2], kind: &str, mut object: Value) -> VersionChangeReport {
        let change = VersionChange::new(settings, from, to);
        let mut scan = CompatibilityScan::new(&change);
        object["metadata"] = json!({"name": "a"});
        scan.visit(kind, &object);
        scan.finish()
    }

    fn condition(name: &str) -> Value {
        json!({"spec": {"minReplicas": 1}, "status": {"conditions": [{"type": name, "status": "True"}]}})
    }

    #[test]
    fn going_back_is_refused_for_what_it_would_lose_unless_the_gates_stay_on() {
        let pod = json!({"spec": {"volumes": [{"projected": {"sources": [{"podCertificate": {}}]}}]}});
        let policy = json!({"spec": {"securityContext": {"seLinuxChangePolicy": "MountOption"}}});
        let all_on = Vec::from_iter(Gate::all().map(|gate| format!("{}=true", gate.name()))).join(",");
        for (kind, object, expected) in [
            ("Pod", pod.clone(), "Pod a: spec.volumes[0].projected.sources[0].podCertificate"),
            ("CronJob", json!({"spec": {"jobTemplate": {"spec": {"template": pod}}}}), "PodCertificateRequest=true"),
            ("Deployment", json!({"spec": {"template": policy}}), "MountOption"),
            ("ControllerRevision", json!({"data": {"spec": {"template": pod}}}), "ControllerRevision a: spec.template"),
            ("CSIDriver", json!({"spec": {"preventPodSchedulingIfMissing": true}}), "CSIDriver a"),
            ("HorizontalPodAutoscaler", json!({"spec": {"minReplicas": 0}}), "minReplicas"),
            ("HorizontalPodAutoscaler", condition("ScaledToZero"), "scale up"),
            ("ClusterTrustBundle", json!({"spec": {}}), "ClusterTrustBundle a"),
            ("DeviceTaintRule", json!({}), "DeviceTaintRule a"),
            ("StorageVersionMigration", condition("Succeeded"), "StorageVersionMigration a"),
            ("PodCertificateRequest", json!({}), "PodCertificateRequest a"),
        ] {
            let error = scan(DaemonSettings::default(), [V1_37, V1_36], kind, object.clone()).check_losses();
            assert!(error.as_ref().is_err_and(|error| error.to_string().contains(expected)), "{kind}: {error:?}");
            let kept = settings(&DAEMONS, &format!("--feature-gates={all_on}"), Value::Null);
            assert!(scan(kept, [V1_37, V1_36], kind, object.clone()).losses.is_empty(), "{kind}");
            assert!(scan(DaemonSettings::default(), [V1_36, V1_37], kind, object).losses.is_empty(), "{kind}");
        }
    }

    #[test]
    fn a_projected_trust_bundle_also_needs_the_gate_of_its_kind() {
        let pod = json!({"spec": {"volumes": [{"projected": {"sources": [{"clusterTrustBundle": {}}]}}]}});
        let kept = settings(&DAEMONS, "--feature-gates=ClusterTrustBundleProjection=true", Value::Null);
        let error = scan(kept, [V1_37, V1_36], "Pod", pod).check_losses().expect_err("refused").to_string();
        assert!(error.contains("ClusterTrustBundle=true for kube-apiserver, kube-controller-manager"), "{error}");
    }

    #[test]
    fn what_the_cluster_wrote_itself_does_not_prevent_going_back() {
        for (kind, object) in [
            ("ClusterTrustBundle", json!({"spec": {"signerName": API_SERVER_SIGNER}})),
            ("CSIDriver", json!({"spec": {"preventPodSchedulingIfMissing": false}})),
            ("HorizontalPodAutoscaler", json!({"status": {"conditions": [{"observedGeneration": 1}]}})),
        ] {
            let report = scan(DaemonSettings::default(), [V1_37, V1_36], kind, object);
            assert!(report.losses.is_empty() && report.risks.is_empty(), "{report:?}");
        }
    }

    #[test]
    fn reserved_memory_prevents_going_back() {
        for (policy, count) in [("TieredReservation", 1), ("None", 0)] {
            let settings = settings(&[], "", json!({"memoryReservationPolicy": policy}));
            assert_eq!(VersionChange::new(settings, V1_37, V1_36).check_kubelet().losses.len(), count);
        }
    }

    #[test]
    fn a_newly_safe_sysctl_must_be_allowed_before_going_back() {
        let pod = json!({"spec": {"securityContext": {"sysctls": [{"name": "net/ipv4/tcp_notsent_lowat"}]}}});
        for (allowed, count) in [("kernel.*", 1), ("net.ipv4.*", 0), ("net.ipv4.tcp_notsent_lowat", 0)] {
            let settings = settings(&[], "", json!({"allowedUnsafeSysctls": [allowed]}));
            assert_eq!(scan(settings, [V1_37, V1_36], "Pod", pod.clone()).losses.len(), count, "{allowed}");
        }
    }

    #[test]
    fn webhooks_for_reviews_and_memory_throttling_need_confirmation() {
        for (operation, group, resource, count) in [
            ("CREATE", "authentication.k8s.io", "tokenreviews", 1),
            ("*", "*", "*", 1),
            ("CREATE", "authorization.k8s.io", "*/*", 1),
            ("UPDATE", "*", "*", 0),
            ("*", "apps", "*", 0),
            ("*", "*", "pods", 0),
        ] {
            let rule = json!({"operations": [operation], "apiGroups": [group], "resources": [resource]});
            let object = json!({"webhooks": [{"name": "w", "rules": [rule]}]});
            assert_eq!(
                scan(DaemonSettings::default(), [V1_36, V1_37], WEBHOOKS[0], object).risks.len(),
                count,
                "{rule}"
            );
        }
        let throttled = settings(&[], "", json!({"memoryThrottlingFactor": 0.9}));
        assert!(scan(throttled, [V1_36, V1_37], "Pod", json!({})).risks().contains("MemoryQoS=false for kubelet"));
    }
}
