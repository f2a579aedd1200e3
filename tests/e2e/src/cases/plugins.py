"""A driver of volumes, a driver of claims and a device plugin for one node, on another gRPC than the kubelet's.

plugins.py NODE_DIR PROTO_DIR KIND    prints every call as a line of JSON

A call is not answered while there is a file NODE_DIR/hang.METHOD, and fails while there is NODE_DIR/fail.METHOD.
"""

import json
import os
import queue
import signal
import stat
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc
from google.protobuf.json_format import MessageToDict

node, protos, kind = sys.argv[1:]
sys.path.append(protos)
root = "/var/lib/kubelet"
registration, registration_grpc = grpc.protos_and_services("registration.proto")


def told(method):
    def call(self, request, context):
        print(method.__name__, json.dumps(MessageToDict(request), sort_keys=True), flush=True)
        while os.path.exists(f"{node}/hang.{method.__name__}"):
            time.sleep(0.1)
        if os.path.exists(f"{node}/fail.{method.__name__}"):
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "injected failure")
        return method(self, request)

    return call


def serve(path, *services):
    server = grpc.server(ThreadPoolExecutor(8))
    for add, service in services:
        add(service, server)
    server.add_insecure_port(f"unix:{path}")
    server.start()
    return server


def register(name, type_, version, *services):
    class Registration(registration_grpc.RegistrationServicer):
        def GetInfo(self, request, context):
            return registration.PluginInfo(type=type_, name=name, supported_versions=[version])

        @told
        def NotifyRegistrationStatus(self, request):
            return registration.RegistrationStatusResponse()

    own = (registration_grpc.add_RegistrationServicer_to_server, Registration())
    server = serve(f"{root}/plugins_registry/{name}.sock", own, *services)
    signal.signal(signal.SIGTERM, lambda *_: server.stop(0))
    server.wait_for_termination()


def is_mounted(path):
    return any(line.split()[4] == path for line in open("/proc/self/mountinfo"))


def bind(source, target):
    os.makedirs(target, exist_ok=True)
    if not is_mounted(target):
        subprocess.run(["mount", "--bind", source, target], check=True)


def unbind(target):
    if is_mounted(target):
        subprocess.run(["umount", target], check=True)


def volumes(name: str = "disk.example.com", topology_key: str = "disk.example.com/rack") -> None:
    csi, csi_grpc = grpc.protos_and_services("csi.proto")

    def disk(request):
        os.makedirs(f"{node}/disks/{request.volume_id}", exist_ok=True)
        return f"{node}/disks/{request.volume_id}"

    class Node(csi_grpc.NodeServicer):
        def NodeGetInfo(self, request, context):
            rack = {"segments": {topology_key: "r7"}}
            limit = 3 if os.path.exists(f"{node}/fewer-volumes") else 5
            return csi.NodeGetInfoResponse(node_id="machine-2", max_volumes_per_node=limit, accessible_topology=rack)

        def NodeGetCapabilities(self, request, context):
            can = [{"rpc": {"type": name}} for name in ("STAGE_UNSTAGE_VOLUME", "GET_VOLUME_STATS", "EXPAND_VOLUME")]
            return csi.NodeGetCapabilitiesResponse(capabilities=can)

        @told
        def NodeStageVolume(self, request):
            if request.volume_capability.HasField("mount"):
                bind(disk(request), request.staging_target_path)
            return csi.NodeStageVolumeResponse()

        @told
        def NodePublishVolume(self, request):
            if request.volume_capability.HasField("mount"):
                bind(request.staging_target_path or disk(request), request.target_path)
            elif not os.path.exists(request.target_path):
                os.mknod(request.target_path, stat.S_IFBLK | 0o600, os.makedev(7, 200))
            return csi.NodePublishVolumeResponse()

        @told
        def NodeUnpublishVolume(self, request):
            unbind(request.target_path)
            return csi.NodeUnpublishVolumeResponse()

        @told
        def NodeUnstageVolume(self, request):
            unbind(request.staging_target_path)
            return csi.NodeUnstageVolumeResponse()

        def NodeGetVolumeStats(self, request, context):
            usage = [{"unit": "BYTES", "total": 1000, "used": 300, "available": 700}]
            return csi.NodeGetVolumeStatsResponse(usage=usage if is_mounted(request.volume_path) else [])

        @told
        def NodeExpandVolume(self, request):
            return csi.NodeExpandVolumeResponse()

    register(name, "CSIPlugin", "1.0.0", (csi_grpc.add_NodeServicer_to_server, Node()))


