"""Checks that the Prometheus at the given API URL has scraped the metrics and labels that its alert rules use."""

import json
import re
import sys
import urllib.request

# Local clusters have no kube-certs. The kubeadm cases in tests/e2e/src/hosts scrape these series.
KUBEADM_ONLY = {
    "coxswain_certificate_expiration_timestamp_seconds": [{"name": "kubelet.conf"}],
    "coxswain_backup_failed": [{"node": "cp-1"}],
    "coxswain_backup_last_success_timestamp_seconds": [{"node": "cp-1"}],
}
# They also have one store. crates/kube-apiserver/apiserver/tests/it/separate_stores.rs scrapes this series.
OVERRIDES_ONLY = {"apiserver_storage_override_up": [{"storage_cluster_id": "etcd-1"}]}
GROUPING = r"\b(?:by|on|without|ignoring) ?\(([^)]*)\)"
# A name that is not a function's, with its matchers.
SELECTOR = r"\b([a-z]\w*)\b(?! *\()(?:\{([^}]*)\})?"


def get(path):
    with urllib.request.urlopen(f"{sys.argv[1]}/{path}", timeout=10) as response:
        return json.load(response)["data"]


def problems(rule):
    labels = set(re.findall(r"\$labels\.(\w+)", json.dumps(rule["annotations"])))
    labels.update(re.findall(r"\w+", " ".join(re.findall(GROUPING, rule["query"]))))
    selectors = re.findall(SELECTOR, re.sub(GROUPING, "", rule["query"]))
    assert selectors, rule["query"]
    for metric, matchers in selectors:
        series = (KUBEADM_ONLY | OVERRIDES_ONLY).get(metric) or get(f"series?match[]={metric}")
        wanted = labels | set(re.findall(r'(\w+)[=!~]+"', matchers))
        if not any(wanted <= one.keys() for one in series):
            yield f"no series of {metric} has the labels {sorted(wanted)}"
        for label, value in re.findall(r'(\w+)!?="([^"]*)"', matchers):
            if all(one.get(label) != value for one in series):
                yield f"no series of {metric} has {label}={value}"


rules = [rule for group in get("rules")["groups"] for rule in group["rules"]]
assert rules, "Prometheus has loaded no rules"
sys.exit("\n".join(f"{rule['name']}: {problem}" for rule in rules for problem in problems(rule)) or 0)
