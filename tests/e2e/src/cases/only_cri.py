"""only_cri.py FROM TO [events] [split]: a runtime that speaks CRI and nothing else, by passing that on to containerd.

Checkpoint requests and OTLP exports are printed and acknowledged. Calls with a trace context are logged.
With `split`, the runtime reports a separate container filesystem.
"""
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

# The protobuf field container_filesystems, with the mount point /run and 7 used bytes.
CONTAINER_FS = b"\x12\x0c\x12\x06\x0a\x04/run\x1a\x02\x08\x07"
behind = grpc.insecure_channel(f"unix://{sys.argv[2]}")


class Passing(grpc.GenericRpcHandler):
    def service(self, call):
        def once(request, context):
            is_split = "split" in sys.argv[3:] and call.method.endswith("/ImageFsInfo")
            try:
                return behind.unary_unary(call.method)(request) + (CONTAINER_FS if is_split else b"")
            except grpc.RpcError as error:
                context.abort(error.code(), error.details())

        def streamed(request, context):
            answers = behind.unary_stream(call.method)(request)
            context.add_callback(answers.cancel)
            try:
                yield from answers
            except grpc.RpcError as error:
                context.abort(error.code(), error.details())

        def record(request, context):
            print(call.method, request, flush=True)
            return b""

        if "traceparent" in dict(call.invocation_metadata):
            print(f"traced {call.method}", flush=True)
        if call.method.endswith(("/CheckpointContainer", "TraceService/Export")):
            return grpc.unary_unary_rpc_method_handler(record)
        if call.method.endswith("/GetContainerEvents"):
            return grpc.unary_stream_rpc_method_handler(streamed) if "events" in sys.argv[3:] else None
        return grpc.unary_unary_rpc_method_handler(once) if call.method.startswith("/runtime.v1.") else None


server = grpc.server(ThreadPoolExecutor(16), handlers=[Passing()])
server.add_insecure_port(f"unix://{sys.argv[1]}")
server.start()
print("listening", flush=True)
server.wait_for_termination()
