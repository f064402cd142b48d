# shellcheck shell=bash disable=SC2154,SC2034
# The tiers of tests/run, and the only list of them. `tier NAME GROUPS DESCRIPTION` declares one, and `tier_NAME` runs it.
# Most are a folder and a filter: `tests_in FOLDER FILTER` also provides what all tests of that folder need.

# Programs for overlay-client of this commit must compile with today's.
previous_release=03bf6d74

## Unit tests

tier cargo-test ci "plain cargo test, as in the README; processes and releases then run only the rest"
# It must need no other program, so each that the ignored tests use is replaced by one that fails.
tier_cargo_test() {
    local absent=$work/absent program
    need_rust && need setpriv:util-linux && mkdir "$absent" || return
    for program in curl go haproxy nginx node openssl prometheus promtool python3 unshare; do
        ln -s /bin/false "$absent/$program"
    done
    PATH=$absent:$PATH run_tests env --unset=OVERLAY_SEEDS cargo test --no-fail-fast
}

# Prints the option that selects the ignored tests, and the others too unless the tier cargo-test runs them.
remaining_tests() { if is_chosen cargo-test; then say --ignored; else say --include-ignored; fi; }

# These take minutes.
long_simulations=(a_position_from_before_the_oldest_retirement publishers_in_a_mesh_of_100_daemons)
# All other unit tests. `tests/bench scale` runs large_meshes.
unit_tests=(--include-ignored --skip=scale::large_meshes "${long_simulations[@]/#/--skip=}")

tier cores default,release "unit, property and documentation tests, with all seeds; concurrency models (loom)"
tier_cores() {
    need_rust || return
    if ! is_chosen cargo-test; then
        cargo_test --workspace --bin picture --test completion --test settings
        cargo_test --workspace --doc
    fi
    cargo_test --workspace --exclude overlay-core --lib -- "${unit_tests[@]}"
    cargo_test "${optimised_core[@]}" -- "${unit_tests[@]}"
    # Other compiler flags need a target folder of their own.
    RUSTFLAGS="--cfg loom" CARGO_TARGET_DIR=$builds/loom cargo_test -p overlay-shared-state --lib
}

tier long-simulations on-demand,release "the simulator's cases that take minutes"
start_long_simulations() { start_tests_in core "${long_simulations[@]}" --ignored; }
tier_long_simulations() { limit=2h await_tests; }

## processes/

# These tests of real processes watch every file system, or read the memory of a daemon. Only root may do that.
amnesia_tests=(n2_nothing_is_written_to_disk n2_memory_contains_no_replaced_key)
# These take minutes.
files_tests=(the_memory_of_a_source_and_a_follower no_reader_finds_a_mixture)
scaling_test=ten_thousand_busy_sessions_stay_level
# It passes only if the profiles are swapped.
swap_test=the_profiles_are_swapped
tests_of_other_tiers=(releases:: attacks:: "${amnesia_tests[@]}" "${files_tests[@]}" "$scaling_test" "$swap_test")

tier processes default,release "real daemons and clients over loopback; overlay-operator local"
tier_processes() {
    need_clients || return
    tests_in processes "$(remaining_tests)" "${tests_of_other_tiers[@]/#/--skip=}"
}

tier releases default,release "the previous release's commands and clients, and the data of every release, with today's programs"
tier_releases() { tests_in processes releases:: "$(remaining_tests)"; }

tier amnesia ci "a daemon writes nothing to disk, and keeps no replaced key in memory; needs root"
tier_amnesia() { need_root "to watch a daemon's files and memory" && tests_in processes "${amnesia_tests[@]}" --ignored; }

tier attacks ci "the attack catalogue (tests/ATTACKS.md) against a real daemon"
tier_attacks() {
    # Too many at a time disturb those that measure a daemon's memory.
    need prlimit:util-linux && tests_in processes attacks:: --include-ignored --test-threads=4
}

tier files on-demand "100 versions of a folder while followers, sidecars and daemons are killed; one of 200 MB"
tier_files() { tests_in processes "${files_tests[@]}" --ignored --nocapture; }

