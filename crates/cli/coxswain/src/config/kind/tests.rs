use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::*;

const SUPPORTED: &str = r#"
name: dev
networking: {ipFamily: dual, podSubnet: 10.50.0.0/16, disableDefaultCNI: true, kubeProxyMode: none}
runtimeConfig: {resource.k8s.io/v1beta2: true, apps/v1: "true", api/alpha: "false"}
nodes:
- extraMounts: [{hostPath: ./policy, containerPath: /in-node, readOnly: true}]
  kubeadmConfigPatches:
  - |
    kind: ClusterConfiguration
    apiServer:
      extraArgs: {audit-policy-file: /in-pod/audit.yaml}
      extraVolumes: [{hostPath: /in-node, mountPath: /in-pod}]
    scheduler:
      extraArgs: [{name: feature-gates, value: "GenericWorkload=true,GangScheduling=true"}]
- role: worker
  labels: {ssd: true}
  extraPortMappings:
  - {containerPort: 80, hostPort: 8080}
  - {containerPort: 53, hostPort: 5353, listenAddress: "::1", protocol: udp}
kubeadmConfigPatches:
- |
  kind: JoinConfiguration
  nodeRegistration:
    kubeletExtraArgs: {node-labels: "a=1,b=", v: 3}
    taints: [{key: gpu, effect: NoSchedule}]
- |
  kind: KubeletConfiguration
  maxParallelImagePulls: 3
  serializeImagePulls: false
containerdConfigPatches:
- |
  [plugins."io.containerd.grpc.v1.cri".registry]
  config_path = "/etc/containerd/certs.d"
  mirrors."a.example".endpoint = ["m.example"]
  configs."m.example".tls.ca_file = "/in-node/ca.crt"
  configs."m.example".auth = {username = "me", password = "s3cret"}
"#;

fn translated(body: &str) -> anyhow::Result<File> {
    let cluster = daemon::config::yaml(&format!("kind: Cluster\napiVersion: {API_VERSION}\n{body}"))?;
    translate(cluster, "/cwd".as_ref(), |_, flag| if flag.contains("Gone") { Err("unknown".into()) } else { Ok(()) })
}

#[test]
fn supported_settings_reach_the_right_node_and_program() -> anyhow::Result<()> {
    let File { config, switches, nodes, name, ignored, .. } = translated(SUPPORTED)?;
    assert_eq!((ignored, name.as_deref(), switches.no_proxy), (vec![], Some("dev"), Some(true)));
    let expected = json!({
        "nodes": 2, "dualStack": true, "podSubnet": "10.50.0.0/16", "disable": ["podnet"],
        "ports": ["0.0.0.0:8080:80@node-2", "[::1]:5353:53/udp@node-2"],
        "extraArgs": {
            "kube-apiserver":
                ["--runtime-config=resource.k8s.io/v1beta2=true", "--audit-policy-file=/cwd/policy/audit.yaml"],
            "kube-scheduler": ["--feature-gates=GenericWorkload=true,GangScheduling=true"],
        },
        "registries": {
            "a.example": {"mirrors": ["https://m.example"]},
            "m.example": {"caFile": "/cwd/policy/ca.crt", "username": "me", "password": "s3cret"},
        },
    });
    assert_eq!(config, serde_json::from_value(expected)?);
    let expected = json!({"kubeletConfig": {"maxParallelImagePulls": 3, "serializeImagePulls": false}, "nodes": {
        "node-1": {
            "labels": {CONTROL_PLANE_LABEL: ""}, "mounts": ["/cwd/policy:/in-node:ro"],
            "kubeletArgs": [format!("--register-with-taints={CONTROL_PLANE_LABEL}:NoSchedule")],
        },
        "node-2": {
            "labels": {"ssd": "true", "a": "1", "b": ""},
            "kubeletArgs": ["--register-with-taints=gpu:NoSchedule", "--v=3"],
        },
    }});
    assert_eq!(nodes, serde_json::from_value(expected)?);
    assert!(translated("nodes:\nnetworking:\n")?.nodes.nodes["node-1"].kubelet_args.is_empty());
    Ok(())
}

