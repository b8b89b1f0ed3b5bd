# Runs one target of the Makefile on a fresh Debian 12 system.
name: Make

on:
  workflow_call:
    inputs:
      target:
        type: string
        required: true
      part:
        description: The part of `make soak`
        type: string
        default: ""

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  make:
    runs-on: ubuntu-24.04
    # Includes the builds, which take longer than the tests.
    timeout-minutes: 240
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with:
        persist-credentials: false
        fetch-depth: 0 # The upgrade test builds earlier commits.
    - name: Free disk space for the build and the test bed
      run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache/CodeQL
    # Debian 12 has no micromamba and no recent Go, so the container uses the runner's.
    - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6
      with:
        go-version-file: e2e/testbed/tools/programs/go.mod
        cache: false
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        init-shell: none
    # The compiled dependencies are not cached, because they would fill the repository's cache quota.
    - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6
      with:
        path: |
          ~/ci/registry/cache
          ~/ci/domicile/bin
        key: downloads-${{ hashFiles('Cargo.lock', 'e2e/testbed/tools/**') }}
        restore-keys: downloads-
    # scripts/setup needs Debian and root. The test bed's nodes run containers, so they need privileges, the host's cgroups, shared mounts,
    # and a state directory that is not itself on an overlay file system.
    - name: make ${{ inputs.target }} ${{ inputs.part }}
      env:
        GOAL: ${{ inputs.target }}
        PART: ${{ inputs.part }}
      run: |
        source scripts/rust.sh
        mkdir -p ~/ci/registry ~/ci/domicile
        docker run --rm --init --privileged --cgroupns=host --shm-size=2g \
          --volume /var/lib/domicile-testbed \
          --volume /lib/modules:/lib/modules:ro \
          --volume "$(go env GOROOT):/usr/local/go:ro" \
          --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" \
          --volume "$HOME/ci/registry:/usr/local/cargo/registry" \
          --volume "$HOME/ci/domicile:/root/.cache/domicile" \
          --volume "$PWD:/checkout" --workdir /checkout \
          --env CARGO_INCREMENTAL=0 --env PART \
          "docker.io/library/rust:$RUST-bookworm" \
          sh -ec 'mount --make-rshared /; git config --global safe.directory /checkout; exec "$@"' sh make "$GOAL"
        sudo chown --recursive "$USER" ~/ci/registry ~/ci/domicile/bin
