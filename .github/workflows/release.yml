# Tests a tagged version, and publishes its packages as a draft release.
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
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.95-bookworm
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
      # The other steps precede the tag. They need more time and disk space than a hosted runner
      # has, and version 1 of control groups.
      - run: cargo xtask release advisories dist reproduce e2e packages
      - name: Check that the tag is the version of the packages
        run: ls target/packages/quorate-"${GITHUB_REF_NAME#v}"-linux-*.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages

  publish:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: packages
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
      - name: Publish the images
        if: vars.IMAGE != ''
        env:
          IMAGE: ${{ vars.IMAGE }}
          ETCD_IMAGE: ${{ vars.ETCD_IMAGE }}
          IMAGE_USER: ${{ vars.IMAGE_USER }}
          IMAGE_PASSWORD: ${{ secrets.IMAGE_PASSWORD }}
        run: |
          skopeo login --username "$IMAGE_USER" --password-stdin "${IMAGE%%/*}" <<< "$IMAGE_PASSWORD"
          skopeo copy "oci-archive:$(ls quorate-*.oci.tar)" "docker://$IMAGE:${GITHUB_REF_NAME#v}"
          name=$(tar -xOf etcd-*.oci.tar ./manifest.json | jq -r '.[0].RepoTags[0]')
          skopeo copy "oci-archive:$(ls etcd-*.oci.tar)" "docker://${ETCD_IMAGE:-$IMAGE/etcd}:${name##*:}"
