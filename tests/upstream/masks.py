"""What differs from run to run (uids, versions, the present time) is masked, not dropped: it must still be there."""

import json
import re
import time

import wire

STARTED = int(time.time())
LONG_AGO = 1704067200  # 2024-01-01, the time of the samples.
NO_UID = b"00000000-0000-0000-0000-000000000000"
MASKS = {
    r"[0-9a-f]{8}-[0-9a-f-]{27}": "UID",
    r"(?!2024|0001)\d{4}-\d\d-\d\dT[\d:]{8}Z": "NOW",
    r"(?<=X509SHA256=)\w+": "0" * 64,
    r'(?<="resourceVersion": ")\d+': "RV",
}


def steady(body):
    text = json.dumps(body)
    for pattern, mask in MASKS.items():
        text = re.sub(pattern, mask, text)
    return json.loads(text, object_hook=steady_part)


def steady_part(part):
    if "managedFields" in part:  # Their order depends on the second in which each was written.
        who = ("manager", "operation", "subresource")
        part["managedFields"] = {" ".join(e.pop(key) for key in who if key in e): e for e in part["managedFields"]}
    if "columnDefinitions" in part:
        part["columnDefinitions"] = ["{name}|{type}|{format}|{priority}".format(**c) for c in part["columnDefinitions"]]
    if "cells" in part:
        part["cells"] = ["AGE" if re.fullmatch(r"(\d+[smhdy]){1,2}", str(cell)) else cell for cell in part["cells"]]
    return part


def steady_bytes(data, uid):
    data = re.sub(rb"(?<=X509SHA256=)\w{64}", b"0" * 64, data.replace(uid.encode(), NO_UID))
    for second in range(STARTED, int(time.time()) + 1):
        data = data.replace(wire.field(1, second), wire.field(1, LONG_AGO))
    return wire.replaced(wire.replaced(data, wire.RESOURCE_VERSION, b"1"), wire.MANAGED_FIELDS, None)
