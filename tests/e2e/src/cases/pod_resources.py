"""pod_resources.py PROTO_DIR POD: calls each method of the pod resources API and prints the responses as JSON."""

import json
import sys

import grpc
from google.protobuf.json_format import MessageToDict

SOCKET = "/var/lib/kubelet/pod-resources/kubelet.sock"


def main(protos: str, pod: str) -> None:
    sys.path.append(protos)
    api, services = grpc.protos_and_services("podresources.proto")
    # Go clients that dial a path send it as the authority.
    with grpc.insecure_channel(f"unix:{SOCKET}", [("grpc.default_authority", SOCKET)]) as channel:
        client = services.PodResourcesListerStub(channel)
        responses = {
            "list": MessageToDict(client.List(api.ListPodResourcesRequest(), timeout=30)),
            "allocatable": MessageToDict(client.GetAllocatableResources(api.AllocatableResourcesRequest(), timeout=30)),
        }
        for name in ("absent", pod):
            request = api.GetPodResourcesRequest(pod_name=name, pod_namespace="default")
            try:
                responses[name] = MessageToDict(client.Get(request, timeout=30).pod_resources)
            except grpc.RpcError as error:
                responses[name] = error.details()
    print(json.dumps(responses))


if __name__ == "__main__":
    main(*sys.argv[1:])
