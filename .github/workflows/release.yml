# Publishes the tag vVERSION as a release of this repository, and its image in the repository's container registry.
# This workflow passes actionlint, but has never run on GitHub.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  # Each architecture is built on its own machine, because only there can it be trained.
  programs:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory "$PWD"
          grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          apt-get update && apt-get install -y iproute2
          rustup component add llvm-tools
          cargo xtask release programs
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/programs

  publish:
    needs: programs
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target/programs
          merge-multiple: true
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Pack
        env:
          SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update && apt-get install -y buildah debhelper gh jq
          micromamba create -y -p /opt/tools -c conda-forge kubernetes-helm syft
          chmod +x target/programs/*/etcd*
          PATH=$PATH:/opt/tools/bin cargo xtask release pack
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          STORAGE_DRIVER: vfs
          GH_REPO: ${{ github.repository }}
        run: |
          version=${GITHUB_REF_NAME#v}
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          buildah manifest create all
          for archive in target/artifacts/*.docker.tar.gz; do
            gzip -dc "$archive" >image.tar
            buildah manifest add all "containers-storage:$(buildah pull --quiet docker-archive:image.tar)"
          done
          buildah manifest push --all --format v2s2 all "docker://ghcr.io/${GITHUB_REPOSITORY,,}:$version"
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Keelson $version" --notes "See CHANGELOG.md." target/artifacts/*
