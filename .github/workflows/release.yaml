# A tag such as v0.1.0 publishes a release under the repository that holds this file: the image and the
# chart in its container registry, and the files of `make package` on its releases page.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yaml

  ci-full:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The suites unpack Debian's packages, and create namespaces and mounts as root. The console's tests
    # keep their data in /dev/shm.
    container:
      image: golang:1.26-bookworm
      options: --init --privileged --shm-size 6g
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    env:
      GOTOOLCHAIN: auto
      QUEEN_TEST_REQUIRE_TOOLS: "1"
    steps:
      - name: Free space on the runner's disk
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade test builds an earlier commit
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      # With these programs, test/tools.mk installs all others.
      - name: Install Debian's packages
        env:
          DEBIAN_FRONTEND: noninteractive
        run: |
          apt-get -o Acquire::Retries=5 update -qq
          apt-get -o Acquire::Retries=5 install -y -qq --no-install-recommends chromium fonts-dejavu-core \
            iproute2 jq libssl-dev maven openjdk-17-jdk-headless procps python3-dev python3-venv strace systemd zstd
      - uses: actions/setup-node@v5
        with:
          node-version: "20"
      - uses: dtolnay/rust-toolchain@v1
        with:
          toolchain: 1.95.0
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none

      - run: make ci-full

  publish:
    needs: [ci, ci-full]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          # The newest patch release has Go's security fixes. go.mod names only the oldest to use.
          go-version: "1.26"
          check-latest: true
          cache: false

      - name: Check that the tag is the version of the binary
        run: |
          version=$(make --silent version)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but internal/node/node.go has the version $version"
            exit 1
          fi
          # The name of an image must be in lower case.
          printf 'RELEASE=%s\nREPOSITORY=ghcr.io/%s\n' "$version" "${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"

      - name: Build the binaries, their SBOMs, the chart and the checksums
        run: make package REPOSITORY="$REPOSITORY"

      - name: Log in to the registry
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"

      - name: Publish the image
        run: |
          flags="--builder $(docker buildx create) --push --platform linux/amd64,linux/arm64"
          flags+=" --label org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          # A version such as 0.2.0-rc.1 is not the latest.
          [[ $RELEASE == *-* ]] || flags+=" --tag $REPOSITORY:latest"
          make image IMAGE="$REPOSITORY:$RELEASE" IMAGE_FLAGS="$flags"

      - name: Publish the chart
        run: helm push "dist/queen-$RELEASE.tgz" "oci://$REPOSITORY/charts"

      - name: Publish the release
        run: |
          flags=(--verify-tag --notes "See $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md")
          [[ $RELEASE != *-* ]] || flags+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" dist/*
