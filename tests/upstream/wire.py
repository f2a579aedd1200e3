"""Kubernetes' protobuf without a schema, so that no table of ours has a say in what the bytes mean."""

MEDIA_TYPE = "application/vnd.kubernetes.protobuf"
MAGIC = b"k8s\0"
# Paths of field numbers in an envelope.
API_VERSION, RESOURCE_VERSION, MANAGED_FIELDS = (1, 1), (2, 1, 6), (2, 1, 17)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def envelope(version, kind, message):
    return MAGIC + field(1, field(1, version.encode()) + field(2, kind.encode())) + field(2, message)


def take_varint(data):
    for at, byte in enumerate(data):
        if byte < 128:
            return sum((part & 127) << 7 * place for place, part in enumerate(data[: at + 1])), data[at + 1 :]
    raise ValueError("a varint without an end")


def fields(data):
    """Pairs of a field's number and its integer or bytes."""
    while data:
        tag, data = take_varint(data)
        value, data = take_varint(data)
        if tag & 7 == 2 and value <= len(data):
            value, data = data[:value], data[value:]
        elif tag & 7:
            raise ValueError("not a message")
        yield tag >> 3, value


def replaced(data, path, new):
    """The message `data` with `new` in the field that the numbers of `path` lead to, or without it for None."""
    if not path:
        return new
    pairs = [(at, replaced(value, path[1:], new) if at == path[0] else value) for at, value in fields(data)]
    return b"".join(field(at, value) for at, value in pairs if value is not None)


def tree(data):
    """Values by field number. Zeros are left out: Go writes them for every field that is no pointer, set or not."""
    if isinstance(data, int):
        return data
    text, found = data.decode("latin-1"), {}
    try:
        members = [] if text.isprintable() else [(at, tree(value)) for at, value in fields(data)]
    except ValueError:
        return text
    for at, value in members:
        if value:
            found.setdefault(str(at), []).append(value)
    return found if members else text
