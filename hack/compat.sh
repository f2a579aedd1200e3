# shellcheck shell=bash
# Sourced by hack/test: compares the flags and metrics with those of a release.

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

# compat [--release COMMIT] [names | metrics]
compat() {
    local commit source
    commit="$(git describe --tags --abbrev=0 HEAD^ 2>/dev/null || echo edc004fe)"
    [ "${1:-}" != --release ] || { commit="${2:-}" && shift 2; } || usage
    [[ $* =~ ^(names|metrics)?$ ]] || usage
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
    [ "${1:-names}" != names ] || step "flags and metric names" compat_names "$source"
    [ "${1:-metrics}" != metrics ] || step "exported metrics" compat_metrics "$commit"
    end_steps
}
