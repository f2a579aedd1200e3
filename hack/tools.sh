# shellcheck shell=bash
# Sourced by hack/lib.sh: checks the versions of Rust, Node.js and Python, and keeps the Python environment.
: "${root:?source hack/lib.sh instead}"

# The end-to-end tests mount root's environment into nodes by this path.
python_env=/opt/coxswain-python
[ "$(id -u)" = 0 ] || python_env="${XDG_CACHE_HOME:-${HOME:-}/.cache}/coxswain/python"

under_sudo() { [[ $(id -u) == 0 && ${SUDO_UID:-0} != 0 ]]; }

# at_least MINIMUM VERSION
at_least() { printf '%s\n' "$1" "$2" | sort -CV; }

# in_callers_shell COMMANDS: runs them in the login shell of the user who called sudo. The shell is interactive, because
# that is where version managers such as nvm set PATH, and has its own session, so that it cannot take the terminal.
in_callers_shell() {
    setsid --wait timeout --signal KILL 20 setpriv "--reuid=$SUDO_UID" "--regid=$SUDO_GID" --init-groups --reset-env \
        "$(getent passwd "$SUDO_UID" | cut -d : -f 7)" -l -i -c "cd ${root@Q}; $1" </dev/null
}

# find_tool MINIMUM PROBE: sets found_version and found_path to the newest "found VERSION PATH" that the commands in PROBE
# print, and fails if that is too old. Under sudo, which resets PATH, it then also tries the caller's shell.
find_tool() {
    local runner output=''
    for runner in eval in_callers_shell; do
        [ "$runner" = eval ] || under_sudo || break
        # Version managers choose by the current directory.
        output+="$(cd "$root" && "$runner" "$2" 2>/dev/null)"$'\n' || true
        read -r found_version found_path <<<"$(sed -n 's/.*found \([0-9][^ ]* \/\)/\1/p' <<<"$output" | sort -rV)"
        ! at_least "$1" "$found_version" || return 0
    done
    return 1
}

# check_rust, check_node, check_python: add to the array `problems` if the tool is missing or too old.
check_rust() {
    local minimum found
    minimum="$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$root/Cargo.toml")"
    if ! found="$(cargo --version 2>/dev/null | cut -d ' ' -f 2)" || [ -z "$found" ]; then
        problems+=("cargo is missing: install Rust $minimum or newer from https://rustup.rs")
    elif ! at_least "$minimum" "$found"; then
        problems+=("Rust $found is older than $minimum: run 'rustup update'")
    fi
}

# Also puts that Node.js on PATH.
check_node() {
    local minimum found_version found_path
    minimum="$(sed -n 's/^ *"node": ">=\([0-9.]*\)".*/\1/p' "$root/crates/diagnostics/dashboard/web/package.json")"
    if ! find_tool "$minimum" "node -p '[\"found\", process.versions.node, process.execPath].join(\" \")'"; then
        problems+=("Node.js $minimum or newer is required, but ${found_version:-none} was found: install it from https://nodejs.org")
        return
    fi
    [[ $(command -v node) -ef $found_path ]] || PATH="${COXSWAIN_CARGO:+$root/hack/sudo:}${found_path%/*}:$PATH"
    command -v npm >/dev/null || problems+=("npm is missing: install it beside $found_path")
}

# Also sets python_path to the interpreter. It may have only a versioned name, as after `uv python install`.
check_python() {
    local minimum found_version found_path
    local probe="-BIc 'import os, sys; print(\"found\", sys.version.split()[0], os.path.realpath(sys.executable))'"
    minimum="$(<"$root/.python-version")"
    find_tool "$minimum" "python3 $probe; python$minimum $probe" ||
        problems+=("Python $minimum or newer is required, but ${found_version:-none} was found: install it, for example with uv or pyenv")
    python_path="$found_path"
}

# report_problems: exits with one message if the array `problems` is not empty.
report_problems() { [ "${#problems[@]}" -eq 0 ] || die "preflight checks failed:$(printf '\n  - %s' "${problems[@]}")"; }

# require rust|node|python...: exits unless all of those are recent enough.
require() {
    local problems=() tool
    for tool in "$@"; do "check_$tool"; done
    report_problems
}

# need_python: puts the virtual environment on PATH. It is recreated when the interpreter or the requirements change.
need_python() {
    local inputs
    require python
    # Root must not leave bytecode in the caller's installation.
    ! under_sudo || export PYTHONPYCACHEPREFIX="$python_env/bytecode"
    inputs="$python_path $("$python_path" -VV) $(sha256sum <"$root/hack/requirements.txt")"
    if [ "$inputs" != "$(cat "$python_env/inputs" 2>/dev/null)" ]; then
        "$python_path" -m venv --clear --without-pip "$python_env" || die "failed to create $python_env"
        echo "$inputs" >"$python_env/inputs"
    fi
    PATH="$python_env/bin:$PATH"
}

# need_python_packages: also installs hack/requirements.txt, for programs that need more than the standard library.
need_python_packages() {
    need_python
    [ ! -e "$python_env/installed" ] || return 0
    say "installing the Python packages in $python_env"
    { python3 -m ensurepip >/dev/null && python3 -m pip install -q --no-compile -r "$root/hack/requirements.txt" >&2; } ||
        die "failed to install hack/requirements.txt"
    touch "$python_env/installed"
}
