"""Negotiation, and deletions of collections."""

maps = "/api/v1/namespaces/shapes/configmaps"
ask("a namespace", "POST", "/api/v1/namespaces", {"metadata": {"name": "shapes"}})
ask("half a pair", "POST", maps, '{"metadata": {"name": "a"}, "data": {"k": "\\ud83d"}}')
ask("two documents", "POST", maps, "metadata: {name: b}\n---\nmetadata: {name: c}", "application/yaml")
for shape in ["Table", "PartialObjectMetadata", "PartialObjectMetadataList"]:
    for version in ["g=meta.k8s.io;v=v1", "g=meta.k8s.io;v=v1beta1", "g=meta.k8s.io;v=v2", "v=v1"]:
        for below in ["", "/a"]:
            ask(f"{shape} {version}", "GET", maps + below, headers={"Accept": f"application/json;as={shape};{version}"})
ask("a watch as YAML", "GET", f"{maps}?watch=1&timeoutSeconds=1", headers={"Accept": "application/yaml"})
ask("a collection", "DELETE", maps)
