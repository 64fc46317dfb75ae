name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: make ${{ matrix.target }}, Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
        target: [test]
        include:
          - { python: "3.11", target: long }
          - { python: "3.11", target: floods }
    # The long tests download Chromium and other programs from Debian; Ubuntu has Chromium only as a snap.
    container: python:${{ matrix.python }}-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - if: matrix.target == 'long'
        run: apt-get update && apt-get install --yes --no-install-recommends default-jdk-headless maven nodejs npm jq procps
      - run: make ${{ matrix.target }} PYTHON=python${{ matrix.python }} ARGS="--color=yes --durations=10"