tier swapped-profiles on-demand,release "processes, releases and attacks, with a Macronode for each Micronode and vice versa"
tier_swapped_profiles() {
    need_clients && need prlimit:util-linux || return
    # The first two run on both profiles in other tiers. Those of files take minutes, and scaling needs a Macronode.
    local skipped=(::micronode ::macronode "${files_tests[@]}" scaling::)
    local options=(--include-ignored "${skipped[@]/#/--skip=}")
    OVERLAY_SWAP_PROFILES=1 tests_in processes "${options[@]}" --skip=attacks::
    OVERLAY_SWAP_PROFILES=1 tests_in processes "${options[@]}" attacks:: --test-threads=4
}

tier ten-thousand-sessions on-demand,release "an optimised daemon holds 10,000 TLS sessions that subscribe and publish"
tier_ten_thousand_sessions() {
    need_daemon_of_image || return
    OVERLAY_PROGRAMS=$work/optimised tests_in processes "$scaling_test" --ignored --nocapture
}

## namespaces/

tier partitions ci "five daemons and their sidecars in a network that is cut; needs root"
tier_partitions() {
    # The cases mostly wait, so they run at the same time on any machine.
    tests_in namespaces partitions:: --test-threads=4
}

## memory/

small_memory_test=a_few_slow_subscribers_fit_a_small_container

tier memory on-demand,release "the image's daemon and sidecar stay within real memory cgroups under load; needs root"
tier_memory() {
    need_cgroups && need_daemon_of_image || return
    # Each case has a cgroup of its own, and many wait for slow clients. So two run at a time.
    OVERLAY_PROGRAMS=$work/optimised tests_in memory --skip="$small_memory_test" --test-threads=2 --nocapture
}

tier memory-undercount on-demand,release "the sidecar's cases of memory, in a build that sees a quarter of its count; needs root"
tier_memory_undercount() {
    need_cgroups && need_rust && need strip:binutils readelf:binutils || return
    deploy/static lto "$work/undercount/overlay-daemon" undercount || { fail "$tier: the daemon cannot be built"; return; }
    OVERLAY_PROGRAMS=$work/undercount OVERLAY_UNDERCOUNT=1 tests_in memory sidecar:: growth:: returning:: loads:: \
        --skip=daemon --test-threads=2 --nocapture
}

tier memory-small ci "one quick case of the tier memory, without optimisation: slow subscribers of a sidecar; needs root"
tier_memory_small() { tests_in memory "$small_memory_test" cgroup:: --nocapture; }

## api_server/

tier control-plane default,release "the operator against a real etcd and API server of the newest Kubernetes"
start_control_plane() { start_tests_in api_server control_plane::; }
tier_control_plane() { await_tests; }

tier faults ci-kubernetes "the operator with an API server that fails, falls silent or is slow, and in large clusters"
tier_faults() { need prlimit:util-linux && tests_in api_server faults::; }

tier oldest-kubernetes on-demand "control-plane with the oldest Kubernetes and helm that are supported"
tier_oldest_kubernetes() { OVERLAY_KUBERNETES=oldest tests_in api_server control_plane::; }

tier cert-manager on-demand "cert-manager issues and renews the CA, against a real API server"
tier_cert_manager() { tests_in api_server cert_manager_ --ignored; }

tier thousand-pods on-demand "a change of the spec reaches each pod of a mesh of 1,000"
tier_thousand_pods() { tests_in api_server thousand_pods_ --ignored; }

## nodes/

tier cluster ci-kubernetes,release "chart and images on a real Kubernetes node; needs root"
start_cluster() { start_tests_in nodes cluster::; }
tier_cluster() { await_tests; }

tier images on-demand "deploy/Dockerfile and deploy/up with buildah and a registry, and the README's steps; needs root"
# Unless you have pulled the Dockerfile's base image, tests/tools/base-image makes a substitute.
tier_images() { need git buildah mmdebstrap docker-registry && limit=2h tests_in nodes images::; }

tier upgrades on-demand "from the previous release to this version and back, under load, with and without Kubernetes; needs root"
tier_upgrades() {
    need git || return
    # A first run also builds the previous release.
    tests_in namespaces partitions::versions:: --ignored
    tests_in nodes upgrades::
    need_languages && need_programs || return
    OVERLAY_PREVIOUS_PROGRAMS=$(tests/tools/releases/build "$previous_release") \
        check "today's libraries with its sidecar" libraries suite -k sidecar_of_0_12
}

tier node-failures on-demand "real nodes that are drained, cut off and stopped under load, and a lost zone; needs root"
tier_node_failures() { limit=2h tests_in nodes failures::; }

