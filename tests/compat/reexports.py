"""Copies items that a crate re-exports from another crate into its rustdoc JSON.

cargo-semver-checks reads one crate at a time, so it would report an item that has moved to another crate as removed.
"""

from collections.abc import Callable
from typing import Any

Crate = dict[str, Any]
# The keys whose integers are IDs of items or of external crates.
ID_KEYS = {"id", "items", "impls", "fields", "variants", "implementations", "tuple", "links", "crate_id"}


def shifted(value: Any, offset: int, key: str = "") -> Any:
    """Adds `offset` to every ID. The crate ID 0 means "this crate", and stays."""
    if isinstance(value, dict):
        return {name: shifted(inner, offset, key if key == "links" else name) for name, inner in value.items()}
    if isinstance(value, list):
        return [shifted(inner, offset, key) for inner in value]
    if type(value) is int and key in ID_KEYS and (key, value) != ("crate_id", 0):
        return value + offset
    return value


def graft(crate: Crate, other: Crate) -> dict[tuple[str, ...], int]:
    """Adds the items of `other` to `crate`, where no path leads to them yet. Returns their IDs by kind and path."""
    tables = ("index", "paths", "external_crates")
    offset = 1 + max(int(key) for table in tables for key in crate[table])
    for table in tables:
        crate[table].update({str(int(key) + offset): shifted(row, offset) for key, row in other[table].items()})
    own = {key: row for key, row in other["paths"].items() if row["crate_id"] == 0}
    return {(row["kind"], *row["path"]): int(key) + offset for key, row in own.items()}


def inline(crate: Crate, document: Callable[[str], Crate | None]) -> None:
    """Resolves the public re-exports of `crate`. `document` returns another crate by name, or None to skip it."""
    public = (item["inner"] for item in crate["index"].values() if item["visibility"] == "public")
    grafted: dict[str, dict[tuple[str, ...], int]] = {}
    for use in [inner["use"] for inner in public if "use" in inner]:
        target = crate["paths"].get(str(use["id"]))
        if not target or target["crate_id"] == 0:
            continue
        name = target["path"][0]
        if name not in grafted:
            other = document(name)
            grafted[name] = graft(crate, other) if other else {}
        use["id"] = grafted[name].get((target["kind"], *target["path"]), use["id"])
