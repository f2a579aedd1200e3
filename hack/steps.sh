# shellcheck shell=bash
# Sourced by hack/test: runs steps that may overlap, and reports their times and failures together.

# begin_steps: call before the first step. Steps that still run when the script exits are stopped.
begin_steps() {
    steps="$(mktemp -d /var/tmp/coxswain-steps.XXXXXX)"
    trap 'stop_tree $(jobs -p); rm -rf "$steps"' EXIT
}

# stop_tree PID...: terminates those processes and their descendants.
stop_tree() {
    local pid children
    for pid in "$@"; do
        mapfile -t children < <(pgrep --parent "$pid")
        kill "$pid" 2>/dev/null || true
        stop_tree "${children[@]}"
    done
}

# step NAME COMMAND...: runs the command in a subshell and records the result. A failure does not stop the script.
# Do not call it in a condition, where bash would ignore the failures of all but the command's last line.
step() {
    local - started=$SECONDS result=ok
    say "$1"
    set +e
    (set -e; "${@:2}") 2>&1 | tee "$steps/$1.log"
    [ "${PIPESTATUS[0]}" = 0 ] || { result=FAILED && mv "$steps/$1.log" "$steps/$1.failed"; }
    printf '%-6s %5d s %5d s  %s\n' "$result" "$started" "$((SECONDS - started))" "$1" >>"$steps/summary"
}

steps_passed() { ! grep -q ^FAILED "$steps/summary"; }

# end_steps: repeats the output of failed steps, prints the summary, and exits with the overall result.
end_steps() {
    local log
    for log in "$steps"/*.failed; do
        [ -e "$log" ] || continue
        say "failed: $(basename "$log" .failed)"
        grep -Ev '\.\.\. ok|^test result: ok|^running |^ *(Running|Doc-tests|Compiling) |^$' "$log" | tail -n 60 || true
    done
    printf '\n%-6s %7s %7s  %s\n' result start time step
    cat "$steps/summary"
    echo "total: $SECONDS s"
    # A failed Rust test can be far above the end of its step's output.
    cat "$steps"/*.failed 2>/dev/null | grep -A 3 "^thread '.* panicked at" | cut -c 1-300 | head -n 16 || true
    steps_passed || exit 1
    exit 0
}

# idle COMMAND...: runs at the lowest priority, in a new session because the kernel may share CPUs between sessions.
idle() {
    setsid --wait bash -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"' idle "$@"
}
