name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # .ci/run installs Debian's packages as root. Some tests attach strace to a running broker.
    container:
      image: golang:1.26-bookworm
      options: --init --cap-add SYS_PTRACE --shm-size 1g
    env:
      GOTOOLCHAIN: auto
      GOCACHE: /go/cache
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to another user than root, and Go asks git for the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # A cache matches only if it is restored with the program that compressed it, and .ci/run installs zstd.
      - run: apt-get -o Acquire::Retries=5 update -qq && apt-get -o Acquire::Retries=5 install -y -qq zstd
      - uses: actions/cache@v5
        with:
          path: |
            /go/pkg/mod
            /go/cache
          key: go-${{ hashFiles('go.sum', 'test/go.sum', 'test/tools.mk') }}
      - run: .ci/run
      - run: make vulncheck

  # A release runs the race detector as a part of `make ci-full`.
  race:
    if: github.event_name == 'pull_request' || github.ref == 'refs/heads/main'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The image has the C compiler that the detector needs.
    container:
      image: golang:1.26-bookworm
      options: --init --shm-size 1g
    env:
      GOTOOLCHAIN: auto
      GOCACHE: /go/cache
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v5
        with:
          path: |
            /go/pkg/mod
            /go/cache
          key: race-${{ hashFiles('go.sum') }}
      - run: make race
