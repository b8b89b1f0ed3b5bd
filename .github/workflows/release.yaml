# Users verify signatures against the path of this file, so renaming it changes their commands.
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
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      version: ${{ steps.read.outputs.version }}
      rust: ${{ steps.read.outputs.rust }}
      repository: ${{ steps.read.outputs.repository }}
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with:
        persist-credentials: false
    - name: Check that the tag matches the version
      id: read
      run: |
        source scripts/build.sh
        [[ $GITHUB_REF_NAME == "v$VERSION" ]] || die "the tag is $GITHUB_REF_NAME, but Cargo.toml has the version $VERSION"
        {
          echo "version=$VERSION"
          echo "rust=$RUST"
          echo "repository=ghcr.io/${GITHUB_REPOSITORY,,}"
        } >>"$GITHUB_OUTPUT"

  ci:
    needs: version
    uses: ./.github/workflows/ci.yaml

  soak:
    needs: version
    uses: ./.github/workflows/nightly.yaml

  # This job runs the build scripts of the dependencies, so it has no permission to publish or sign.
  build:
    needs: [version, ci, soak]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The Linux plugin is linked dynamically, so this image determines the oldest glibc that it supports.
    container: docker.io/library/rust:${{ needs.version.outputs.rust }}-bookworm
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with:
        persist-credentials: false
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        init-shell: none
    - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8
      with:
        name: macos-plugins
        path: target/macos
    - name: Install the cross-compiler
      run: |
        apt-get update
        apt-get install --yes --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross
        source scripts/rust.sh
        rustup target add --toolchain "$RUST" aarch64-unknown-linux-gnu
    - name: make release
      env:
        IMAGE: ${{ needs.version.outputs.repository }}:${{ needs.version.outputs.version }}
        REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
        REVISION: ${{ github.sha }}
      run: make release OUT=target/publish MACOS_PLUGINS=target/macos
    - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
      with:
        name: release
        path: target/publish
        if-no-files-found: error
        retention-days: 7

  publish:
    needs: [version, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write # Creates the GitHub release.
      packages: write # Pushes the image, the chart and their signatures.
      id-token: write # Proves this workflow's identity to Sigstore.
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REPOSITORY: ${{ needs.version.outputs.repository }}
    steps:
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        init-shell: none
    - name: Install Cosign, Crane and Helm
      run: |
        micromamba create --yes --prefix "$RUNNER_TEMP/tools" --override-channels --channel conda-forge \
          cosign=3.0.4 crane=0.21.6 kubernetes-helm=4.2.0
        echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
    - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8
      with:
        name: release
        path: release
    - name: Sign the checksums
      working-directory: release
      run: |
        sha256sum --check --strict SHA256SUMS
        cosign sign-blob --yes --bundle SHA256SUMS.sigstore.json SHA256SUMS
    - name: Push and sign the image and the chart
      env:
        TOKEN: ${{ github.token }}
      run: |
        crane auth login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        mkdir image
        tar --extract --file "release/domicile-$VERSION-image.tar" --directory image
        image=$(crane push image "$REPOSITORY:$VERSION")
        cosign sign --yes --recursive "$image"
        helm push "release/domicile-$VERSION.tgz" "oci://$REPOSITORY/charts"
        chart=$REPOSITORY/charts/domicile
        cosign sign --yes "$chart@$(crane digest "$chart:$VERSION")"
    - name: Create the GitHub release
      env:
        GH_TOKEN: ${{ github.token }}
      run: |
        options=()
        [[ $VERSION != *-* ]] || options+=(--prerelease)
        gh release create "$GITHUB_REF_NAME" release/* --repo "$GITHUB_REPOSITORY" --verify-tag --title "Domicile $VERSION" "${options[@]}" \
          --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
