"""Applies broken workloads to the cluster of $KUBECONFIG, each in its own namespace, and scores `coxswain why`.

The scenarios are model-written and model-labelled. Their ideas come from SREGym (github.com/SREGym/SREGym),
K8sQuest (github.com/Manoj-engineer/k8squest) and the page titles of
github.com/devopsaitoolkit/kubernetes-troubleshooting. Each is a manifest that starts with these comments:

  ask:     the arguments of `coxswain why`
  expect:  a case-insensitive pattern for the root cause; the findings and suspicions must match all of them.
           `^Found nothing wrong` marks a healthy workload, which must get that summary and exit code 0
  then:    optional shell commands that break the workload once it runs
  needs:   `history`, if the cause is a change; `nodes`, if it changes nodes and must run after the others;
           `crds.yaml`, to apply the file of that name from the scenario's directory first
  lead:    an optional pattern for the start of the first fix
  undo:    `none`, or patterns for the `KIND/NAME PATH` that the undo may change (default: those that the answer names)
  finally: optional shell commands that must succeed after the undo
  source, cause: for the reader

A Namespace that none of the manifest's objects is in stands for the scenario's own, which gets its labels. The images
are busybox:1.36, nginx:debian and coxswain/web:v1.

Every undo that is offered is run. The workload must then recover, also after its pods are replaced, and nothing else
may change. The run fails on bad advice, on an error, on a false alarm about a healthy workload, on an all-clear (exit
code 0) for a broken one, or if fewer than 90% of the answers for broken ones name the cause.
"""

# The first-try score in docs/benchmarks.md comes from scenarios that the checks were not designed for. The invented
# ones were written without reading the checks, and only their misses were kept as tests.

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import undo
import yaml

SECONDS_TO_FAIL = 120
SECONDS_TO_START = 300
TARGET = 0.9
CHARTS = Path(__file__).parent / "charts"
CRDS = "crds.yaml"
HEALTHY = "^Found nothing wrong"


@dataclass
class Scenario:
    path: Path
    # A number, because a name could match the pattern.
    namespace: str

    def header(self, key: str) -> list[str]:
        return re.findall(rf"^# {key}: (.*)", self.path.read_text("utf-8-sig"), re.MULTILINE)

    def is_healthy(self) -> bool:
        return self.header("expect") == [HEALTHY]

    def run(self, key: str) -> None:
        """Runs the shell commands of a header."""
        variables = {"NAMESPACE": self.namespace, "HELM_NAMESPACE": self.namespace, "CHARTS": str(CHARTS)}
        for command in self.header(key):
            script = f'kubectl() {{ command kubectl -n "$NAMESPACE" "$@"; }}; {command}'
            subprocess.check_output(["bash", "-ec", script], env=os.environ | variables)

    def ask(self) -> subprocess.CompletedProcess[str]:
        command = ["coxswain", "why", "-n", self.namespace, "-o", "json", *self.header("ask")[0].split()]
        return subprocess.run(command, capture_output=True, text=True, timeout=120)

    def objects(self) -> Iterator[dict]:
        items = list(filter(None, yaml.safe_load_all(self.path.read_bytes())))
        used = {item["metadata"].get("namespace") for item in items}
        own = [item for item in items if item["kind"] == "Namespace" and item["metadata"]["name"] not in used][:1]
        metadata = own[0]["metadata"] if own else {}
        yield {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata | {"name": self.namespace}}
        for item in items:
            if item not in own:
                item["metadata"].setdefault("namespace", self.namespace)
                yield item


def kubectl(*arguments: str, stdin: str = "") -> str:
    return subprocess.check_output(["kubectl", *arguments], input=stdin, text=True)


def wait_for_containers() -> None:
    """Waits until the number of scheduled, pending pods is stable, and each has an address."""
    deadline, previous = time.monotonic() + SECONDS_TO_START, -1
    while time.monotonic() < deadline:
        time.sleep(10)
        selector = "--field-selector=spec.nodeName!=,status.phase=Pending"
        pods = json.loads(kubectl("get", "pods", "-A", selector, "-o", "json"))["items"]
        if len(pods) == previous and all("podIP" in pod["status"] for pod in pods):
            return
        previous = len(pods)
    print("warning: some scheduled pods have not started", file=sys.stderr)


def set_up(scenarios: list[Scenario]) -> None:
    for crds in {each.path.with_name(CRDS) for each in scenarios if CRDS in " ".join(each.header("needs"))}:
        kubectl("apply", "-f", str(crds))
        kubectl("wait", "--for=condition=Established", "-f", str(crds))
    items = [item for scenario in scenarios for item in scenario.objects()]
    kubectl("create", "--validate=false", "-f", "-", stdin=yaml.safe_dump_all(items))
    wait_for_containers()
    for scenario in scenarios:
        scenario.run("then")
    # Asking once after a fixed time, instead of polling, also catches answers that are only sometimes right.
    time.sleep(SECONDS_TO_FAIL)


