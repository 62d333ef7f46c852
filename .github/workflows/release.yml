# A tag such as v0.3.0 builds the packages and the images, and attaches them to a draft of a release, with their checksums.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  RUST: 1.100.1

jobs:
  linux:
    name: Packages and image for Linux
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup toolchain install "$RUST" --profile minimal --component llvm-tools && rustup default "$RUST"
      - shell: bash
        run: |
          program=$(deploy/build)
          version=${GITHUB_REF_NAME#v}
          test "$("$program" --version)" = "tidemark $version"
          deploy/package "$program" release
          # npm's name for a package does not tell the machine.
          mv "release/tidemark-$version.tgz" "release/tidemark-$version-$(uname -m)-npm.tgz"
          TIDEMARK_IMAGE=tidemark:$version deploy/image.sh "$program"
          docker save "tidemark:$version" | gzip > "release/tidemark-$version-$(uname -m)-image.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: release

  macos:
    name: Archive for macOS
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUST" --profile minimal && rustup default "$RUST"
      - shell: bash
        run: |
          cargo build --locked --profile dist -p tidemark-cli
          test "$(target/dist/tidemark --version)" = "tidemark ${GITHUB_REF_NAME#v}"
          tree=tidemark-${GITHUB_REF_NAME#v}-$(uname -m)-macos
          mkdir "$tree" release
          cp -R target/dist/tidemark deploy/tidemark.toml LICENSE ./*.md docs "$tree"
          tar -czf "release/$tree.tar.gz" "$tree"
      - uses: actions/upload-artifact@v7
        with:
          name: macos
          path: release

  release:
    name: Draft of the release
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: release
          merge-multiple: true
      - shell: bash
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          (cd client/js && npm ci --ignore-scripts && npm pack --pack-destination ../../release)
          cp deploy/install release
          (cd release && sha256sum -- *) > SHA256SUMS
          mv SHA256SUMS release
          deploy/install release "$RUNNER_TEMP/bin"
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "CHANGELOG.md has the changes, and docs/run/upgrade.md the upgrade notes." release/*
