name: long

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    name: make long-${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [models, storage, gateway, fronts, sdk, clients, cli, dashboard, deploy, docs, recipes, jepsen, cost, cluster, floods]
    # The tests download Chromium and other programs from Debian; Ubuntu has Chromium only as a snap.
    container: python:3.11-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install --yes --no-install-recommends default-jdk-headless maven nodejs npm jq procps
      - run: make long-${{ matrix.part }} PYTHON=python3.11 ARGS="--color=yes --durations=10"
