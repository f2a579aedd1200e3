//! The real kubectl, whichever version is installed.

use std::path::Path;
use std::process::Command;

use crate::harness::Harness;

/// Runs kubectl and returns what it wrote; `Err` when it failed.
fn kubectl(kubeconfig: &Path, arguments: &str) -> Result<String, String> {
    let cache = kubeconfig.with_file_name("cache");
    let output = Command::new("kubectl")
        .arg("--kubeconfig")
        .arg(kubeconfig)
        .arg("--cache-dir")
        .arg(cache)
        .args(arguments.split(' '))
        .output()
        .expect("kubectl is installed");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr) + &text(&output.stdout)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_people_type() {
    let h = Harness::start().await;
    let config = h.kubeconfig();
    let manifest = h.dir.path().join("web.yaml");
    let text = crate::harness::deployment("web").to_string();
    std::fs::write(&manifest, text).expect("a file");
    let file = manifest.display().to_string();
    let asked = h.dir.path().join("csr.yaml");
    let text = crate::certificates::request("ann", "example.com/signer", "people").to_string();
    std::fs::write(&asked, text).expect("a file");
    let asked = asked.display().to_string();
    let cases: Vec<(String, &str)> = vec![
        ("create namespace blue".into(), "namespace/blue created"),
        ("create serviceaccount default -n blue".into(), "serviceaccount/default created"),
        (format!("apply -n blue -f {file}"), "deployment.apps/web created"),
        (format!("apply -n blue -f {file}"), "deployment.apps/web unchanged"),
        (format!("apply -n blue --server-side -f {file}"), "deployment.apps/web serverside-applied"),
        (format!("diff -n blue --server-side -f {file}"), ""),
        (
            "get -n blue deploy web -o jsonpath={.metadata.managedFields[*].manager} --show-managed-fields".into(),
            "kubectl",
        ),
        ("scale -n blue deployment/web --replicas=3".into(), "deployment.apps/web scaled"),
        ("set image -n blue deployment/web c=nginx:2".into(), "deployment.apps/web image updated"),
        ("expose -n blue deployment/web --port=80".into(), "service/web exposed"),
        ("get -n blue deployments".into(), "NAME"),
        ("run -n blue box --image=busybox".into(), "pod/box created"),
        ("label -n blue pod box a=b".into(), "pod/box labeled"),
        ("annotate -n blue pod box a=b".into(), "pod/box annotated"),
        ("get -n blue pods -l a=b -o name".into(), "pod/box"),
        ("describe -n blue pod box".into(), "Name:"),
        ("create configmap -n blue cm --from-literal=k=v".into(), "configmap/cm created"),
        ("get -n blue configmap cm -o jsonpath={.data.k}".into(), "v"),
        ("auth can-i delete nodes".into(), "yes"),
        ("create token -n blue default".into(), "ey"),
        ("explain pod.spec".into(), "KIND:"),
        ("get componentstatuses etcd-0 -o jsonpath={.conditions[0].status}".into(), "True"),
        ("get cs".into(), "NAME"),
        (format!("create -f {asked}"), "certificatesigningrequest.certificates.k8s.io/ann created"),
        ("get csr ann -o jsonpath={.spec.username}".into(), "admin"),
        ("certificate approve ann".into(), "certificatesigningrequest.certificates.k8s.io/ann approved"),
        ("get csr".into(), "NAME"),
        ("autoscale -n blue deployment web --max=3".into(), "horizontalpodautoscaler.autoscaling/web autoscaled"),
        ("get -n blue horizontalpodautoscalers.v1.autoscaling web -o jsonpath={.spec.targetCPUUtilizationPercentage}".into(), "80"),
        ("delete -n blue pod box".into(), "pod \"box\""),
        ("delete namespace blue --wait=false".into(), "namespace \"blue\" deleted"),
    ];
    for (arguments, expected) in &cases {
        let got = tokio::task::block_in_place(|| kubectl(&config, arguments));
        assert!(got.as_ref().is_ok_and(|got| got.starts_with(expected)), "kubectl {arguments}: {got:?}");
    }
    let changed = tokio::task::block_in_place(|| kubectl(&config, &format!("diff -n blue -f {file}")));
    assert!(changed.as_ref().is_err_and(|diff| diff.contains("-      - image: nginx:2")), "{changed:?}");
}

