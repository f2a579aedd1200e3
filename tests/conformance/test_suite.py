"""Tests of the runner's bookkeeping: python3 -B -m unittest discover tests/conformance"""

import random
import re
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

import ginkgo
import specs
import suite
from cluster import Cluster
from results import Journal, Result, junit, summary


def report(name: str, state: str, message: str = "", kind: str = "It") -> ginkgo.Report:
    fields = {"ContainerHierarchyTexts": None, "LeafNodeText": name, "LeafNodeType": kind, "State": state, "RunTime": 0}
    return fields | ({"Failure": {"Message": message, "Location": {}}} if message else {})


class RunnerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_skip_list_accepts_crlf_and_bom(self) -> None:
        text = Path(__file__).with_name("skips.txt").read_text()
        self.assertTrue(specs.parse_skips(text))
        self.assertEqual(specs.parse_skips("\ufeff" + text.replace("\n", "\r\n")), specs.parse_skips(text))
        self.assertEqual(specs.parse_skips(""), [])

    def test_skip_list_errors_name_the_line(self) -> None:
        for text in ["\nunimplemented: later", "\n  pattern", "ssh: note\n  (", "\nssh (sometimes): note", "\nssh:"]:
            self.assertRaisesRegex(ValueError, "line 2", specs.parse_skips, text)
        rng, pieces = random.Random(1), ["ssh", ": x", "\n", "\n  ", "(", "#", " (stand-ins)", "*", "ssh: x\n "]
        for _ in range(2000):
            try:
                skips = specs.parse_skips("".join(rng.choices(pieces, k=6)))
                self.assertTrue(all(skip.reason == "ssh" and skip.pattern.pattern for skip in skips))
            except ValueError as error:
                self.assertRegex(str(error), r"line \d")

    def test_conformance_specs_are_never_excluded(self) -> None:
        skips = specs.parse_skips("flaky: tag\n  a")
        self.assertEqual(specs.exclusions(["a", "a [Conformance]", "b"], skips), {"a": "flaky: tag"})

    def test_focus_matches_exactly_the_batch(self) -> None:
        names = [f"[sig-x] a.b (c|d) {number}" for number in range(300)]
        focus = re.compile("|".join(flag.removeprefix("--focus=") for flag in ginkgo.focus_flags(names[:150])))
        self.assertEqual([name for name in names if focus.search(f"Kubernetes e2e suite {name}")], names[:150])

    def test_a_run_is_interrupted_unless_it_is_writing_its_report(self) -> None:
        for text, seconds, status in [("\n[sig-x] spec", "60", -signal.SIGINT), ("\n[ReportAfterSuite] x", "0.5", 0)]:
            (self.dir / "log").write_text(text)
            # Background jobs of a shell inherit an ignored SIGINT.
            self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
            process = subprocess.Popen(["sleep", seconds])
            ginkgo.stop(process, self.dir / "log")
            self.assertEqual(process.returncode, status)

    def test_only_finished_specs_have_results(self) -> None:
        reports = [report("filtered", "skipped"), report("stopped", "interrupted", "by user")]
        reports += [report("twin", "panicked", "x"), report("twin", "passed")]
        reports += [report("a", "skipped", "no GPU"), report("[Conformance]", "skipped", "one node")]
        states = {name: result.state for name, result in ginkgo.collect(reports, self.dir).items()}
        self.assertEqual(states, {"twin": "failed", "a": "skipped", "[Conformance]": "failed"})
        setup = report("", "failed", "no nodes", "SynchronizedBeforeSuite")
        self.assertRaisesRegex(RuntimeError, "setup failed", ginkgo.collect, [setup], self.dir)

    def test_resume_counts_retries_and_refuses_other_settings(self) -> None:
        path = self.dir / "results.json"
        Journal(path, {"images": "real"}, False).add({"a": Result("failed"), "b": Result("failed", "\x1b<")})
        journal = Journal(path, {"images": "real"}, True)
        journal.add({"a": Result("passed")})
        self.assertIn("Passed only on a retry: 1", summary(journal.results))
        self.assertEqual(len(ElementTree.fromstring(junit(journal.results)).findall(".//failure")), 1)
        self.assertRaisesRegex(ValueError, "cannot resume", Journal, path, {"images": "stand-ins"}, True)

    def test_kubeadm_security_reaches_the_cluster_and_the_results(self) -> None:
        for name in ["e2e.test", "ginkgo"]:
            (self.dir / name).touch(0o755)
        command = ["suite.py", *(f"--{flag}={self.dir}" for flag in ["suite", "dir", "bin"])]
        for flags in [[], ["--kubeadm-security"]]:
            with mock.patch("sys.argv", command + flags), mock.patch("subprocess.run") as run:
                args = suite.parse_arguments()
                args.dual_stack = False
                suite.start_cluster(args, Cluster(self.dir, self.dir))
            self.assertEqual("--kubeadm-security" in run.call_args.args[0], bool(flags))
            self.assertEqual("security" in suite.run_settings(args, "v1.36.0"), bool(flags))

    def test_the_cluster_has_the_suites_version_by_default(self) -> None:
        for name in ["e2e.test", "ginkgo"]:
            (self.dir / name).touch(0o755)
        command = ["suite.py", *(f"--{flag}={self.dir}" for flag in ["suite", "dir", "bin"])]
        for flags, version in [([], "1.36"), (["--kubernetes-version=1.37"], "1.37")]:
            with mock.patch("sys.argv", command + flags), mock.patch("subprocess.run") as run:
                args = suite.parse_arguments()
                args.dual_stack = False
                suite.start_cluster(args, Cluster(self.dir, self.dir))
            self.assertIn(f"--kubernetes-version={version}", run.call_args.args[0])
            self.assertEqual(suite.run_settings(args, "v1.36.0").get("cluster", "1.36"), version)

    def test_a_later_version_adds_the_specs_of_its_gates(self) -> None:
        rules = "[FeatureGate:DRADeviceTaints] [FeatureGate:DRADeviceTaintRules]"
        names = [rules, f"{rules} [FeatureGate:GenericWorkload]", "[FeatureGate:EmptyDirVolumeMode]"]
        for version, expected in [("1.36", [False, False, False]), ("1.37", [True, False, False])]:
            self.assertEqual([specs.needs_only(name, *suite.gates_at(version)) for name in names], expected)

    def test_merge_adds_new_results_and_never_hides_a_failure(self) -> None:
        other, passed, failed = self.dir / "other.json", Result("passed"), Result("failed")
        journal = Journal(self.dir / "results.json", {}, False)
        self.assertRaisesRegex(ValueError, "no such file", journal.merge, other)
        journal.add({"a": failed, "b": passed})
        Journal(other, {}, False).add({"a": passed, "b": failed, "c": passed})
        journal.merge(other)
        self.assertEqual(Journal(journal.path, {}, True).results, {"a": failed, "b": failed, "c": passed})