tier monitoring on-demand "alerts, logs and overlay-operator check on a real node with Prometheus; needs root"
tier_monitoring() { tests_in nodes monitoring::; }

tier other-clusters on-demand "the guide's remote sidecars through a NodePort, a cut and a rotation of both keys; needs root"
# An unmanaged namespace stands for the other cluster. The unit is verified, and its command runs without systemd.
tier_other_clusters() { need jq systemd-analyze:systemd && tests_in nodes other_clusters::; }

tier config-maps on-demand "pods' own volumes, signals and rollouts on a real node, also in outages; needs root"
tier_config_maps() {
    tests_in nodes config_maps::
    # The tests' kubelet syncs every 10 s, which hides races. This is the default of Kubernetes.
    OVERLAY_KUBELET_SYNC=1m tests_in nodes config_maps::{a_release_and_its_rollback,a_change_may_overtake_its_secret}
}

tier rollouts release "the cases of config-maps with a harmful version, a hanging canary and a restored copy; needs root"
tier_rollouts() {
    local cases=(harm_stops_at_one_pod a_hanging_program_is_rolled_back no_restore_spreads_a_failed_version
        the_stable_copy_is_restored_and_outlasts_the_field)
    local before=$((passed + failed))
    tests_in nodes "${cases[@]}"
    # A renamed case must not drop out unnoticed.
    [ $((passed + failed - before)) = ${#cases[@]} ] || fail "$tier: not each of these cases ran: ${cases[*]}"
}

## programs/

tier tor ci "peers over a private Tor network on loopback"
tier_tor() { need tor tor-gencert:tor && tests_in programs tor::; }

tier opa on-demand "Open Policy Agent loads its bundle from a sidecar"
tier_opa() { tests_in programs opa::; }

tier recipes on-demand "Traefik, oauth2-proxy, Prometheus, nginx and HAProxy with the recipes of the manual"
tier_recipes() {
    need prometheus nginx:nginx-light haproxy curl flock:util-linux || return
    need_conda_program traefik 3.7.1 && need_conda_program oauth2-proxy 7.15.1 && tests_in programs recipes::
}

tier openapi on-demand "the sidecar's OpenAPI description, with a generated Python client and schemathesis"
# Both leave out subscriptions, watches and /session, whose responses never end.
tier_openapi() {
    need_python && need_programs || return
    local tools part
    if ! tools=$(tests/tools/python-environment tests/programs/openapi/requirements.txt); then
        fail "$tier: the packages of tests/programs/openapi/requirements.txt cannot be installed"
        return
    fi
    for part in client schemathesis; do
        PATH=$tools:$PATH check "$part" "$builds/debug/overlay-operator" local --quiet -- tests/programs/openapi/run "$part"
    done
}

## libraries/

# libraries COMMAND...: runs tests/libraries/run, on the programs that cargo has built.
libraries() { OVERLAY_PROGRAMS=$builds/debug tests/libraries/run "$@"; }

tier sdk ci,release "the libraries for Python, Node.js and Go: linters, packages, most of their suite, programs for released versions"
tier_sdk() {
    need_languages || return
    check "linters and types" libraries lint
    check "the package for Node.js" libraries tarball
    need openssl && need_programs || return
    # The cases mostly wait.
    check "the suite without its slow cases" libraries suite --numprocesses 6 -m "not slow"
    check "programs for released versions" libraries released --numprocesses 4
}

tier sdk-suite on-demand,release "the whole suite, which judges those libraries while sidecars, tokens and the mesh fail"
tier_sdk_suite() {
    need_languages && need git && need_programs || return
    # The cases mostly wait.
    check "the suite" libraries suite --numprocesses 4
}

tier sdk-frameworks on-demand "servers, queues of jobs, gevent, uvloop, free-threaded Python, Socket.IO and Jest on those libraries"
tier_sdk_frameworks() {
    need_languages && need redis-server && need_free_threaded_python && need_programs || return
    check "frameworks" libraries frameworks
}

tier postgresql on-demand "caches in four languages follow PostgreSQL 14 and the newest, while the relay, the database and the mesh fail"
tier_postgresql() {
    need_languages && PATH=$PATH:/usr/sbin need pgbouncer prometheus && need_programs || return
    # As root, the tests run PostgreSQL as another user, who may not reach the cache. Its programs and data are below this folder.
    chmod a+x "$work"
    local package folder
    for package in postgresql=14 postgresql; do
        folder=$work/${package/=/-}
        if (umask 022 && install_from_conda "$folder" "$package"); then
            OVERLAY_POSTGRESQL=$folder/bin check "$("$folder/bin/pg_config" --version)" libraries postgresql --numprocesses 2
        else
            fail "$tier: $package is missing: install micromamba, which gets it from conda-forge"
        fi
    done
}

## The source, and other builds of it

tier checks default,release "formatting, lints, documentation, links, generated files, alerts, the library's interface"
tier_checks() { check_sources; }

tier benchmark-lints ci "formatting and lints of the benchmarks' worker for Rust"
tier_benchmark_lints() {
    need_linters || return
    check "formatting" lint fmt "${peers[@]}" --check
    check "lints" lint_peers
}

tier library on-demand,release "overlay-client against that of the previous release (cargo-semver-checks)"
tier_library() {
    need_rust && need git && need_python && need_cargo_program cargo-semver-checks 0.52.0 || return
    check "overlay-client" tests/tools/releases/library "$previous_release"
}

tier dependencies on-demand "licences, bans and sources of dependencies (cargo-deny)"
tier_dependencies() {
    need_rust && need_cargo_program cargo-deny 0.22.3 || return
    check "dependencies" cargo deny --log-level error check bans licenses sources
}

tier install on-demand "the last commit by cargo install --git, outside the checkout"
tier_install() { test_installed_programs; }

tier static release "deploy/static builds the optimised daemon, which follows a key in an empty root; needs root"
tier_static() { test_static_daemon; }

tier tsan on-demand "the tier processes under ThreadSanitizer, which takes an hour on 2 slow cores"
tier_tsan() { test_with_thread_sanitizer; }

tier fuzz on-demand "each target of tests/fuzz, for N minutes (default: 10)"
tier_fuzz() {
    need_rust && need c++:g++ && need_cargo_program cargo-fuzz 0.13.2 || return
    local target
    for target in $(basename --suffix=.txt tests/fuzz/corpus/*.txt); do
        check "fuzz $target" fuzz_target "$target"
    done
}

## The soak

new_seed() { echo $((RANDOM << 30 | RANDOM << 15 | RANDOM | 1)); }

# soak ARGUMENTS...: runs optimised tests in their full size.
soak() { OVERLAY_SOAK=1 limit=24h cargo_test --release --workspace "$@"; }

tier soak-attacks soak "the attacks in full size, with figures"
# One attack at a time: the figures would disturb each other.
tier_soak_attacks() {
    need prlimit:util-linux chrt:util-linux && need_optimised_programs || return
    local attacks
    mapfile -t attacks < <(cargo test --release --workspace --test processes -- attacks:: --list | sed -n 's/: test$//p' | sed -n "$share~${shares}p")
    [ ${#attacks[@]} -gt 0 ] || { fail "$tier: the share $share/$shares has no attack"; return; }
    OVERLAY_SEED=$(new_seed) soak --test processes -- --include-ignored --test-threads=1 --nocapture --exact "${attacks[@]}"
}

tier soak-objects soak "1 GiB reaches twelve daemons, while ten of them are killed"
tier_soak_objects() {
    need_optimised_programs && soak --test processes an_object_beyond_memory -- --include-ignored --nocapture
}

tier soak-faults soak "every fault at every call of the operator, and extreme values of every field"
tier_soak_faults() { OVERLAY_SOAK=1 OVERLAY_SHARE=$share/$shares limit=24h tests_in api_server faults::; }

tier soak-partitions soak "partitions with random faults, for 20 minutes; needs root"
tier_soak_partitions() {
    need_namespaces && need_optimised_programs && soak --test namespaces random_faults -- --ignored --nocapture
}

tier soak-simulator soak "the simulator with 5,000 new seeds, other seeded tests with 100, and the property tests with one"
tier_soak_simulator() {
    need_rust || return
    local first
    first=$(new_seed)
    say "-- the seeds begin at $first"
    PROPTEST_RNG_SEED=$first OVERLAY_SEEDS=$first..$((first + (100 + shares - 1) / shares)) soak --lib -- --skip=simulator "${unit_tests[@]}"
    OVERLAY_SEEDS=$first..$((first + (5000 + shares - 1) / shares)) soak --lib -- simulator "${unit_tests[@]}"
}
