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
          # The tests of upgrades take earlier releases from the history.
          fetch-depth: 0
      - run: apt-get update && apt-get install --yes --no-install-recommends default-jdk-headless maven nodejs npm jq procps
      - run: make long-${{ matrix.part }} PYTHON=python3.11 ARGS="--color=yes --durations=10"

  deploy:
    name: make deploy-test ON=${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        target: [systemd, compose, kubernetes]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The tests of upgrades take earlier releases from the history.
          fetch-depth: 0
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - if: matrix.target == 'systemd'
        run: sudo apt-get update && sudo apt-get install --yes debootstrap debian-archive-keyring systemd-container
      - if: matrix.target == 'kubernetes'
        run: kind create cluster --wait 5m
      - run: >-
          ${{ matrix.target == 'systemd' && 'sudo env "PATH=$PATH"' || '' }}
          make deploy-test ON=${{ matrix.target }} PYTHON=python3.11 ARGS="--color=yes"
          ENGINE=unix:///var/run/docker.sock CONTEXT=kind-kind LOAD="kind load docker-image"
