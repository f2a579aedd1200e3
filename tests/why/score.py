"""Applies broken workloads to the cluster of $KUBECONFIG, each in its own namespace, and scores `coxswain why`.

The scenarios are model-written and model-labelled. Their ideas come from SREGym (github.com/SREGym/SREGym),
K8sQuest (github.com/Manoj-engineer/k8squest) and the page titles of
github.com/devopsaitoolkit/kubernetes-troubleshooting. Each is a manifest that starts with these comments:

  ask:     the arguments of `coxswain why`
  expect:  a case-insensitive pattern for the root cause; the findings and suspicions must match all of them
  then:    optional shell commands that break the workload once it runs
  needs:   `history`, if the cause is a change
  source, cause: for the reader

The run fails on an error, on an all-clear (exit code 0), or if fewer than 90% of the answers name the cause.
"""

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
from dataclasses import dataclass
from pathlib import Path

import yaml

SECONDS_TO_FAIL = 120
SECONDS_TO_START = 300
TARGET = 0.9


@dataclass
class Scenario:
    path: Path
    # A number, because a name could match the pattern.
    namespace: str

    def header(self, key: str) -> list[str]:
        return re.findall(rf"^# {key}: (.*)", self.path.read_text("utf-8-sig"), re.MULTILINE)

    def objects(self) -> Iterator[dict]:
        yield {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace}}
        for item in filter(None, yaml.safe_load_all(self.path.read_bytes())):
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
    items = [item for scenario in scenarios for item in scenario.objects()]
    kubectl("create", "--validate=false", "-f", "-", stdin=yaml.safe_dump_all(items))
    wait_for_containers()
    for scenario in scenarios:
        for command in scenario.header("then"):
            script = f'kubectl() {{ command kubectl -n "$NAMESPACE" "$@"; }}; {command}'
            subprocess.check_output(["bash", "-ec", script], env=os.environ | {"NAMESPACE": scenario.namespace})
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
    command = ["coxswain", "why", "-n", scenario.namespace, "-o", "json", *scenario.header("ask")[0].split()]
    answer = subprocess.run(command, capture_output=True, text=True, timeout=120)
    (answers / f"{scenario.path.stem}.json").write_text(answer.stdout or answer.stderr)
    if answer.returncode not in (3, 4):
        return "error" if answer.returncode else "all-clear"
    report = json.loads(answer.stdout)
    text = "\n".join(statements([report["findings"], report.get("suspicions")]))
    is_named = all(re.search(pattern, text, re.IGNORECASE) for pattern in scenario.header("expect"))
    return "cause" if is_named else "symptom only"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--no-history", action="store_true", help="skip the scenarios that need object history")
    parser.add_argument("files", nargs="*", type=Path, default=sorted(Path(__file__).parent.glob("scenarios/*.yaml")))
    options = parser.parse_args()
    scenarios = [Scenario(path, f"s{number:02}") for number, path in enumerate(options.files, 1)]
    scenarios = [each for each in scenarios if not (options.no_history and "history" in each.header("needs"))]
    for scenario in scenarios:
        if not scenario.header("ask") or not scenario.header("expect"):
            parser.error(f"{scenario.path} needs the comments '# ask:' and '# expect:'")
    set_up(scenarios)
    answers, totals = Path(tempfile.mkdtemp(prefix="coxswain-why.", dir="/var/tmp")), Counter[str]()
    for scenario in scenarios:
        result = score(scenario, answers)
        totals[result] += 1
        print(f"{result:13} {scenario.namespace} {scenario.path.stem}", flush=True)
    (answers / "pods.txt").write_text(kubectl("get", "pods", "-A"))
    with (answers / "scan.txt").open("w") as scan:
        subprocess.run(["coxswain", "why", "-A"], stdout=scan, stderr=scan, timeout=120)
    print(", ".join(f"{result}: {totals[result]}" for result in ("cause", "symptom only", "all-clear", "error")))
    print(f"The answers are in {answers}")
    return int(totals["all-clear"] + totals["error"] > 0 or totals["cause"] < TARGET * len(scenarios))


if __name__ == "__main__":
    sys.exit(main())
