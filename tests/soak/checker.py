"""Checks the invariants against the history of a run. No IO.

Every event has a `type` and a time `at`, in seconds. A `db` is one replica, as NAMESPACE/POD.

    ack      db, row, sent          PostgreSQL acknowledged a row that was sent no earlier than `sent`
    rows     db, rows, began        all rows, from a query that started at `began`
    volume   db, path, exists       the directory of the replica's PV, and whether it holds a database
    move     db                     the replica's volume is being moved, so its path may change
    running  db, containers         the containers that run the replica at the same time
    reached  source, target, host   a probe on `source` connected to the "open" or "denied" pod on `host`
    repair   fault, dbs             a fault ended, so these replicas must accept writes again
    doctor   fault, host, seconds, expected, output   one run during a fault, and the patterns that it must print
    error    message                a step failed
"""

import math
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

Event = dict[str, Any]
RESUME_SECONDS = 300
DOCTOR_SECONDS = 20


def select(history: Sequence[Event], kind: str) -> list[Event]:
    return [event for event in history if event["type"] == kind]


def by_db(history: Sequence[Event], kind: str) -> defaultdict[str, list[Event]]:
    groups = defaultdict(list)
    for event in select(history, kind):
        groups[event["db"]].append(event)
    return groups


def resume_times(history: Sequence[Event]) -> Iterator[tuple[Event, str, float]]:
    """The time from each repair until each replica acknowledged a new row, or infinity."""
    acks = by_db(history, "ack")
    for repair in select(history, "repair"):
        for db in repair["dbs"]:
            first = next((ack["at"] for ack in acks[db] if ack["sent"] >= repair["at"]), math.inf)
            yield repair, db, first - repair["at"]


def violations(history: Sequence[Event]) -> list[str]:
    found = [event["message"] for event in select(history, "error")]
    acks = by_db(history, "ack")
    for read in select(history, "rows"):
        if lost := {ack["row"] for ack in acks[read["db"]] if ack["at"] < read["began"]} - set(read["rows"]):
            found.append(f"{read['db']} lost {len(lost)} acknowledged rows, starting with row {min(lost)}")
    paths: dict[str, str] = {}
    for event in history:
        if event["type"] == "move":
            paths.pop(event["db"], None)
        elif event["type"] == "volume":
            db, path = event["db"], event["path"]
            if not event["exists"]:
                found.append(f"{db} lost its volume: {path} was erased")
            if paths.setdefault(db, path) != path:
                found.append(f"{db} lost its volume: {path} replaced {paths[db]}")
    for event in select(history, "running"):
        if len(event["containers"]) > 1:
            found.append(f"{event['db']} ran twice at {event['at']:.0f} s: {', '.join(event['containers'])}")
    for event in select(history, "reached"):
        if event["target"] == "denied":
            found.append(f"the deny-all pod on {event['host']} was reached from {event['source']}")
    for repair, db, delay in resume_times(history):
        if min(delay, history[-1]["at"] - repair["at"]) > RESUME_SECONDS:
            found.append(f"{db} took no write for {RESUME_SECONDS} s after {repair['fault']} at {repair['at']:.0f} s")
    for run in select(history, "doctor"):
        subject = f"doctor on {run['host']} during {run['fault']} at {run['at']:.0f} s"
        if run["seconds"] >= DOCTOR_SECONDS:
            found.append(f"{subject} took {run['seconds']:.0f} s")
        found += [f"{subject} did not print {one!r}" for one in run["expected"] if not re.search(one, run["output"])]
    return list(dict.fromkeys(found))


def gaps(history: Sequence[Event], dbs: Sequence[str], kinds: Sequence[str]) -> list[str]:
    """The evidence that a finished run lacks. A run that observed nothing must not pass."""
    repaired = {repair["fault"] for repair in select(history, "repair")}
    found = [f"the fault {kind} was not completed" for kind in kinds if kind not in repaired]
    # systemd repairs a killed daemon at once, and an upgrade leaves nothing to repair.
    # Volume faults concern one workload, so they ask `why` instead.
    lasting = [kind for kind in kinds if kind != "upgrade" and not re.search("^kill-|-volume$", kind)]
    diagnosed = {run["fault"] for run in select(history, "doctor")}
    found += [f"doctor did not run during {kind}" for kind in lasting if kind not in diagnosed]
    for kind in ("ack", "volume", "running"):
        found += [f"{db} has no {kind} event" for db in dbs if db not in by_db(history, kind)]
    reads = by_db(history, "rows")
    for db, acks in by_db(history, "ack").items():
        if not any(read["began"] > acks[-1]["at"] for read in reads[db]):
            found.append(f"{db} was not read after its last write")
    found += [f"{db} never resumed writes" for _, db, delay in resume_times(history) if delay == math.inf]
    if not any(event["target"] == "open" for event in select(history, "reached")):
        found.append("no probe reached an unprotected pod")
    return list(dict.fromkeys(found))
