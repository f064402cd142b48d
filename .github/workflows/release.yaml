# A tag publishes a release. A run by hand does everything but the last job, and publishes nothing.
name: Release
on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      version: ${{ steps.version.outputs.version }}
      registry: ${{ steps.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v7
      - id: version
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
        run: |
          deploy/package version ${TAG:+"$TAG"} | sed 's/^/version=/' >>"$GITHUB_OUTPUT"
          # A fork publishes under its own name. Names of images have no capitals.
          echo "registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_OUTPUT"
      # Otherwise the checkout's chart and examples would pull images that somebody else may supply.
      - name: Check that the checkout names this registry
        env:
          REGISTRY: ${{ steps.version.outputs.registry }}
        continue-on-error: ${{ github.event_name != 'push' }}
        run: deploy/registry check "$REGISTRY"

  tests:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v7
        with:
          # The tier library builds the previous release.
          fetch-depth: 0
      - uses: ./.github/actions/tests
        with:
          command: tests/run release

  # On a machine of each architecture. The published programs are those of the images.
  build:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: anchore/sbom-action/download-syft@v0
      - name: Build images, archives and SBOMs
        # With provenance, some engines make an index of an image. The job publish needs a single manifest.
        run: |
          for program in overlay-daemon overlay-operator; do
            docker build -f deploy/Dockerfile --target "$program" --provenance=false --tag "$REGISTRY/$program:$VERSION-$ARCH" \
              --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
              --label "org.opencontainers.image.revision=$GITHUB_SHA" .
            docker run --rm "$REGISTRY/$program:$VERSION-$ARCH" --version
            docker build -f deploy/Dockerfile --target "$program" --output "target/$program" .
            deploy/package program target/dist "$program" "$ARCH" "target/$program"
          done
          docker save --output "target/images-$ARCH.tar" "$REGISTRY"/overlay-{daemon,operator}:"$VERSION-$ARCH"
      - name: Run the static program in other images
        run: |
          for image in alpine:3 debian:stable-slim; do
            docker run --rm --volume "$PWD/target/overlay-daemon/static:/static:ro" "$image" /static/overlay-daemon --version
          done
      - name: Run a mesh with the programs
        run: |
          PATH=$PWD/target/overlay-daemon/usr/bin:$PWD/target/overlay-operator/usr/bin:$PATH
          overlay-operator local deploy/examples/mesh.yaml --exit-when-ready --quiet
      - uses: actions/upload-artifact@v7
        with:
          name: programs-${{ matrix.arch }}
          path: target/dist
          if-no-files-found: error
      - uses: actions/upload-artifact@v7
        with:
          name: images-${{ matrix.arch }}
          path: target/images-${{ matrix.arch }}.tar
          if-no-files-found: error

  package:
    needs: [version, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v7
      - uses: azure/setup-helm@v5
        with:
          version: v4.3.3
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/download-artifact@v8
        with:
          pattern: programs-*
          path: target/dist
          merge-multiple: true
      - name: Package the chart and the libraries, and write the checksums
        run: |
          deploy/package chart target/dist "$REGISTRY"
          deploy/package libraries target/dist
          deploy/package checksums target/dist
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/dist
          if-no-files-found: error

  # Only this job may write anything. It can be run again after a failure.
  publish:
    if: github.event_name == 'push'
    needs: [version, tests, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      # cosign signs with the identity of this workflow, so there is no key to keep.
      id-token: write
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - uses: azure/setup-helm@v5
        with:
          version: v4.3.3
      - uses: sigstore/cosign-installer@v4.1.4
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: target/dist
      - uses: actions/download-artifact@v8
        with:
          pattern: images-*
          path: target
          merge-multiple: true
      - name: Sign the checksums
        run: cosign sign-blob --yes --bundle target/dist/SHA256SUMS.sigstore.json target/dist/SHA256SUMS
      - name: Log in
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - name: Publish and sign the images
        run: |
          digest() { docker buildx imagetools inspect "$1" --format '{{json .Manifest}}' | jq -er .digest; }
          docker load --input target/images-amd64.tar
          docker load --input target/images-arm64.tar
          for program in overlay-daemon overlay-operator; do
            image=$REGISTRY/$program
            docker push "$image:$VERSION-amd64"
            docker push "$image:$VERSION-arm64"
            docker buildx imagetools create --tag "$image:$VERSION" "$image:$VERSION-amd64" "$image:$VERSION-arm64"
            cosign sign --yes --recursive "$image@$(digest "$image:$VERSION")"
            for arch in amd64 arm64; do
              cosign attest --yes --type spdxjson --predicate "target/dist/$program-$VERSION-linux-$arch.spdx.json" \
                "$image@$(digest "$image:$VERSION-$arch")"
            done
          done
      - name: Publish and sign the chart
        run: |
          helm push "target/dist/overlay-operator-$VERSION.tgz" "oci://$REGISTRY/charts" 2>&1 | tee target/pushed
          cosign sign --yes "$REGISTRY/charts/overlay-operator@$(sed -n 's/^Digest: //p' target/pushed)"
      - name: Publish the release
        env:
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        # The release exists already if the tag was made on GitHub's page for releases.
        run: |
          if gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1; then
            gh release upload "$GITHUB_REF_NAME" --clobber target/dist/*
          else
            gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes --prerelease="$PRERELEASE" target/dist/*
          fi
