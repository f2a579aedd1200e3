"""Runs e2e.test through Ginkgo and reads its JSON reports."""

import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from results import Result
from specs import Spec, is_conformance

Report = dict[str, Any]
# Keeps each --focus below the kernel's limit of 128 KiB for one argument.
NAMES_PER_FLAG = 100
# The pod garbage collector's spec counts on having the only terminated pods, and HPA specs on idle CPUs.
SERIAL_TAGS = ("[Serial]", "[Disruptive]", "[Feature:PodGarbageCollector]", "[Feature:HPA]")
# Interrupted workers still visit each remaining spec of the whole suite, which takes minutes on a busy host.
REPORT_SECONDS = 900


def read_reports(path: Path) -> list[Report]:
    return [report for suite in json.loads(path.read_text()) for report in suite["SpecReports"] or []]


def name_of(report: Report) -> str:
    return " ".join(filter(None, [*(report["ContainerHierarchyTexts"] or []), report["LeafNodeText"]]))


def list_specs(suite: Path) -> list[Spec]:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "specs.json")
        flags = ["--kubeconfig=/dev/null", "--ginkgo.dry-run", "--ginkgo.focus=.", f"--ginkgo.json-report={path}"]
        done = subprocess.run([suite / "e2e.test", *flags], capture_output=True, text=True, cwd=directory)
        if not path.exists():
            raise RuntimeError(f"e2e.test failed to list its specs:\n{(done.stdout + done.stderr)[-2000:]}")
        reports = {name_of(report): report for report in read_reports(path) if report["LeafNodeType"] == "It"}
    return [
        Spec(name, bool(report.get("IsSerial")) or any(tag in name for tag in SERIAL_TAGS))
        for name, report in sorted(reports.items())
        if report["State"] != "pending"
    ]


def focus_flags(names: list[str]) -> list[str]:
    quoted = [re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", name) for name in sorted(names)]
    groups = (quoted[start : start + NAMES_PER_FLAG] for start in range(0, len(quoted), NAMES_PER_FLAG))
    return [f"--focus=^Kubernetes e2e suite (?:{'|'.join(group)})$" for group in groups]


def state_of(report: Report) -> str | None:
    """Returns None for a spec that was filtered out or interrupted, so that a resumed run includes it."""
    state = report["State"]
    if state in ("interrupted", "pending") or (state == "skipped" and not report.get("Failure")):
        return None
    if state == "skipped" and not is_conformance(name_of(report)):
        return "skipped"
    return "passed" if state == "passed" else "failed"


def save_failure(report: Report, directory: Path) -> Path:
    path = directory / f"failed-{hashlib.sha256(name_of(report).encode()).hexdigest()[:10]}.log"
    failure = report["Failure"]
    output = [report.get(key, "") for key in ("CapturedGinkgoWriterOutput", "CapturedStdOutErr")]
    stack = [failure.get("ForwardedPanic", ""), failure["Location"].get("FullStackTrace", "")]
    path.write_text("\n\n".join(filter(None, [name_of(report), failure["Message"], *stack, *output])))
    return path


def collect(reports: list[Report], directory: Path) -> dict[str, Result]:
    """Returns the results of the finished specs. Raises RuntimeError if the suite's setup failed."""
    results = {}
    # Some specs share a name. Failures come last, so that they are the result for that name.
    for report in sorted(reports, key=lambda report: (state_of(report) == "failed", state_of(report) == "passed")):
        state, kind = state_of(report), report["LeafNodeType"]
        if state is None or (kind != "It" and state != "failed"):
            continue
        log = str(save_failure(report, directory)) if state == "failed" else ""
        if "BeforeSuite" in kind:
            raise RuntimeError(f"the suite's setup failed; see {log}")
        name = name_of(report) if kind == "It" else f"[{kind}] {name_of(report)}"
        results[name] = Result(state, report.get("Failure", {}).get("Message", ""), report["RunTime"] / 1e9, log)
    return results


def run(
    suite: Path,
    kubeconfig: Path,
    nodes: int,
    batch: list[Spec],
    procs: int,
    directory: Path,
    should_stop: Callable[[], bool],
) -> dict[str, Result]:
    """Runs one batch without retries, and interrupts it when `should_stop` returns true."""
    command = [str(suite / "ginkgo"), f"--procs={procs}", "--timeout=24h", "--no-color", "--silence-skips", "-v"]
    command += ["--json-report=report.json", f"--output-dir={directory}", *focus_flags([spec.name for spec in batch])]
    command += [str(suite / "e2e.test"), "--", f"--kubeconfig={kubeconfig}", "--provider=skeleton"]
    command += ["--disable-log-dump", "--node-schedulable-timeout=5m", f"--e2e-output-dir={directory}"]
    # Only the first worker counts the nodes itself. The others would skip every spec that needs two.
    command.append(f"--num-nodes={nodes}")
    if kubectl := shutil.which("kubectl"):
        # One spec copies kubectl into a pod, where a symbolic link would be broken.
        command.append(f"--kubectl-path={Path(kubectl).resolve()}")
    with (directory / "ginkgo.log").open("w") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
    while process.poll() is None and not should_stop():
        time.sleep(0.5)
    stop(process, directory / "ginkgo.log")
    # Specs can leave kubectl running.
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    reports = read_reports(directory / "report.json") if (directory / "report.json").exists() else []
    if not reports:
        raise RuntimeError(f"Ginkgo wrote no report; see {directory}/ginkgo.log")
    return collect(reports, directory)


def stop(process: subprocess.Popen[bytes], log: Path) -> None:
    """Ends a run. The second interrupt skips the specs' cleanup. Any interrupt truncates a report that has begun."""
    for number, seconds in [(signal.SIGINT, 5), (signal.SIGINT, REPORT_SECONDS), (signal.SIGKILL, 10)]:
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            if process.poll() is None:
                if number == signal.SIGKILL or b"\n[ReportAfterSuite]" not in log.read_bytes():
                    interrupt(process.pid, number)
                process.wait(seconds)


def interrupt(ginkgo: int, number: int) -> None:
    """Signals Ginkgo's workers. Signalling the whole group would also kill kubectl, which would fail its spec."""
    workers = subprocess.run(["pgrep", "--parent", str(ginkgo)], capture_output=True, text=True).stdout.split()
    for pid in workers or [str(ginkgo)]:
        with suppress(ProcessLookupError):
            os.kill(int(pid), number)
