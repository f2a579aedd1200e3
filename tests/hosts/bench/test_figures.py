import unittest

import figures
from figures import CounterId

HOST = "kube-hosts-7-node-1"


class Processes(unittest.TestCase):
    def test_a_process_belongs_to_its_unit_or_to_the_pods(self) -> None:
        cases = {
            f"0::/{HOST}/system.slice/containerd.service": "containerd",
            f"4:memory:/{HOST}\n1:name=systemd:/{HOST}/system.slice/systemd-journald.service": "journald",
            f"0::/{HOST}/init.scope": "systemd",
            f"0::/{HOST}/kubepods.slice/cri-containerd-1.scope": "pods",
            f"4:memory:/{HOST}/kubepods/pod1/2\n0::/{HOST}/system.slice/containerd.service": "pods",
            f"0::/{HOST}": None,
            f"0::/{HOST}0/system.slice/kubelet.service": None,
            "0::/system.slice/kubelet.service": None,
        }
        for cgroups, daemon in cases.items():
            self.assertEqual(figures.daemon_of(cgroups, HOST), daemon, cgroups)

    def test_cpu_includes_children_whatever_the_command_is_called(self) -> None:
        stat = "5 (a) b) S 1 5 5 0 -1 4194560 90 80 0 0 1 20 300 4000 20 0 3 0 777 1000 50"
        self.assertEqual(figures.start_and_cpu_ticks(stat), (777, 4321))

    def test_only_numeric_lines_are_read(self) -> None:
        text = "Name:\tkubelet\nRss:      12 kB\nwrite_bytes: 4096\nUid:\t0\t0\t0\t0\n"
        self.assertEqual(figures.numbers(text), {"Rss": 12, "write_bytes": 4096})

    def test_a_restarted_process_counts_from_zero(self) -> None:
        old, new = CounterId("kubelet", "ticks", 5, start=1), CounterId("kubelet", "ticks", 5, start=2)
        self.assertEqual(figures.increases({old: 100}, {old: 110, new: 3}), {("kubelet", "ticks"): 13})


class Disk(unittest.TestCase):
    def test_device_counters(self) -> None:
        counters = figures.disk_counters("1 2 3 4 50 6 16 8 0 10 11 12 13 14 15 7 17\n")
        self.assertEqual(counters, {"writes": 50, "bytes": 8192, "flushes": 7})

    def test_a_trace_counts_writes_syncs_and_the_journal(self) -> None:
        trace = figures.parse_trace(
            [
                "  7  iomap:iomap_dio_rw_begin: dev 7:0 ino 0x10 size 0x9000 offset 0x0 length 0x1000 flags DIRECT",
                "  7    ext4:ext4_da_write_end: dev 7,0 ino 16 pos 0 len 100 copied 90",
                "  7 ext4:ext4_sync_file_enter: dev 7,0 ino 16 parent 12 datasync 1 ",
                "  7     block:block_bio_queue: 7,0 WS 800 + 8 [raft]",
                "  9     block:block_bio_queue: 7,0 WSM 80 + 16 [jbd2/loop0-8]",
                "  9     block:block_bio_queue: 7,0 FWFSM 96 + 8 [jbd2/loop0-8]",
            ]
        )
        self.assertEqual((trace.writes, trace.bytes, trace.syncs), ({(7, 16): 2}, {(7, 16): 4186}, {(7, 16): 1}))
        self.assertEqual((trace.parents, trace.journal_bytes), ({16: 12}, 12288))

    def test_extrapolation(self) -> None:
        self.assertEqual((figures.per_day(90, 900), figures.mib_per_day(1 << 19, 900)), (8640, 48))


class Requests(unittest.TestCase):
    def test_requests_are_summed_over_status_codes(self) -> None:
        metrics = """# TYPE apiserver_request_total counter
apiserver_request_total{code="200",resource="nodes",subresource="status",verb="PATCH"} 2
apiserver_request_total{code="409",resource="nodes",subresource="status",verb="PATCH"} 1e3
apiserver_request_total{code="200",resource="",subresource="/readyz",verb="GET"} 4
apiserver_request_terminations_total{verb="GET"} 9
"""
        self.assertEqual(figures.request_counts(metrics), {"PATCH nodes/status": 1002, "GET readyz": 4})
