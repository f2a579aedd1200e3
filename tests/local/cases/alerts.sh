#!/usr/bin/env bash
# A running cluster exports every metric and label that the alert rules use.
# shellcheck source=tests/local/prometheus.sh
. "$(dirname "$0")/../prometheus.sh"

start_monitored_cluster
eventually python3 -B "$checkout/tests/local/alert_metrics.py" "$prometheus_api"
