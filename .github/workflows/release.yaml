name: Release
on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.version.outputs.version }}
      registry: ${{ steps.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v6
      - id: version
        run: |
          deploy/package version "$GITHUB_REF_NAME" | sed 's/^/version=/' >>"$GITHUB_OUTPUT"
          # A fork publishes under its own name. Names of images have no capitals.
          echo "registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_OUTPUT"

  tests:
    needs: version
    uses: ./.github/workflows/ci.yaml

  tiers-on-demand:
    needs: version
    uses: ./.github/workflows/on-demand.yaml

  # On a machine of each architecture. The published programs are those of the images.
  build:
    needs: [version, tests, tiers-on-demand]
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: anchore/sbom-action/download-syft@v0
      - name: Build images, archives and SBOMs
        run: |
          for program in overlay-daemon overlay-operator; do
            docker build -f deploy/Dockerfile --target "$program" --tag "$REGISTRY/$program:$VERSION-$ARCH" \
              --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
              --label "org.opencontainers.image.revision=$GITHUB_SHA" .
            docker run --rm "$REGISTRY/$program:$VERSION-$ARCH" --version
            docker build -f deploy/Dockerfile --target "$program" --output "target/$program" .
            deploy/package program target/dist "$program" "$ARCH" "target/$program"
          done
      - name: Run a mesh with the programs
        run: |
          PATH=$PWD/target/overlay-daemon/usr/bin:$PWD/target/overlay-operator/usr/bin:$PATH
          overlay-operator local deploy/examples/mesh.yaml --exit-when-ready --quiet
      - name: Push the images
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$REGISTRY/overlay-daemon:$VERSION-$ARCH"
          docker push "$REGISTRY/overlay-operator:$VERSION-$ARCH"
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.arch }}
          path: target/dist

  publish:
    needs: [version, build]
    runs-on: ubuntu-24.04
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
      - uses: actions/checkout@v6
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - uses: sigstore/cosign-installer@v4.0.0
      - uses: actions/download-artifact@v7
        with:
          path: target/dist
          merge-multiple: true
      - name: Package the chart, and sign the checksums
        run: |
          deploy/package chart target/dist "$REGISTRY"
          deploy/package checksums target/dist
          cosign sign-blob --yes --bundle target/dist/SHA256SUMS.sigstore.json target/dist/SHA256SUMS
      - name: Log in
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - name: Publish and sign the images
        run: |
          digest() { docker buildx imagetools inspect "$1" --format '{{json .Manifest}}' | jq -er .digest; }
          for program in overlay-daemon overlay-operator; do
            image=$REGISTRY/$program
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
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes --prerelease="$PRERELEASE" target/dist/*
