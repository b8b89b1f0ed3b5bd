name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/make.yaml
    with:
      target: test

  # The only check that the plugin compiles for macOS, and that the build scripts work with its Bash and tools. A release uses the binaries.
  macos-plugin:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with:
        persist-credentials: false
    - name: make plugin
      run: |
        source scripts/rust.sh
        rustup toolchain install "$RUST" --profile minimal
        for arch in amd64 arm64; do
          make plugin ARCH="$arch"
          mkdir -p "target/macos/$arch"
          mv target/kubectl-domicile "target/macos/$arch"
        done
        target/macos/arm64/kubectl-domicile --version
    - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
      with:
        name: macos-plugins
        path: target/macos
        if-no-files-found: error
        retention-days: 7
