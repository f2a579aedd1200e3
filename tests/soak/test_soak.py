"""Tests of the schedule and the checker."""

import unittest
from itertools import islice
from pathlib import Path

from checker import gaps, violations
from schedule import CONTROL_PLANES, HOSTS, KINDS, ONCE, WORKERS, plan, spare_address

DB = "main/db-0"
GOOD = [
    {"type": "running", "at": 0, "db": DB, "containers": ["a"]},
    {"type": "volume", "at": 1, "db": DB, "path": "/v", "exists": True},
    {"type": "ack", "at": 2, "db": DB, "row": 1, "sent": 1},
    {"type": "repair", "at": 10, "fault": "drain", "dbs": [DB]},
    {"type": "ack", "at": 310, "db": DB, "row": 3, "sent": 309},
    {"type": "reached", "at": 311, "source": "cp-1", "target": "open", "host": "cp-2"},
    {"type": "rows", "at": 313, "db": DB, "rows": [1, 2, 3], "began": 312},
    {"type": "volume", "at": 314, "db": DB, "path": "/v", "exists": True},
    {"type": "doctor", "at": 315, "fault": "drain", "host": "cp-1", "seconds": 19, "expected": ["a."], "output": "ab"},
]


def changed(index, **fields):
    return [event | fields if i == index else event for i, event in enumerate(GOOD)]


class Checker(unittest.TestCase):
    def test_a_good_history_passes(self):
        self.assertEqual(violations(GOOD) + gaps(GOOD, [DB], ["drain"]), [])

    def test_each_violation_is_found(self):
        for history, message in [
            (changed(6, rows=[2, 3]), "lost 1 acknowledged rows"),
            (changed(7, exists=False), "lost its volume"),
            (changed(7, path="/other"), "lost its volume"),
            (changed(0, containers=["a", "b"]), "ran twice"),
            (changed(5, target="denied"), "deny-all pod on cp-2"),
            (changed(4, at=310.5), "took no write"),
            (changed(4, at=11, sent=9), "took no write"),
            (changed(8, seconds=20), "took 20 s"),
            (changed(8, output="ok"), "did not print 'a.'"),
            (changed(7, type="error", message="adoption failed"), "adoption failed"),
        ]:
            with self.subTest(message):
                [found] = violations(history)
                self.assertIn(message, found)

    def test_only_a_move_of_that_replica_changes_its_path_once(self):
        other = {"type": "volume", "at": 321, "db": DB, "path": "/other", "exists": True}
        for db, after, count in [(DB, [other], 0), ("late/db-0", [other], 1), (DB, [other, GOOD[7]], 1)]:
            self.assertEqual(len(violations([*GOOD, {"type": "move", "at": 320, "db": db}, *after])), count)

    def test_a_row_acknowledged_during_a_read_needs_another_read(self):
        history = changed(6, rows=[1], began=309)
        self.assertEqual(violations(history), [])
        self.assertEqual(gaps(history, [DB], []), [f"{DB} was not read after its last write"])

    def test_a_run_cannot_end_before_writes_resume(self):
        self.assertEqual(violations(GOOD[:4]), [])
        self.assertIn(f"{DB} never resumed writes", gaps(GOOD[:4], [DB], []))

    def test_every_type_of_evidence_is_required(self):
        for kind in {event["type"] for event in GOOD}:
            self.assertTrue(gaps([event for event in GOOD if event["type"] != kind], [DB], ["drain"]), kind)


class Schedule(unittest.TestCase):
    def test_every_seed_upgrades_first_and_has_every_fault(self):
        for seed in range(200):
            required, more = plan(seed, KINDS)
            self.assertEqual(required[0].kind, "upgrade")
            self.assertCountEqual([fault.kind for fault in required], KINDS)
            self.assertEqual({fault.kind for fault in islice(more, 50)}, set(KINDS) - set(ONCE))

    def test_the_seed_decides_the_faults(self):
        a, b, c = ([*first, *islice(more, 50)] for first, more in (plan(seed, KINDS) for seed in (1, 1, 2)))
        self.assertEqual(a, b)
        self.assertNotEqual(a, c)

    def test_a_plan_without_repeatable_faults_ends(self):
        required, more = plan(1, ["restore"])
        self.assertEqual([fault.kind for fault in [*required, *more]], ["restore"])

    def test_faults_choose_one_host_of_every_suitable_role(self):
        for kind, hosts in [("new-address", WORKERS), ("store-quota", CONTROL_PLANES), ("fleet-upgrade", HOSTS)]:
            with self.subTest(kind):
                self.assertIn(kind, KINDS)
                chosen = {plan(seed, [kind])[0][0].hosts for seed in range(200)}
                self.assertEqual(chosen, {(host,) for host in hosts})

    def test_the_fleet_is_upgraded_once_and_addresses_and_quota_repeat(self):
        required, more = plan(1, ["fleet-upgrade", "new-address", "store-quota"])
        kinds = [fault.kind for fault in [*required, *islice(more, 20)]]
        self.assertEqual([kinds.count(kind) for kind in ("fleet-upgrade", "new-address", "store-quota")], [1, 11, 11])

    def test_a_new_address_is_free_and_not_the_virtual_ip(self):
        addresses = {host: f"172.31.0.{11 + i}" for i, host in enumerate(HOSTS)}
        for host in ["node-1", *["node-2"] * 300]:
            new = spare_address(addresses[host], addresses.values())
            self.assertNotIn(new, addresses.values())
            self.assertRegex(new, r"^172\.31\.0\.[1-9][0-9]$")
            addresses[host] = new

    def test_every_packaged_daemon_is_killed(self):
        units = (Path(__file__).resolve().parents[2] / "deploy/systemd").glob("*.service")
        daemons = {f"kill-{unit.stem}" for unit in units if "Type=notify" in unit.read_text()}
        # This unit runs only instead of kube-podnet, which the soak cluster has. The case calico_kubeadm kills it.
        daemons.remove("kill-kube-load-balancer")
        self.assertEqual(daemons | {"kill-containerd"}, {kind for kind in KINDS if kind.startswith("kill-")})
