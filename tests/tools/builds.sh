# shellcheck shell=bash disable=SC2154
# Builds the programs in other ways than `cargo build`, and tests them, for the tiers in tests/tiers.sh.

# In an empty folder, where cargo finds no configuration of this repository.
test_installed_programs() {
    need_rust && need git curl setpriv:util-linux || return
    local folder=$work/install
    mkdir "$folder" && git clone --quiet "$root" "$folder/clone"
    # Only dependencies are kept: cargo would take the libraries of another commit for current.
    rm -rf "$cache"/install/debug/build/overlay-*
    local install=(env -C "$folder" CARGO_TARGET_DIR="$cache/install" CARGO_INCREMENTAL=0 cargo install --quiet
        --debug --locked --root "$folder" --git "file://$folder/clone")
    check "cargo install of the daemon" "${install[@]}" overlay-daemon --features jemalloc
    check "cargo install of the operator" "${install[@]}" overlay-operator
    check "the installed programs run a mesh" env -C "$folder" PATH="$folder/bin:$PATH" \
        overlay-operator local - --exit-when-ready --quiet <deploy/examples/mesh.yaml
    OVERLAY_PROGRAMS=$folder/bin tests_in processes releases:: --include-ignored
}

# follows_in_root FOLDER: the program in that folder sets a key and follows it, with no other file than a token.
follows_in_root() {
    # shellcheck disable=SC2016 # That shell expands them.
    "$builds/debug/overlay-operator" local --quiet -- sh -ec '
        cp "$OVERLAY_TOKEN_FILE" "$0/token"
        value() { env -i PATH="$PATH" OVERLAY_URL="$OVERLAY_URL" OVERLAY_TOKEN_FILE=/token chroot "$0" /overlay-daemon value "$@"; }
        value set greeting hello
        value follow greeting /live/ --once --timeout 60s
        test "$(cat "$0/live/greeting")" = hello' "$1"
}

# With the profile of deploy/Dockerfile.
test_static_daemon() {
    need_root "for chroot" && need strip:binutils readelf:binutils && need_programs || return
    local empty=$work/static
    check "the static program is built" deploy/static lto "$empty/overlay-daemon"
    check "it starts in an empty root" chroot "$empty" /overlay-daemon --version
    check "it follows a key there" follows_in_root "$empty"
}

# The programs are instrumented, with the standard library and the C code of aws-lc and zstd: otherwise
# ThreadSanitizer would miss their synchronisation. A race ends the program, and its test fails.
test_with_thread_sanitizer() {
    local host options cargo_with_source crate optimised=()
    need_clients && need llvm-symbolizer:llvm && need_rust_source || return
    host=$(rustc -vV | sed -n "s/^host: //p")
    # Most tests start the operator, which compiles the CRD's schema and rules. ThreadSanitizer pays for each call, so
    # without inlining in these crates, that start takes most of the tier's time.
    for crate in kube-core serde_json schemars antlr4rust cel regex-automata regex-syntax; do
        optimised+=("--config=profile.dev.package.$crate."{opt-level=2,debug-assertions=false})
    done
    RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=thread CFLAGS="-fsanitize=thread -fno-omit-frame-pointer" \
        CARGO_TARGET_DIR=$builds/tsan "${cargo_with_source[@]}" build -p overlay-daemon -p overlay-operator -p example-app \
        -Zbuild-std --target "$host" "${optimised[@]}" || { fail "$tier: the programs cannot be built"; return; }
    # ThreadSanitizer itself breaks the tests of amnesia: it writes a file, handles crashes and reserves terabytes.
    local skipped=("${tests_of_other_tiers[@]}" n1_a_crash_leaves_no_core_dump)
    # Some programs run as another user, who may enter neither the clone nor TMPDIR.
    suppressions=$(mktemp /tmp/overlay-tsan.XXXXXX) || { fail "$tier: /tmp is not writable"; return; }
    cat tests/fixtures/tsan-suppressions >"$suppressions"
    chmod a+r "$suppressions"
    # The suppressions name functions, so programs without a PATH need the symbolizer too.
    options="halt_on_error=1 suppressions=$suppressions external_symbolizer_path=$(type -P llvm-symbolizer)"
    OVERLAY_PROGRAMS=$builds/tsan/$host/debug TSAN_OPTIONS=$options limit=2h \
        tests_in processes --include-ignored --test-threads=2 "${skipped[@]/#/--skip=}"
}

# No memory sanitizer: this workspace has no unsafe code, and it would not cover the C code of zstd.
fuzz_target() {
    # That folder also keeps what earlier runs have found.
    tests/tools/corpus unpack "$1" "$cache/fuzz/$1" || return
    RUSTC_BOOTSTRAP=1 cargo fuzz run "$1" --fuzz-dir tests/fuzz --features libfuzzer \
        --sanitizer none --no-cfg-fuzzing --target-dir "$builds/fuzz" "$cache/fuzz/$1" -- \
        -max_total_time=$((minutes * 60)) -timeout=10 -print_final_stats=1
}