def statements(value: object) -> Iterator[str]:
    """Yields the text of findings, without the commands that they suggest."""
    if isinstance(value, dict):
        yield from statements([member for key, member in value.items() if key not in ("command", "undo")])
    elif isinstance(value, list):
        for item in value:
            yield from statements(item)
    elif isinstance(value, str):
        yield value


def score(scenario: Scenario, answers: Path) -> str:
    answer = scenario.ask()
    (answers / f"{scenario.path.stem}.json").write_text(answer.stdout or answer.stderr)
    if scenario.is_healthy() and answer.returncode in (0, 3, 4):
        is_quiet = answer.returncode == 0 and re.match(HEALTHY, json.loads(answer.stdout)["summary"])
        return "healthy" if is_quiet else "false alarm"
    if answer.returncode not in (3, 4):
        return "error" if answer.returncode else "all-clear"
    report = json.loads(answer.stdout)
    text = "\n".join(statements([report["findings"], report.get("suspicions")]))
    is_named = all(re.search(pattern, text, re.IGNORECASE) for pattern in scenario.header("expect"))
    return "cause" if is_named else "symptom only"


def check_advice(scenario: Scenario, answers: Path, has_history: bool) -> tuple[int, str]:
    """Runs the answer's undo commands. Returns their number, and what is wrong with the advice."""
    report = json.loads((answers / f"{scenario.path.stem}.json").read_text())
    problems = report["findings"] + report["suspicions"]
    offered = {problem["undo"]: problem["change"] for problem in problems if problem["undo"]}
    expected, fix = scenario.header("undo"), problems[0]["fix"] if problems else ""
    if not all(re.match(pattern, fix) for pattern in scenario.header("lead")):
        return 0, f"the advice is: {fix}"
    if not offered:
        return 0, "no undo is offered" if has_history and expected not in ([], ["none"]) else ""
    if expected == ["none"]:
        return 0, f"an undo is offered: {', '.join(offered)}"
    allowed = expected or [undo.stated_fields(change) for change in offered.values()]
    try:
        failure = undo.check(scenario.namespace, list(offered), allowed, lambda: scenario.ask().returncode == 0)
        if not failure:
            scenario.run("finally")
    except subprocess.CalledProcessError as error:
        failure = str(error)
    return len(offered), failure


def run_together(scenarios: list[Scenario], answers: Path, has_history: bool) -> Counter[str]:
    set_up(scenarios)
    totals, answered = Counter[str](), []
    for scenario in scenarios:
        result = score(scenario, answers)
        totals[result] += 1
        if result in ("cause", "symptom only"):
            answered.append(scenario)
        print(f"{result:13} {scenario.namespace} {scenario.path.stem}", flush=True)
    with (answers / "pods.txt").open("a") as pods, (answers / "scan.txt").open("a") as scan:
        pods.write(kubectl("get", "pods", "-A"))
        subprocess.run(["coxswain", "why", "-A"], stdout=scan, stderr=scan, timeout=120)
    with ThreadPoolExecutor(len(scenarios)) as pool:
        results = pool.map(lambda scenario: check_advice(scenario, answers, has_history), answered)
        for scenario, (undos, failure) in zip(answered, results, strict=True):
            if undos or failure:
                result = "bad advice" if failure else "undo works"
                totals[result] += 1
                print(f"{result:13} {scenario.namespace} {scenario.path.stem} {failure}".rstrip(), flush=True)
    return totals


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--no-history", action="store_true", help="skip the scenarios that need object history")
    parser.add_argument("files", nargs="*", type=Path, default=sorted(Path(__file__).parent.glob("scenarios/*.yaml")))
    options = parser.parse_args()
    files = [path for path in options.files if path.name != CRDS]
    scenarios = [Scenario(path, f"s{number:02}") for number, path in enumerate(files, 1)]
    scenarios = [each for each in scenarios if not (options.no_history and "history" in each.header("needs"))]
    for scenario in scenarios:
        if not scenario.header("ask") or not scenario.header("expect"):
            parser.error(f"{scenario.path} needs the comments '# ask:' and '# expect:'")
    answers, totals = Path(tempfile.mkdtemp(prefix="coxswain-why.", dir="/var/tmp")), Counter[str]()
    alone = [[scenario] for scenario in scenarios if "nodes" in scenario.header("needs")]
    for group in filter(None, [[scenario for scenario in scenarios if [scenario] not in alone], *alone]):
        totals += run_together(group, answers, not options.no_history)
    results = ("cause", "symptom only", "all-clear", "healthy", "false alarm", "error", "undo works", "bad advice")
    print(", ".join(f"{result}: {totals[result]}" for result in results))
    print(f"The answers are in {answers}")
    failures = totals["all-clear"] + totals["false alarm"] + totals["error"] + totals["bad advice"]
    broken = sum(not scenario.is_healthy() for scenario in scenarios)
    return int(failures > 0 or totals["cause"] < TARGET * broken)


if __name__ == "__main__":
    sys.exit(main())
