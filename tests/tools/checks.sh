# shellcheck shell=bash disable=SC2154
# Formatters, linters and other checks of the source, for the tiers in tests/tiers.sh.

# G-2 asks CI to deny these three lints, whatever the manifests say.
lint_workspace() {
    lint clippy --quiet --workspace --all-targets "${as_in_images[@]}" -- -D warnings \
        -D clippy::await_holding_lock -D clippy::unwrap_used -D clippy::expect_used
}
document() { RUSTDOCFLAGS="-D warnings" lint doc --quiet --workspace --no-deps; }

# aws-lc-rs is the only provider of cryptography on Linux.
one_crypto_provider() {
    local target tree
    for target in x86_64-unknown-linux-gnu aarch64-unknown-linux-gnu; do
        tree=$(cargo tree --workspace "${as_in_images[@]}" --target "$target" --edges normal,build,dev --prefix none) || return 1
        if grep -E '^(ring|openssl|openssl-sys|native-tls) v' <<<"$tree" | sort -u; then
            say "dependencies for $target contain these: see cargo tree --target $target --invert NAME"
            return 1
        fi
    done
}

# Other people's programs compile overlay-client, and need no HTTP server, command line or engine of a daemon for it.
lean_library() {
    local tree
    tree=$(cargo tree --package overlay-client --edges normal,build --prefix none) || return 1
    if grep -E '^(axum|hyper|clap|tabwriter|overlay-process|overlay-core)[a-z_-]* v' <<<"$tree" | sort -u; then
        say "overlay-client depends on these: see cargo tree --package overlay-client --invert NAME"
        return 1
    fi
}

# Each of these files is a program of its own, without libraries.
lint_go() {
    local file
    for file in tests/{nodes/*,src/cluster}/*.go; do
        CGO_ENABLED=0 go vet "$file" || return
    done
}

# `tests/libraries/run lint` checks all other code in Python.
lint_python() {
    local scripts=(deploy/generate tests/tools/{cycles,links} tests/tools/releases/{record,record-cluster,library}) linters
    linters=$(tests/tools/python-environment) || return
    "$linters/ruff" check --quiet --no-cache --config tests/libraries/ruff.toml --ignore E501 \
        tests/processes tests/programs "${scripts[@]}" &&
        "$linters/mypy" --cache-dir="$work/mypy" --scripts-are-modules --disallow-untyped-defs deploy/examples/model "${scripts[@]}"
}

# Git for Windows converts line ends by default. Its checkout must have the same bytes as any other.
same_checkout_on_windows() {
    local conversion
    for conversion in true false; do
        git -c core.autocrlf=$conversion checkout-index --all --force --prefix="$work/autocrlf-$conversion/" || return
    done
    diff --recursive --brief --no-dereference "$work"/autocrlf-{true,false}
}

check_sources() {
    need_linters && need_python || return
    check "formatting" lint fmt --all --check
    check "lints" lint_workspace
    check "documentation" document
    check "the library's interface" env ${lint_toolchain:+"RUSTUP_TOOLCHAIN=$lint_toolchain"} tests/tools/releases/library --check
    need shellcheck && check "shell scripts" shellcheck --severity=warning --external-sources .ci/run \
        deploy/{up,compile,rootfs,static,licences/collect,package,registry,examples/{apps/run,unpack-secret,revocations/source.sh,requirement/send-compressed}} \
        tests/{run,tiers.sh,bench,cluster,programs/openapi/run,libraries/run,api_server/control_plane/deploy/{docker,kind}} \
        tests/tools/{*.sh,base-image,python-{environment,image},corpus,kubernetes/{archive,build},releases/build}
    check "Python" lint_python
    need_go && check "Go" lint_go
    check "cycles of imports" tests/tools/cycles
    check "one crypto provider" one_crypto_provider
    check "the library's dependencies" lean_library
    check "generated files" deploy/generate --check
    check "licence texts" deploy/licences/collect --check
    need git && check "links" tests/tools/links
    need git && check "line ends" same_checkout_on_windows
    need_promtool && check "alerts" promtool test rules tests/programs/alerts/*.yaml
    check "workflows" "$(tests/tools/kubernetes/build actionlint)/actionlint" .github/workflows/*.yaml
}

peers=(--manifest-path tests/benchmarks/peers/Cargo.toml)
lint_peers() { lint clippy --quiet --locked "${peers[@]}" --target-dir "$builds/peers" -- -D warnings; }