/// The resources of a new v1.36 cluster.
const RESOURCES: &str = "apiservices.apiregistration.k8s.io bindings certificatesigningrequests.certificates.k8s.io \
    clusterrolebindings.rbac.authorization.k8s.io clusterroles.rbac.authorization.k8s.io componentstatuses configmaps \
    controllerrevisions.apps cronjobs.batch csidrivers.storage.k8s.io csinodes.storage.k8s.io \
    csistoragecapacities.storage.k8s.io customresourcedefinitions.apiextensions.k8s.io daemonsets.apps deployments.apps \
    deviceclasses.resource.k8s.io endpoints endpointslices.discovery.k8s.io events events.events.k8s.io \
    flowschemas.flowcontrol.apiserver.k8s.io horizontalpodautoscalers.autoscaling ingressclasses.networking.k8s.io \
    ingresses.networking.k8s.io ipaddresses.networking.k8s.io jobs.batch leases.coordination.k8s.io limitranges \
    localsubjectaccessreviews.authorization.k8s.io mutatingadmissionpolicies.admissionregistration.k8s.io \
    mutatingadmissionpolicybindings.admissionregistration.k8s.io \
    mutatingwebhookconfigurations.admissionregistration.k8s.io namespaces networkpolicies.networking.k8s.io nodes \
    persistentvolumeclaims persistentvolumes poddisruptionbudgets.policy pods podtemplates \
    priorityclasses.scheduling.k8s.io prioritylevelconfigurations.flowcontrol.apiserver.k8s.io replicasets.apps \
    replicationcontrollers resourceclaims.resource.k8s.io resourceclaimtemplates.resource.k8s.io resourcequotas \
    resourceslices.resource.k8s.io rolebindings.rbac.authorization.k8s.io roles.rbac.authorization.k8s.io \
    runtimeclasses.node.k8s.io secrets selfsubjectaccessreviews.authorization.k8s.io \
    selfsubjectreviews.authentication.k8s.io selfsubjectrulesreviews.authorization.k8s.io serviceaccounts \
    servicecidrs.networking.k8s.io services statefulsets.apps storageclasses.storage.k8s.io \
    subjectaccessreviews.authorization.k8s.io tokenreviews.authentication.k8s.io \
    validatingadmissionpolicies.admissionregistration.k8s.io \
    validatingadmissionpolicybindings.admissionregistration.k8s.io \
    validatingwebhookconfigurations.admissionregistration.k8s.io volumeattachments.storage.k8s.io \
    volumeattributesclasses.storage.k8s.io";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_resource_is_listed() {
    let h = Harness::start().await;
    let config = h.kubeconfig();
    let listed = tokio::task::block_in_place(|| kubectl(&config, "api-resources -o name")).expect("a list");
    let mut listed: Vec<&str> = listed.lines().collect();
    listed.sort_unstable();
    assert_eq!(listed, RESOURCES.split_whitespace().collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_resource_is_explained() {
    let h = Harness::start().await;
    let config = h.kubeconfig();
    for resource in RESOURCES.split_whitespace() {
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
        let asked = format!("explain {plural} --recursive --api-version={group}/v1");
        let text = tokio::task::block_in_place(|| kubectl(&config, &asked)).expect(resource);
        assert!(text.contains("ownerReferences\t<[]OwnerReference>") && !text.contains("<empty>"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_of_many_frames_come_whole() {
    let h = Harness::start().await;
    let lengths = [16 << 10, 100_000, 1_000_000];
    for (n, length) in lengths.into_iter().enumerate() {
        let map = crate::harness::config_map(&format!("m{n}"), serde_json::json!({"k": "v".repeat(length)}));
        assert_eq!(h.admin().post("/api/v1/namespaces/default/configmaps", &map).await.0, 201);
    }
    let config = h.kubeconfig();
    let get = move || kubectl(&config, "get configmaps --disable-compression -o jsonpath={..data.k}");
    let said = tokio::task::spawn_blocking(get).await.expect("it ends").expect("a list");
    assert_eq!(said.split(' ').map(str::len).collect::<Vec<_>>(), lengths);
}
