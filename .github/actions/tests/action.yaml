name: Run tests
description: Runs a command of the tests as root, with the pinned Rust, Go, Python and Node.js, and keeps what it has built.
inputs:
  command:
    description: The command and its arguments
    required: true
  cache:
    description: Whether to save the builds for later runs. A repository has room for about one such cache.
    default: "false"

runs:
  using: composite
  steps:
    - name: Install Rust
      shell: bash
      run: |
        rustup toolchain install "$(<.rust-version)" --profile minimal --component rustfmt,clippy,rust-src --no-self-update
        rustup default "$(<.rust-version)"
    - uses: actions/setup-go@v7
      with:
        go-version-file: tests/tools/kubernetes/go.mod
        cache: false
    - uses: actions/setup-python@v7
      with:
        python-version: "3.15"
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    # The builds take more than the 14 GB that a runner is sure to have.
    - name: Make room
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/share/swift /usr/local/.ghcup /opt/hostedtoolcache/CodeQL
    - id: restored
      uses: actions/cache/restore@v6
      with:
        path: |
          ~/.cache/overlay-tests/programs
          ~/.cargo/registry
          target
        key: tests-${{ hashFiles('.rust-version') }}-${{ hashFiles('**/Cargo.lock', 'tests/tools/kubernetes/**/go.sum', 'tests/tools/kubernetes/build') }}
        restore-keys: tests-${{ hashFiles('.rust-version') }}-
    # Root is for the tests on a Kubernetes node, and for missing packages. AppArmor also lets only root create user
    # namespaces here. sudo may lower the limit of open files to 1,024.
    - name: Run the tests
      id: tests
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
      run: |
        sudo prlimit --nofile="$(ulimit -Hn)" env "PATH=$PATH" "HOME=$HOME" "CARGO_TARGET_DIR=$PWD/target" CARGO_INCREMENTAL=0 \
          bash -c "$COMMAND"
    # After a failure too, so that the next run doesn't start from nothing.
    - name: Make the builds readable for the cache
      id: readable
      if: ${{ !cancelled() && steps.tests.outcome != 'skipped' && inputs.cache == 'true' && steps.restored.outputs.cache-hit != 'true' }}
      shell: bash
      run: |
        sudo mkdir -p ~/.cache/overlay-tests/programs ~/.cargo/registry target
        sudo chown -R "$(id -u):$(id -g)" ~/.cache/overlay-tests/programs ~/.cargo/registry target
    - if: ${{ !cancelled() && steps.readable.outcome == 'success' }}
      uses: actions/cache/save@v6
      with:
        path: |
          ~/.cache/overlay-tests/programs
          ~/.cargo/registry
          target
        # A cache cannot be replaced, and that of a failed run may be incomplete. So it gets a key of its own, which only
        # restore-keys finds.
        key: ${{ steps.restored.outputs.cache-primary-key }}${{ steps.tests.outcome != 'success' && format('-failed-{0}-{1}', github.run_id, github.run_attempt) || '' }}