def ebs() -> None:
    volumes("ebs.csi.aws.com", "topology.ebs.csi.aws.com/zone")


def claims(version="v1", service="dra.proto"):
    """Streams the contents of NODE_DIR/health.json as the health of its device."""
    dra, dra_grpc = grpc.protos("dra.proto"), grpc.services(service)
    health, health_grpc = grpc.protos_and_services("dra_health.proto")
    names = {"pool_name": "node-2", "device_name": "gpu-0"}
    device = {"name": "gpu-0", "containerEdits": {"env": ["GPU=gpu-0"]}}
    with open(f"{node}/cdi/gpu.json", "w") as spec:
        json.dump({"cdiVersion": "0.5.0", "kind": "example.com/gpu", "devices": [device]}, spec)

    class Plugin(dra_grpc.DRAPluginServicer):
        @told
        def NodePrepareResources(self, request):
            prepared = {"devices": [{"cdi_device_ids": ["example.com/gpu=gpu-0"], **names}]}
            return dra.NodePrepareResourcesResponse(claims={claim.uid: prepared for claim in request.claims})

        @told
        def NodeUnprepareResources(self, request):
            return dra.NodeUnprepareResourcesResponse(claims={claim.uid: {} for claim in request.claims})

    class Health(health_grpc.DRAResourceHealthServicer):
        def NodeWatchResources(self, request, context):
            while context.is_active():
                with suppress(OSError, ValueError), open(f"{node}/health.json") as report:
                    yield health.NodeWatchResourcesResponse(devices=[{"device": names, **json.load(report)}])
                time.sleep(0.1)

    plugin = (dra_grpc.add_DRAPluginServicer_to_server, Plugin())
    monitor = (health_grpc.add_DRAResourceHealthServicer_to_server, Health())
    register("gpu.example.com", "DRAPlugin", f"{version}.DRAPlugin", plugin, monitor)


def beta_claims():
    claims("v1beta1", "dra_v1beta1.proto")


def devices(pre_start: bool = True) -> None:
    api, api_grpc = grpc.protos_and_services("deviceplugin.proto")

    class Plugin(api_grpc.DevicePluginServicer):
        def GetDevicePluginOptions(self, request, context):
            return api.DevicePluginOptions(pre_start_required=pre_start, get_preferred_allocation_available=True)

        def ListAndWatch(self, request, context):
            ended = queue.Queue()
            context.add_callback(lambda: ended.put(None))
            health = {"a": "Healthy", "b": "Healthy", "c": "Unhealthy"}
            listed = [{"id": id_, "health": said} for id_, said in health.items()]
            listed[0]["topology"] = {"nodes": [{"id": 0}]}
            yield api.ListAndWatchResponse(devices=listed)
            ended.get()

        def GetPreferredAllocation(self, request, context):
            last = max(request.container_requests[0].available_device_ids)
            return api.PreferredAllocationResponse(container_responses=[{"device_ids": [last]}])

        @told
        def Allocate(self, request):
            zeros = {"container_path": "/dev/dongle", "host_path": "/dev/zero", "permissions": "r"}
            envs = {"DONGLE": ",".join(request.container_requests[0].devices_ids)}
            return api.AllocateResponse(container_responses=[{"envs": envs, "devices": [zeros]}])

        @told
        def PreStartContainer(self, request):
            return api.PreStartContainerResponse()

    own, kubelet = (f"{root}/device-plugins/{name}.sock" for name in ("dongle", "kubelet"))
    while True:
        server = serve(own, (api_grpc.add_DevicePluginServicer_to_server, Plugin()))
        # The authority is what plugins in Go send that dial by a path.
        with grpc.insecure_channel(f"unix:{kubelet}", [("grpc.default_authority", kubelet)]) as channel:
            asked = api.RegisterRequest(version="v1beta1", endpoint="dongle.sock", resource_name="example.com/dongle")
            api_grpc.RegistrationStub(channel).Register(asked, wait_for_ready=True)
        print("Registered", flush=True)
        while os.path.exists(own):
            time.sleep(0.1)
        server.stop(0).wait()


{
    "volumes": volumes,
    "ebs": ebs,
    "claims": claims,
    "beta-claims": beta_claims,
    "devices": devices,
    "plain-devices": lambda: devices(pre_start=False),
}[kind]()