#[test]
fn each_other_setting_is_named_and_not_applied() {
    let patch = |kind: &str, fields: &str| format!("kubeadmConfigPatches: ['{{kind: {kind}Configuration, {fields}}}']");
    let mirror = |line: &str| {
        format!("containerdConfigPatches: ['plugins.\"io.containerd.grpc.v1.cri\".registry.mirrors.{line}']")
    };
    for (body, named) in [
        ("nodes: [{image: a}]", "nodes[0].image"),
        ("nodes: [{}, {}]", "nodes[1].role"),
        ("nodes: [{extraPortMappings: [{containerPort: 1}]}]", "extraPortMappings[0]: random"),
        ("nodes: [{extraMounts: [{hostPath: /a, containerPath: /var/lib}]}]", "extraMounts[0]: /var/lib is reserved"),
        ("nodes: [{kubeadmConfigPatches: ['kind: JoinConfiguration']}]", "nodes[0].kubeadmConfigPatches[0]"),
        ("nodes: [{extraMounts: [{hostPath: /a, containerPath: /etc/containerd/certs.d}]}]", "`registries`"),
        ("networking: {podSubnet: 10.0.0.0/8}", "networking.podSubnet"),
        ("networking: {apiServerPort: 7443}", "networking.apiServerPort"),
        ("featureGates: {Gone: true}", "featureGates.Gone"),
        ("featureGates: {EventedPLEG: true}", "has no effect"),
        ("runtimeConfig: {apps/v1: false}", "runtimeConfig.apps/v1"),
        ("kubeadmConfigPatchesJSON6902: [{kind: a}]", "JSON6902"),
        (&patch("Cluster", "apiServer: {certSANs: [a]}"), "[0].apiServer.certSANs"),
        (&patch("Cluster", "scheduler: {extraArgs: {bind-address: 0.0.0.0}}"), "bind-address: coxswain manages"),
        (&patch("Cluster", "apiServer: {extraArgs: {token-auth-file: /etc/a}}"), "token-auth-file: the file must"),
        (&patch("Cluster", "apiServer: {extraArgs: {Gone: a}}"), "Gone: unknown"),
        (&patch("Kubelet", "cgroupDriver: systemd"), "cgroupDriver"),
        (&patch("Kubelet", "maxPods: many"), "maxPods"),
        (&mirror(r#""localhost:5001".endpoint = ["http://registry:5000"]"#), "container names"),
        (&mirror(r#""*".endpoint = ["https://a.example"]"#), "mirrors.*.endpoint"),
    ] {
        let File { config, nodes, ignored, .. } = translated(body).expect(body);
        assert!(matches!(&ignored[..], [line] if line.contains(named)), "{body}: {ignored:?}");
        assert!(config.extra_args.is_empty() && config.ports.is_empty() && nodes.kubelet_config.is_empty(), "{body}");
    }
}

#[test]
fn invalid_files_name_the_cause_and_no_password() {
    for (body, cause) in [
        ("nodes: [{rol: worker}]", "unknown field `rol`"),
        ("nodes: [{role: worker}]", "role control-plane"),
        ("nodes: [{extraPortMappings: [{containerPort: 1, hostPort: 70000}]}]", "extraPortMappings[0]: hostPort"),
        ("containerdConfigPatches: ['password = s3cret']", "not valid TOML"),
    ] {
        let error = format!("{:#}", translated(body).expect_err(body));
        assert!(error.contains(cause) && !error.contains("s3cret"), "{error}");
    }
}

#[test]
fn damaged_files_are_refused_or_survive_being_saved() -> anyhow::Result<()> {
    let (mut rng, mut accepted) = (rand::rngs::StdRng::seed_from_u64(1), 0);
    for _ in 0..100 {
        let (mut text, at) = (SUPPORTED.to_owned(), rng.random_range(0..SUPPORTED.len() - 4));
        text.replace_range(
            at..at + rng.random_range(0..4),
            ["", ":", "é", "0", "[]", "/", "#"][rng.random_range(0..7)],
        );
        let Ok(File { config, nodes, .. }) = translated(&text) else { continue };
        let saved = json!([config, nodes]);
        assert_eq!((config, nodes), serde_json::from_value(saved)?, "{text}");
        accepted += 1;
    }
    assert!(accepted > 10, "{accepted}");
    Ok(())
}

#[test]
fn an_image_tag_names_a_supported_version() {
    let images = ["kindest/node:v1.36.1@sha256:ab", "a:5000/node:v1.37.0", "kindest/node:v1.30.0", "a:5000/node"];
    assert_eq!(images.map(image_version), [Some(Version::V1_36), Some(Version::V1_37), None, None]);
}
