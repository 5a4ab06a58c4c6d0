# Tests a tagged version, and publishes its packages and its chart as a draft release. Everything
# that is published gets a signed attestation of its origin.
#
# The images are published, too, if the repository has the variables IMAGE (REGISTRY/OWNER/NAME) and
# IMAGE_USER, and the secret IMAGE_PASSWORD. The one for kubeadm becomes IMAGE/etcd. If the registry
# has no nested names, set the variable ETCD_IMAGE (REGISTRY/OWNER/etcd).
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, steps: advisories dist reproduce e2e packages}
          - {runner: ubuntu-24.04-arm, steps: dist reproduce e2e}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds the previous release.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The checkout belongs to another user than the container's.
      - run: git config --global --add safe.directory "$PWD"
      - name: Check that the tag matches the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # The other steps precede the tag. They need more time and disk space than a hosted runner
      # has, and version 1 of control groups.
      - run: cargo xtask release ${{ matrix.steps }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ runner.arch }}
          path: target/packages

  # For development only. If this job fails, the release has no archive for the Mac.
  mac:
    runs-on: macos-15
    continue-on-error: true
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - name: Build
        run: |
          name=quorate-${GITHUB_REF_NAME#v}-macos-arm64
          echo "NAME=$name" >> "$GITHUB_ENV"
          QUORATE_GIT_SHA=${GITHUB_SHA::8} cargo build --locked --profile dist --package quorate --bin quorate
          mkdir -p "$name/bin"
          strip -o "$name/bin/quorate" target/dist/quorate
          ln -s quorate "$name/bin/quoratectl"
          cp LICENSE "$name"
      - name: Run the tests of the demo with the archive's program
        run: QUORATE_PROGRAMS=$NAME/bin cargo test --locked --test quick the_demo
      - run: tar -czf "$NAME.tar.gz" "$NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: mac
          path: quorate-*.tar.gz

  publish:
    needs: [packages, mac]
    if: ${{ !cancelled() && needs.packages.result == 'success' }}
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
    env:
      IMAGE: ${{ vars.IMAGE }}
      ETCD_IMAGE: ${{ vars.ETCD_IMAGE || format('{0}/etcd', vars.IMAGE) }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          path: built
      - name: Collect the packages, and pack the chart
        run: |
          mkdir release
          # A file without an architecture in its name comes from amd64.
          cp built/ARM64/* release
          cp built/X64/* release
          if [ -d built/mac ]; then cp built/mac/* release; fi
          sed -i "s,repository: localhost/quorate,repository: ${IMAGE:-localhost/quorate}," packaging/helm/quorate/values.yaml
          helm package packaging/helm/quorate --destination release
          cd release
          rm SHA256SUMS
          sha256sum -- * > SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: release/*
      - name: Publish the images for both architectures
        id: images
        if: vars.IMAGE != ''
        env:
          IMAGE_USER: ${{ vars.IMAGE_USER }}
          IMAGE_PASSWORD: ${{ secrets.IMAGE_PASSWORD }}
        run: |
          podman login --username "$IMAGE_USER" --password-stdin "${IMAGE%%/*}" <<< "$IMAGE_PASSWORD"
          push() {
            podman manifest create "$1-list"
            for archive in release/"$1"-*.oci.tar; do
              podman manifest add "$1-list" "oci-archive:$archive"
              name=$(tar -xOf "$archive" ./manifest.json | jq -r '.[0].RepoTags[0]')
            done
            podman manifest push --all --digestfile digest "$1-list" "docker://$2:${name##*:}"
            echo "$1=$(cat digest)" >> "$GITHUB_OUTPUT"
          }
          push quorate "$IMAGE"
          push etcd "$ETCD_IMAGE"
      - uses: actions/attest-build-provenance@v3
        if: vars.IMAGE != ''
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.images.outputs.quorate }}
      - uses: actions/attest-build-provenance@v3
        if: vars.IMAGE != ''
        with:
          subject-name: ${{ env.ETCD_IMAGE }}
          subject-digest: ${{ steps.images.outputs.etcd }}
      # Last, so that the job can be repeated after any failure.
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." release/*
