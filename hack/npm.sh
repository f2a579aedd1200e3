# shellcheck shell=bash
# Sourced by hack/lib.sh: builds and checks the dashboard's page.
: "${root:?source hack/lib.sh instead}"

# as_builder COMMAND...: runs as the same user as cargo, so that sudo leaves no files of root in the checkout.
as_builder() {
    if [[ -n ${COXSWAIN_CARGO:-} && $(id -u) == 0 ]]; then
        setpriv "--reuid=$SUDO_UID" "--regid=$SUDO_GID" --init-groups env "HOME=$COXSWAIN_CARGO_USER_HOME" "$@"
    else
        "$@"
    fi
}

# need_modules DIR: installs the packages in the lock file of that directory, without running their scripts.
need_modules() (
    require node
    cd "$root/$1" || exit
    cmp -s package-lock.json node_modules/.installed && exit
    say "installing the npm packages of $1"
    as_builder npm ci --include=dev --ignore-scripts --no-audit --no-fund --loglevel=error >&2 || die "npm ci failed in $1"
    as_builder cp package-lock.json node_modules/.installed
)

# web_digest: a hash of the sources and the output in the current directory.
web_digest() {
    find . \( -name node_modules -o -name .cache \) -prune -o -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum
}

# build_web: builds the page that kube-dashboard embeds, unless it is up to date.
build_web() (
    cd "$root/crates/diagnostics/dashboard/web" || exit
    [ "$(web_digest)" != "$(cat node_modules/.built 2>/dev/null)" ] || exit 0
    need_modules crates/diagnostics/dashboard/web || exit
    say "building the dashboard's page"
    as_builder npm run --silent build >&2 || die "failed to build the dashboard's page"
    web_digest | as_builder tee node_modules/.built >/dev/null
)

# check_web: tsc, ESLint and Prettier on the page and the browser tests, then the page's unit tests.
check_web() {
    local dir
    require node
    for dir in crates/diagnostics/dashboard/web tests/dashboard; do
        need_modules "$dir"
        as_builder npm --prefix "$root/$dir" run typecheck
        as_builder npm --prefix "$root/$dir" run lint
    done
    as_builder npm --prefix "$root/crates/diagnostics/dashboard/web" test
}

# need_browser: installs Playwright, and sets CHROMIUM to the browser that it drives.
need_browser() {
    require node
    [ -n "${CHROMIUM:-}" ] || packages chromium=chromium
    CHROMIUM="${CHROMIUM:-$(command -v chromium)}"
    export CHROMIUM
    need_modules tests/dashboard
}
