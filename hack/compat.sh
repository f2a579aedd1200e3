# shellcheck shell=bash
# Sourced by hack/test: compares the public interfaces with those of a release.

# need_semver_checks: neither Debian nor conda-forge has it. An optimized build would take longer than it saves.
need_semver_checks() {
    local dir="${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/coxswain/semver-checks-0.51"
    PATH="$PATH:$dir/bin"
    command -v cargo-semver-checks >/dev/null ||
        CARGO_PROFILE_DEV_DEBUG=0 cargo install --debug --locked cargo-semver-checks --version '^0.51' --root "$dir" \
            --config 'profile.dev.package."*".opt-level=0' --config 'profile.dev.package."*".debug-assertions=false'
}

# compat_rust SOURCE [CRATE...]
compat_rust() {
    need_semver_checks
    compile --bins --message-format json-render-diagnostics >"$1/../build.json"
    python3 -B tests/compat/rust_api.py "$1" . "${@:2}" <"$1/../build.json"
}

# compat_names SOURCE
compat_names() {
    hack/docs --check
    python3 -B tests/compat/names.py "$1" .
}

# compat_metrics COMMIT: COXSWAIN_RELEASE can name that release's package, which saves building it.
compat_metrics() {
    need_cluster
    COXSWAIN_RELEASE="${COXSWAIN_RELEASE:-$(release_package "$1")}"
    COXSWAIN_RELEASE="$(realpath "$COXSWAIN_RELEASE")" local_clusters compat_metrics
}

# compat [--release COMMIT] [rust [CRATE...] | names | metrics]
compat() {
    local commit source
    commit="$(git describe --tags --abbrev=0 HEAD^ 2>/dev/null || echo 5fa2c5be)"
    [ "${1:-}" != --release ] || { commit="${2:-}" && shift 2; } || usage
    [[ $* =~ ^(rust( .*)?|names|metrics)?$ ]] || usage
    export PROFILE="${PROFILE:-dev}"
    commit="$(git rev-parse --quiet --verify "$commit^{commit}")" || die "that release is not in this clone: git fetch --unshallow --tags"
    source="$(dirname "$(bin)")/releases/$commit/source"
    if [ ! -d "$source" ]; then
        mkdir -p "$source.new"
        git archive "$commit" | tar -x -C "$source.new"
        mv "$source.new" "$source"
    fi
    require rust node python
    need_python
    begin_steps
    [ "${1:-rust}" != rust ] || step "Rust API" compat_rust "$source" "${@:2}"
    [ "${1:-names}" != names ] || step "flags and metric names" compat_names "$source"
    [ "${1:-metrics}" != metrics ] || step "exported metrics" compat_metrics "$commit"
    end_steps
}
