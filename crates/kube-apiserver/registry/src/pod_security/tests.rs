use serde_json::{Value, json};

use super::*;

fn standard(level: Level, version: Version) -> Standard {
    Standard { level, version }
}

fn pod(spec: Value) -> Pod {
    let mut pod = json!({"metadata": {"name": "p"}, "spec": spec});
    if pod["spec"]["containers"].is_null() {
        pod["spec"]["containers"] = json!([]);
    }
    serde_json::from_value(pod).expect("a pod")
}

fn found(standard: Standard, pod: &Pod) -> String {
    details(&check(standard, &pod.metadata, pod.spec.as_ref().expect("a spec")))
}

/// What baseline finds in a pod of two containers with these settings.
fn baseline(security: Value, expected: &str) {
    let containers = json!([{"name": "a", "securityContext": security}, {"name": "b"}]);
    let got = found(standard(Level::Baseline, Version::Latest), &pod(json!({"containers": containers})));
    assert_eq!(got, expected);
}

#[test]
fn baseline_of_containers() {
    baseline(json!({}), "");
    let privileged = "privileged (container \"a\" must not set securityContext.privileged=true)";
    baseline(json!({"privileged": true}), privileged);
    baseline(
        json!({"capabilities": {"add": ["NET_RAW", "CHOWN", "BPF"]}}),
        "non-default capabilities (container \"a\" must not include \"BPF\", \"NET_RAW\" in securityContext.capabilities.add)",
    );
    baseline(
        json!({"procMount": "Unmasked"}),
        "procMount (container \"a\" must not set securityContext.procMount to \"Unmasked\")",
    );
    baseline(
        json!({"seLinuxOptions": {"type": "spc_t", "user": "u"}}),
        "seLinuxOptions (container \"a\" set forbidden securityContext.seLinuxOptions: type \"spc_t\"; user may not be set)",
    );
    baseline(
        json!({"seccompProfile": {"type": "Unconfined"}}),
        "seccompProfile (container \"a\" must not set securityContext.seccompProfile.type to \"Unconfined\")",
    );
    baseline(
        json!({"appArmorProfile": {"type": "Unconfined"}}),
        "forbidden AppArmor profile (container \"a\" must not set AppArmor profile type to \"Unconfined\")",
    );
    baseline(
        json!({"windowsOptions": {"hostProcess": true}}),
        "hostProcess (container \"a\" must not set securityContext.windowsOptions.hostProcess=true)",
    );
}

#[test]
fn baseline_of_pods() {
    let check = |spec: Value, expected: &str| {
        assert_eq!(found(standard(Level::Baseline, Version::Latest), &pod(spec)), expected);
    };
    check(json!({"hostNetwork": true, "hostPID": true}), "host namespaces (hostNetwork=true, hostPID=true)");
    let volumes = json!([{"name": "v", "hostPath": {"path": "/"}}, {"name": "w", "emptyDir": {}}]);
    check(json!({"volumes": volumes}), "hostPath volumes (volume \"v\")");
    let ports = json!([{"containerPort": 1, "hostPort": 80}, {"containerPort": 2, "hostPort": 443}]);
    check(json!({"containers": [{"name": "a", "ports": ports}]}), "hostPort (container \"a\" uses hostPorts 443, 80)");
    let probe = json!({"httpGet": {"host": "10.0.0.1", "port": 80}});
    check(
        json!({"containers": [{"name": "a", "livenessProbe": probe}]}),
        "probe or lifecycle host (container \"a\" uses probe or lifecycle host \"10.0.0.1\")",
    );
    let sysctls = json!([{"name": "kernel.msgmax", "value": "1"}, {"name": "net.ipv4.tcp_rmem", "value": "1"}]);
    check(json!({"securityContext": {"sysctls": sysctls}}), "forbidden sysctls (kernel.msgmax)");
}

#[test]
fn the_sysctls_of_1_37_need_that_policy_version_and_that_server() {
    let names = ["net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"];
    let pod = pod(json!({"securityContext": {"sysctls": names.map(|name| json!({"name": name, "value": "1"}))}}));
    let allowed = |server| {
        let versions = [Version::Minor(36), Version::Minor(37), Version::Latest];
        versions.map(|version| found(standard(Level::Baseline, version).for_server_version(server), &pod).is_empty())
    };
    assert_eq!(allowed(features::Version::V1_36), [false; 3]);
    assert_eq!(allowed(features::Version::V1_37), [false, true, true]);
}

