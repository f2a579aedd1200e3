"""What programs in Python do with a cluster, by the official client: argv[1] is the kubeconfig."""

import sys

from kubernetes import client, config, watch
from kubernetes.stream import portforward, stream

config.load_kube_config(sys.argv[1])
core, apps = client.CoreV1Api(), client.AppsV1Api()
space = "python"


def wait_for(listing, done, **selection):
    """The first object that is as wanted; the client has no deadline of its own."""
    follower = watch.Watch()
    for event in follower.stream(listing, space, timeout_seconds=60, **selection):
        if done(event["object"]):
            follower.stop()
            return event["object"]
    raise SystemExit(f"not within 60 s: {selection}")


core.create_namespace(client.V1Namespace(metadata=client.V1ObjectMeta(name=space)))

labels = {"app": "shell"}
container = client.V1Container(name="shell", image="busybox:1.36", command=["httpd", "-f", "-p", "8080"])
template = client.V1PodTemplateSpec(
    metadata=client.V1ObjectMeta(labels=labels),
    spec=client.V1PodSpec(containers=[container], termination_grace_period_seconds=0),
)
selector = client.V1LabelSelector(match_labels=labels)
spec = client.V1DeploymentSpec(replicas=1, selector=selector, template=template)
apps.create_namespaced_deployment(space, client.V1Deployment(metadata=client.V1ObjectMeta(name="shell"), spec=spec))
wait_for(apps.list_namespaced_deployment, lambda found: found.status.ready_replicas == 1)

patched = apps.patch_namespaced_deployment_scale("shell", space, {"spec": {"replicas": 2}})
assert patched.spec.replicas == 2, patched
wait_for(apps.list_namespaced_deployment, lambda found: found.status.ready_replicas == 2)

pods = core.list_namespaced_pod(space, label_selector="app=shell").items
assert len(pods) == 2, pods
command = ["sh", "-c", "echo from inside"]
said = stream(core.connect_get_namespaced_pod_exec, pods[0].metadata.name, space, command=command, stdout=True, stderr=True)
assert said == "from inside\n", said

forwarded = portforward(core.connect_get_namespaced_pod_portforward, pods[0].metadata.name, space, ports="8080").socket(8080)
forwarded.settimeout(60)
forwarded.sendall(b"GET /etc/hostname HTTP/1.0\r\n\r\n")
assert b" 200 " in forwarded.recv(100)

try:
    core.read_namespaced_config_map("none", space)
    raise SystemExit("what is not there was read")
except client.ApiException as error:
    assert (error.status, error.reason) == (404, "Not Found"), error

core.delete_namespace(space)
print("done")
