# shellcheck shell=bash disable=SC2154
# Finds, installs or builds the programs that the tiers of tests/run need. Each function reports a failure of the current
# tier if it can't.

# need COMMAND[:PACKAGE]...: installs the Debian package of each missing command.
need() {
    local each command package status=0
    for each in "$@"; do
        command=${each%:*} package=${each#*:}
        is_installed "$command" && continue
        if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
            say "installing $package"
            [ -n "${apt_updated:-}" ] || apt-get update -qq
            apt_updated=1
            # shellcheck disable=SC2086 # It may name several packages.
            without_services apt-get install -y -qq --no-install-recommends $package >/dev/null
            is_installed "$command" && continue
        fi
        missing+=("$package") status=1
        fail "$tier: $command is missing: install it (Debian: apt-get install $package)"
    done
    return "$status"
}

is_installed() { PATH=$PATH:/usr/lib/cni command -v "$1" >/dev/null; }

# Debian's packages start no service while policy-rc.d forbids it.
without_services() {
    local policy=/usr/sbin/policy-rc.d status
    [ ! -e "$policy" ] || { DEBIAN_FRONTEND=noninteractive "$@"; return; }
    printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod +x "$policy"
    DEBIAN_FRONTEND=noninteractive "$@"
    status=$?
    rm -f "$policy"
    return "$status"
}

need_rust() {
    if ! command -v cargo >/dev/null; then
        fail "$tier: cargo is missing: install Rust (https://rustup.rs)"
        return 1
    fi
    need "cc:gcc libc6-dev" make
}

install_from_conda() { # FOLDER PACKAGE...
    local conda
    conda=$(type -P micromamba mamba conda | head -n 1)
    [ -n "$conda" ] && "$conda" create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "${@:2}"
}

# Sets `cargo_with_source` to a command that runs a cargo which can compile the standard library. The source comes from
# rustup, or else from conda-forge, together with its compiler.
# shellcheck disable=SC2034 # The caller uses it.
need_rust_source() {
    local version folder
    version=$(<"$root/.rust-version")
    folder=$cache/rust-with-source-$version
    cargo_with_source=(cargo)
    [ ! -d "$(rustc --print sysroot)/lib/rustlib/src" ] || return 0
    if [ ! -d "$folder/lib/rustlib/src" ]; then
        rustup component add rust-src && return 0
        install_from_conda "$folder" "rust=$version" "rust-src=$version"
    fi
    cargo_with_source=(env "PATH=$folder/bin:$PATH" "$folder/bin/cargo")
    [ -d "$folder/lib/rustlib/src" ] && return 0
    fail "$tier: the source of the standard library is missing: rustup component add rust-src"
    return 1
}

# Each version of Rust has new lints, and lints are errors here. So they run with the version in .rust-version, which
# `lint_toolchain` names unless it is the default one.
need_linters() {
    local pinned
    pinned=$(<"$root/.rust-version")
    need_rust || return
    [[ $(rustc --version) == "rustc $pinned "* ]] || lint_toolchain=$pinned
    has_linters && return 0
    if command -v rustup >/dev/null; then
        if [ -n "${lint_toolchain:-}" ]; then
            rustup toolchain install "$pinned" --profile minimal --component rustfmt,clippy --no-self-update
        else
            rustup component add rustfmt clippy
        fi
    fi
    has_linters && return 0
    fail "$tier: the lints need Rust $pinned: rustup toolchain install $pinned --component rustfmt,clippy"
    return 1
}

has_linters() { lint fmt --version >/dev/null 2>&1 && lint clippy --version >/dev/null 2>&1; }

# lint ARGUMENTS...: runs cargo of the version for lints.
lint() { cargo ${lint_toolchain:+"+$lint_toolchain"} "$@"; }

need_cargo_program() { # NAME VERSION
    local folder=$cache/$1-$2
    command -v "$1" >/dev/null && return 0
    PATH=$folder/bin:$PATH
    [ -x "$folder/bin/$1" ] && return 0
    say "building $1 $2 (kept in $folder)"
    CARGO_TARGET_DIR=$work/$1 cargo install --quiet --locked --debug --config profile.dev.debug=false \
        --config 'profile.dev.package."*".opt-level=0' --root "$folder" "$1@$2" && return 0
    fail "$tier: $1 could not be built: install it"
    return 1
}

# need_conda_program NAME VERSION: installs a program that Debian lacks from conda-forge.
need_conda_program() {
    local folder=$cache/$1-$2
    PATH=$PATH:$folder/bin
    command -v "$1" >/dev/null && return 0
    install_from_conda "$folder" "$1=$2"
    command -v "$1" >/dev/null && return 0
    fail "$tier: $1 is missing: put version $2 into the PATH, or install micromamba, which gets it from conda-forge"
    return 1
}

# Every cargo command selects the whole workspace: then all of them compile dependencies with the same features, and
# share them. The tests start programs through setpriv, so that these end with the test.
need_programs() {
    need_rust && need setpriv:util-linux || return
    say "-- cargo build"
    cargo build --workspace "${as_in_images[@]}" && return 0
    fail "$tier: the programs cannot be built"
    return 1
}

need_optimised_programs() {
    need_rust && need setpriv:util-linux || return
    cargo build --release --workspace --bins "${as_in_images[@]}" && return 0
    fail "$tier: the programs cannot be built"
    return 1
}

# Builds the daemon as deploy/Dockerfile does, into $work/optimised. The tier static needs the same build. The clients of a
# test need no optimisation.
need_daemon_of_image() {
    need_rust && need strip:binutils readelf:binutils || return
    deploy/static lto "$work/optimised/overlay-daemon" && return 0
    fail "$tier: the daemon cannot be built"
    return 1
}

# Newer distributions have moved promtool from the package prometheus into its own.
need_promtool() { is_installed promtool || { need prometheus && need promtool; }; }

# Other people's programs, which the ignored tests of processes/ use as clients.
need_clients() {
    need_promtool && need nginx:nginx-light haproxy curl openssl ip:iproute2 pgrep:procps && need_languages
}

has_python() { python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))'; }
has_nodejs() { command -v npm && node -e 'process.exit(+(parseInt(process.versions.node) < 26))'; }
has_go() { [[ $(go env GOVERSION) =~ ^go1\.([0-9]+) ]] && ((BASH_REMATCH[1] >= 27)); }

