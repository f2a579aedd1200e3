# Builds and publishes the release of a tag vVERSION. Optional repository variables:
#   IMAGE_REPOSITORY  HOST/PATH to push the images to. Without it, they are published only as archives.
#                     Pushing needs the secrets REGISTRY_USER and REGISTRY_PASSWORD.
#   DOWNLOAD_URL      Where users download the files, without the final /vVERSION. Default: this repository's releases.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  IMAGE_REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
  DOWNLOAD_URL: ${{ vars.DOWNLOAD_URL || format('{0}/{1}/releases/download', github.server_url, github.repository) }}

jobs:
  build:
    runs-on: ubuntu-24.04
    # Programs linked on a newer distribution need a newer glibc.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      # The interpreters of actions/setup-python are built for the runner's Ubuntu, not for this container.
      - uses: astral-sh/setup-uv@v10.4.2
        with:
          enable-cache: false
      - name: Install the Python of .python-version
        run: |
          uv python install
          uv python dir --bin >>"$GITHUB_PATH"
      - name: Check the tag
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml ||
            { echo "::error::The tag does not match the version in Cargo.toml" && exit 1; }
      - name: Check the pinned images
        run: hack/pins
      - name: Build
        run: |
          git config --global --add safe.directory "$PWD"
          rustup target add aarch64-unknown-linux-gnu
          hack/release --version "${GITHUB_REF_NAME#v}" --download-url "$DOWNLOAD_URL/$GITHUB_REF_NAME" \
            ${IMAGE_REPOSITORY:+--repository "$IMAGE_REPOSITORY"}
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/dist
          compression-level: 0
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - run: sha256sum --check SHA256SUMS
      - name: Push multi-architecture images
        if: env.IMAGE_REPOSITORY != ''
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          podman login --username "$REGISTRY_USER" --password-stdin "${IMAGE_REPOSITORY%%/*}" <<<"$REGISTRY_PASSWORD"
          for archive in *-amd64.oci.tar; do
            name="$(tar -xOf "$archive" manifest.json | jq -r '.[0].RepoTags[0]')"
            podman manifest create "$name" "oci-archive:$archive" "oci-archive:${archive/amd64/arm64}"
            podman manifest push --all "$name" "docker://$name"
          done
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file INSTALL.md ./*
