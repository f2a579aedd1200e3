"""Saved results, and the JUnit report and summary that are made from them."""

import json
import re
from collections import Counter, defaultdict
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from xml.etree import ElementTree

from specs import is_conformance, sig

# "skipped" is the spec's own decision at run time; "excluded" is the skip list's.
STATES = ("passed", "failed", "skipped", "excluded", "not run")


@dataclass(frozen=True)
class Result:
    state: str
    message: str = ""
    seconds: float = 0
    log: str = ""
    attempts: int = 1


class Journal:
    """The latest result of each spec, and the settings that all parts of the run share."""

    def __init__(self, path: Path, settings: dict[str, str], resume: bool) -> None:
        self.path, self.settings = path, settings
        self.results: dict[str, Result] = {}
        self.parts = 0
        if not (resume and path.exists()):
            return
        try:
            saved = json.loads(path.read_text())
            self.results = {name: Result(**fields) for name, fields in saved["results"].items()}
            self.parts, previous = saved["parts"], saved["settings"]
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"cannot resume from {path}: {error!r}") from error
        if previous != settings:
            raise ValueError(f"cannot resume a run that used {previous} with {settings}; choose another --dir")

    def add(self, results: dict[str, Result]) -> None:
        for name, result in results.items():
            earlier = self.results.get(name)
            self.results[name] = replace(result, attempts=earlier.attempts + 1) if earlier else result
        self.save()

    def merge(self, path: Path) -> None:
        """Adds the results of a part that ran on another cluster. Only a failure replaces an existing result."""
        if not path.exists():
            raise ValueError(f"cannot merge {path}: no such file")
        other = Journal(path, self.settings, resume=True)
        new = {name: each for name, each in other.results.items() if name not in self.results or each.state == "failed"}
        if not new.items() <= self.results.items():
            self.results |= new
            self.parts += other.parts
            self.save()

    def save(self) -> None:
        fields = {name: asdict(result) for name, result in self.results.items()}
        temporary = self.path.with_suffix(".tmp")
        temporary.write_text(json.dumps({"settings": self.settings, "parts": self.parts, "results": fields}, indent=1))
        temporary.replace(self.path)


def junit(results: dict[str, Result]) -> bytes:
    def clean(text: str) -> str:
        return re.sub("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]", "?", text)

    counts = Counter(result.state for result in results.values())
    root = ElementTree.Element("testsuites")
    suite = ElementTree.SubElement(root, "testsuite", name="Kubernetes e2e suite", tests=str(len(results)))
    suite.set("failures", str(counts["failed"]))
    suite.set("skipped", str(len(results) - counts["failed"] - counts["passed"]))
    for name, result in sorted(results.items()):
        case = ElementTree.SubElement(suite, "testcase", name=clean(name), classname=sig(name))
        case.set("time", f"{result.seconds:.3f}")
        if result.state == "failed":
            ElementTree.SubElement(case, "failure", message=clean(result.message)).text = result.log
        elif result.state != "passed":
            ElementTree.SubElement(case, "skipped", message=clean(f"{result.state}: {result.message}"))
    ElementTree.indent(root)
    return bytes(ElementTree.tostring(root, encoding="utf-8", xml_declaration=True))


def summary(results: dict[str, Result]) -> str:
    rows: dict[str, Counter[str]] = defaultdict(Counter)
    for name, result in results.items():
        for row in (sig(name), "conformance" if is_conformance(name) else "beyond conformance", "total"):
            rows[row][result.state] += 1
    lines = [" " * 24 + "".join(f"{state:>10}" for state in STATES)]
    for row in [*sorted(set(map(sig, results))), "conformance", "beyond conformance", "total"]:
        lines.append(f"{row:24}" + "".join(f"{rows[row][state]:10}" for state in STATES))
    retried = sum(result.state == "passed" and result.attempts > 1 for result in results.values())
    lines.append(f"\nPassed only on a retry: {retried}")
    for name, result in sorted(results.items()):
        if result.state == "failed":
            lines.append(f"\nFAILED {name}\n  {' '.join(result.message.split())[:400]}\n  {result.log}")
    return "\n".join(lines) + "\n"