#[test]
fn restricted_asks_for_more() {
    let restricted = standard(Level::Restricted, Version::Latest);
    assert_eq!(
        found(restricted, &pod(json!({"containers": [{"name": "c"}]}))),
        "allowPrivilegeEscalation != false (container \"c\" must set securityContext.allowPrivilegeEscalation=false), \
         unrestricted capabilities (container \"c\" must set securityContext.capabilities.drop=[\"ALL\"]), \
         runAsNonRoot != true (pod or container \"c\" must set securityContext.runAsNonRoot=true), \
         seccompProfile (pod or container \"c\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \
         \"Localhost\")"
    );
    let security =
        json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}});
    let good = |pod_level: Value, volumes: Value| {
        let containers = json!([{"name": "c", "securityContext": security}]);
        pod(json!({"securityContext": pod_level, "containers": containers, "volumes": volumes}))
    };
    let pod_level = json!({"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
    assert_eq!(found(restricted, &good(pod_level.clone(), json!([]))), "");
    // Named once, by the stricter check.
    let volumes = json!([{"name": "v", "hostPath": {"path": "/"}}]);
    let volume = "restricted volume types (volume \"v\" uses restricted volume type \"hostPath\")";
    assert_eq!(found(restricted, &good(pod_level, volumes)), volume);
    let root = json!({"runAsNonRoot": true, "runAsUser": 0, "seccompProfile": {"type": "RuntimeDefault"}});
    assert_eq!(found(restricted, &good(root, json!([]))), "runAsUser=0 (pod must not set runAsUser=0)");
}

#[test]
fn versions_have_checks_of_their_own() {
    let check = |minor: u64, spec: Value, expected: &str| {
        assert_eq!(found(standard(Level::Restricted, Version::Minor(minor)), &pod(spec)), expected, "v1.{minor}");
    };
    let unset = || json!({"containers": [{"name": "c"}], "securityContext": {"runAsNonRoot": true}});
    let escalation =
        "allowPrivilegeEscalation != false (container \"c\" must set securityContext.allowPrivilegeEscalation=false)";
    check(7, unset(), "");
    check(8, unset(), escalation);
    let windows =
        json!({"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": true}, "containers": [{"name": "c"}]});
    check(25, windows, "");
}

#[test]
fn labels_of_a_namespace() {
    let check = |labels: &[(&str, &str)], enforce: &str, warn: &str, errors: &str| {
        let label = |key: &str| labels.iter().find(|(k, _)| key == format!("{PREFIX}{k}")).map(|(_, v)| *v);
        let (policy, errs) = Policy::of(label);
        let errs = if errs.is_empty() { String::new() } else { errs.to_string() };
        assert_eq!(
            (policy.enforce.to_string(), policy.warn.to_string(), errs),
            (enforce.into(), warn.into(), errors.into())
        );
    };
    check(&[], "privileged:latest", "privileged:latest", "");
    let labels = [("enforce", "baseline"), ("enforce-version", "v1.25"), ("warn", "restricted")];
    check(&labels, "baseline:v1.25", "restricted:latest", "");
    let at = "metadata.labels[pod-security.kubernetes.io/";
    let level = "must be one of privileged, baseline, restricted";
    check(
        &[("enforce", "strict"), ("audit-version", "1.2"), ("warn", "x")],
        "restricted:latest",
        "privileged:latest",
        &format!(
            "[{at}enforce]: Invalid value: \"strict\": {level}, {at}audit-version]: Invalid value: \"1.2\": must be \
             \"latest\" or \"v1.x\", {at}warn]: Invalid value: \"x\": {level}]"
        ),
    );
}

#[test]
fn pods_that_are_there_already() {
    let named = |name: &str, spec: Value| {
        let mut pod = pod(spec);
        pod.metadata.name = Some(name.to_owned());
        pod
    };
    let host = || json!({"hostNetwork": true});
    let pods = [
        named("b", host()),
        named("a", host()),
        named("c", host()),
        named("d", json!({"hostPID": true, "hostIPC": true})),
        named("e", json!({})),
    ];
    assert_eq!(
        warnings(features::Version::default(), "ns", standard(Level::Baseline, Version::Latest), pods),
        [
            "existing pods in namespace \"ns\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a (and 3 other pods): host namespaces",
        ]
    );
}

#[test]
fn what_is_enforced_is_warned_of_unless_a_label_says_otherwise() {
    let warns = |labels: &[(&str, &'static str)]| {
        let label = |name: &str| labels.iter().find(|(mode, _)| name.strip_prefix(PREFIX) == Some(mode)).map(|of| of.1);
        Policy::of(label).0.warn.to_string()
    };
    assert_eq!(warns(&[("enforce", "baseline"), ("enforce-version", "v1.25")]), "baseline:v1.25");
    assert_eq!(warns(&[("enforce", "restricted"), ("warn-version", "v1.20")]), "restricted:v1.20");
    assert_eq!(warns(&[("enforce", "restricted"), ("warn", "privileged")]), "privileged:latest");
    assert_eq!(warns(&[("enforce", "nonsense")]), "privileged:latest");
}
