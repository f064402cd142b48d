# Each month, one pull request for each group. CONTRIBUTING.md says what such a pull request still needs.
# The Go modules of the tests are left out: their versions follow those of Kubernetes and nats-server. So is Rust in the
# Dockerfiles, which follows .rust-version.
version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /tests/benchmarks/peers]
    schedule: { interval: monthly }
    commit-message: { prefix: deps }
    # A dependency belongs to the first group that matches it.
    groups:
      # These compile only in matching versions.
      kubernetes:
        patterns: [kube, "kube-*", k8s-openapi]
      crates:
        patterns: ["*"]
        update-types: [minor, patch]
      crates-major:
        patterns: ["*"]
        update-types: [major]

  - package-ecosystem: npm
    directories: [/overlay-daemon/sdk/node, /tests/libraries, /tests/libraries/frameworks]
    schedule: { interval: monthly }
    commit-message: { prefix: deps }
    groups:
      node:
        patterns: ["*"]
    ignore:
      # The types are those of the oldest Node.js that the library supports, and typescript-eslint limits the compiler.
      - dependency-name: "@types/node"
        update-types: ["version-update:semver-major"]
      - dependency-name: typescript
        update-types: ["version-update:semver-major"]

  - package-ecosystem: pip
    directories: [/overlay-daemon/sdk/python, /deploy/examples/postgresql, /tests/libraries, /tests/libraries/frameworks]
    schedule: { interval: monthly }
    commit-message: { prefix: deps }
    # The library's range for its build backend stays as wide as it is.
    versioning-strategy: increase-if-necessary
    groups:
      python:
        patterns: ["*"]

  - package-ecosystem: gomod
    directories: [/overlay-daemon/sdk/go]
    schedule: { interval: monthly }
    commit-message: { prefix: deps }
    groups:
      go:
        patterns: ["*"]

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/tests]
    schedule: { interval: monthly }
    commit-message: { prefix: ci }
    groups:
      actions:
        patterns: ["*"]