# need_language NAME VERSION: Debian's versions are too old, so one that `has_NAME` accepts may come from conda-forge.
need_language() {
    local folder=$cache/$1-$2
    "has_$1" &>/dev/null && return 0
    [ -d "$folder/bin" ] || install_from_conda "$folder" "$1=$2"
    PATH=$folder/bin:$PATH
    "has_$1" &>/dev/null && return 0
    fail "$tier: $1 $2 or newer is missing: install it, or micromamba, which gets it from conda-forge"
    return 1
}

# tests/tools/python-environment uses flock.
need_python() { need flock:util-linux && need_language python 3.15; }
need_go() { need_language go 1.27; }

# What the libraries need.
need_languages() { need_python && need_go && need_language nodejs 26; }

# Sets OVERLAY_FREE_THREADED_PYTHON, by default to the newest that conda-forge has. That may be 3.14.
need_free_threaded_python() {
    local folder=$cache/python-free-threaded
    export OVERLAY_FREE_THREADED_PYTHON=${OVERLAY_FREE_THREADED_PYTHON:-$folder/bin/python}
    [ -x "$OVERLAY_FREE_THREADED_PYTHON" ] || install_from_conda "$folder" 'python=*=*_cp3*t'
    [ -x "$OVERLAY_FREE_THREADED_PYTHON" ] && return 0
    fail "$tier: a free-threaded Python is missing: set OVERLAY_FREE_THREADED_PYTHON, or install micromamba, which gets it from conda-forge"
    return 1
}

need_root() { # REASON
    [ "$(id -u)" != 0 ] || return 0
    fail "$tier: needs root, $1"
    return 1
}

need_namespaces() {
    need_root "for network namespaces" && need ip:iproute2 unshare:util-linux nsenter:util-linux && need_python
}

need_cgroups() { need_root "for memory cgroups" && need unshare:util-linux setsid:util-linux mount; }

need_node() {
    need_root "for namespaces and cgroups" || return
    # The cluster loads br_netfilter, unless the kernel has it.
    [ -e /proc/sys/net/bridge ] || need modprobe:kmod || return
    need containerd runc iptables conntrack ip:iproute2 strip:binutils curl busybox host-local:containernetworking-plugins &&
        need_python && need_programs || return
    # shellcheck disable=SC2034 # tests/run stops the cluster when it ends.
    cluster=$builds/debug/cluster
}

# need_for FOLDER: what all of its tests need. Kubernetes is left out, since its first build takes long.
need_for() {
    case $1 in
    core) need_rust ;;
    processes | programs) need_programs ;;
    namespaces) need_namespaces && need_programs ;;
    memory) need_cgroups && need_programs ;;
    api_server) need git openssl nginx:nginx-light && need_python && need_programs ;;
    nodes) need_node ;;
    esac
}

build_kubernetes_for() { # FOLDER
    case $1/${OVERLAY_KUBERNETES:-} in
    api_server/oldest) tests/tools/kubernetes/build oldest ;;
    api_server/*) tests/tools/kubernetes/build control-plane ;;
    nodes/*) tests/tools/kubernetes/build cluster ;;
    esac >/dev/null
}
