# Runs the long tests on the default branch, with new seeds each night. GitHub notifies the last editor of the schedule of a failure.
# The schedule runs the tests only if the repository has the variable NIGHTLY with the value `true`.
# This workflow passes actionlint, but has never run on GitHub.
name: Nightly

on:
  schedule:
    # GitHub delays or drops more scheduled runs at the start of an hour.
    - cron: "23 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: nightly

jobs:
  run:
    # A few nights would use up the free minutes of an account's private repositories, and so block its releases.
    if: github.event_name != 'schedule' || vars.NIGHTLY == 'true'
    strategy:
      fail-fast: false
      matrix:
        part: [simulation, crashes, clusters, mistakes, single-mistakes, alerts, ageing, soak]
    runs-on: ubuntu-24.04
    # GitHub ends a job after 360 minutes, and the logs would then not be uploaded.
    timeout-minutes: 350
    # The tests expect root on Debian, and make namespaces and loop devices.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init --volume=/dev:/dev
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-version: 2.9.0-0
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Run the part
        timeout-minutes: 335
        env:
          PART: ${{ matrix.part }}
        run: |
          git config --global --add safe.directory "$PWD"
          .ci/install
          source .ci/path.sh
          # Only the simulation starts no programs.
          if [ "$PART" != simulation ]; then
            cargo build --release --locked --bin=etcd --bin=etcdctl --bin=etcdutl
            export KEELSON_ETCD=$PWD/target/release/etcd
          fi
          cargo xtask nightly "$PART"
      - name: Keep the logs of the members
        if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: logs-${{ matrix.part }}
          path: |
            /tmp/keelson-logs-*
            /tmp/keelson-mistakes-*
            target/alerts
            target/ageing
          if-no-files-found: ignore
