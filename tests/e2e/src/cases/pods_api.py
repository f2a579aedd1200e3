"""pods_api.py PROTO_DIR UID: calls each method of the Pods API, then prints the watch events of one pod."""

import sys

import grpc

SOCKET = "/var/lib/kubelet/pods-api/pods-api.sock"


def main(protos: str, uid: str) -> None:
    sys.path.append(protos)
    api, services = grpc.protos_and_services("pods.proto")
    with grpc.insecure_channel(f"unix:{SOCKET}", [("grpc.default_authority", SOCKET)]) as channel:
        client = services.PodsStub(channel)
        listed = client.ListPods(api.ListPodsRequest(), timeout=30).pods
        print("listed", sum(uid.encode() in pod for pod in listed))
        print("found", uid.encode() in client.GetPod(api.GetPodRequest(podUID=uid), timeout=30).pod)
        try:
            client.GetPod(api.GetPodRequest(podUID="absent"), timeout=30)
        except grpc.RpcError as error:
            print(error.code().name)
        for event in client.WatchPods(api.WatchPodsRequest(), timeout=120):
            if not event.pod or uid.encode() in event.pod:
                print(api.EventType.Name(event.type), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
