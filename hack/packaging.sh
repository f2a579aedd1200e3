# shellcheck shell=bash
# Sourced after hack/lib.sh by the scripts that package programs.
: "${root:?source hack/lib.sh first}" "${programs[0]:?}"

# shellcheck disable=SC2034 # used by the scripts that source this
packaged=(kube-store pause "${programs[@]}")

host_architecture() { uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/'; }

# cpu_name ARCH: the name that GNU tools, Rust and RPM use.
cpu_name() { sed 's/amd64/x86_64/; s/arm64/aarch64/' <<<"$1"; }

workspace_version() { sed -n 's/^version = "\(.*\)"/\1/p' "$root/Cargo.toml" | head -n 1; }

# source_commit: the commit, followed by -dirty if the tree differs from it. Prints nothing outside a Git checkout.
source_commit() {
    local commit
    [ -e "$root/.git" ] && commit="$(git -C "$root" rev-parse HEAD 2>/dev/null)" || return 0
    [ -z "$(git -C "$root" --no-optional-locks status --porcelain)" ] || commit+=-dirty
    echo "$commit"
}

# use_architecture ARCH: sets up cross-compilation, unless that is the host's architecture.
use_architecture() {
    local cpu
    packages strip=binutils
    [ "$1" != "$(host_architecture)" ] || return 0
    [[ $1 == amd64 || $1 == arm64 ]] || die "unknown architecture $1: use amd64 or arm64"
    cpu="$(cpu_name "$1")"
    cross_prefix="$cpu-linux-gnu-"
    packages "${cross_prefix}gcc=gcc-${cpu/_/-}-linux-gnu" "/usr/$cpu-linux-gnu/include/stdio.h=libc6-dev-$1-cross"
    export CARGO_BUILD_TARGET="$cpu-unknown-linux-gnu" "CARGO_TARGET_${cpu^^}_UNKNOWN_LINUX_GNU_LINKER=${cross_prefix}gcc"
}

need_rust_target() {
    local target="${CARGO_BUILD_TARGET:-}"
    need_build
    [ -z "$target" ] || [ -d "$(rustc --print target-libdir --target "$target")" ] ||
        die "Rust's library for $target is missing: run 'rustup target add $target', or use conda-forge's rust-std-$target"
}

is_reordered() { [[ $(readelf -SW "$1") == *.bolt.org.text* ]]; }

# needed_glibc FILE...: the newest glibc version that these programs refer to.
needed_glibc() { readelf -VW "$@" | sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\).*/\1/p' | sort -V | tail -n 1; }

# stamp FILE COMMIT: fills the section that daemon::build_info reads. objcopy would corrupt BOLT's output.
stamp() {
    local offset size
    read -r _ _ offset size _ <<<"$(readelf -SW "$1" | sed -n 's/.* \.coxswain\.commit //p')"
    [[ -n $offset && -n $2 ]] || return 0
    [ "${#2}" -le $((16#$size)) ] || die "the commit $2 does not fit into $1"
    printf '%-*s' $((16#$size)) "$2" | dd of="$1" bs=1 seek=$((16#$offset)) conv=notrunc status=none
}

# stage_programs ARCH FROM TO PROGRAM...: copies programs without their symbols, and stamps the copies.
stage_programs() {
    local arch="$1" from="$2" to="$3" program commit
    local -A machine=([amd64]=X86-64 [arm64]=AArch64)
    commit="$(source_commit)"
    mkdir -p "$to"
    for program in "${@:4}"; do
        [ -x "$from/$program" ] || die "$from/$program is missing: build it first"
        [[ $(readelf -h "$from/$program") == *"${machine[$arch]:-}"* ]] || die "$from/$program is not for $arch: check --arch"
        # hack/layout has removed the symbols, and GNU strip would corrupt its output.
        if is_reordered "$from/$program"; then
            install -m 755 "$from/$program" "$to"
        else
            "${cross_prefix:-}strip" -o "$to/$program" "$from/$program"
        fi
        stamp "$to/$program" "$commit"
    done
}
