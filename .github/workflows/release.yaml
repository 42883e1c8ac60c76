# docs/contributing/development.md describes the procedure.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    # Naming the shell enables pipefail.
    shell: bash

jobs:
  gate:
    uses: ./.github/workflows/gate.yaml

  groups:
    uses: ./.github/workflows/scheduled.yaml

  build:
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: ./test --install release release-tests
      - run: packaging/release --repository "ghcr.io/${GITHUB_REPOSITORY,,}" dist
      - run: HOLDFAST_IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" tests/deploy/compose
      - run: sudo apt-get install --yes debian-archive-keyring
      - run: sudo tests/deploy/package dist
      - run: sudo tests/deploy/name-services dist
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: dist

  publish:
    needs: [gate, groups, build]
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
      - name: Merge the files of both architectures
        run: |
          mkdir dist
          for architecture in amd64 arm64; do
            (cd "$architecture" && sha256sum --check SHA256SUMS && rm SHA256SUMS && cp -- * ../dist)
          done
          cd dist
          checksums=$(sha256sum -- *)
          echo "$checksums" >SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: dist/SHA256SUMS

      - name: Push the image and the chart
        id: push
        run: |
          version=${GITHUB_REF_NAME#v} image=ghcr.io/${GITHUB_REPOSITORY,,} charts=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load --input "dist/holdfast-$version-image-$architecture.tar.gz"
            docker tag "$image:$version" "$image:$version-$architecture"
            docker push "$image:$version-$architecture"
          done
          docker buildx imagetools create --tag "$image:$version" "$image:$version"-{amd64,arm64}
          image_digest=$(docker buildx imagetools inspect "$image:$version" --format '{{json .Manifest}}' | jq -r .digest)
          helm push "dist/holdfast-$version.tgz" "oci://$charts" 2>&1 | tee chart.log
          printf '%s\n' "image=$image" "image-digest=$image_digest" \
            "chart=$charts/holdfast" "chart-digest=$(sed -n 's/^Digest: //p' chart.log)" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.image-digest }}
          push-to-registry: true
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.push.outputs.chart }}
          subject-digest: ${{ steps.push.outputs.chart-digest }}
          push-to-registry: true

      - name: Publish the release
        run: |
          options=(--verify-tag --notes "CHANGELOG.md, which each archive contains, describes this release.")
          if [[ $GITHUB_REF_NAME == *-* ]]; then options+=(--prerelease); fi
          gh release create "$GITHUB_REF_NAME" "${options[@]}" dist/*
