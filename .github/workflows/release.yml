# THIS WORKFLOW HAS NEVER RUN. It has only been checked with actionlint, so watch its first run.
#
# It publishes the version of a tag, without a stored secret. It needs the settings that
# CONTRIBUTING.md lists under "Before the first release".
#
# If a job fails, use "Re-run failed jobs". That publishes the same build, and skips finished uploads.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: python3 deploy/release.py check "$GITHUB_REF_NAME" --github "$GITHUB_REPOSITORY"

  test:
    needs: check
    uses: ./.github/workflows/test.yml

  build:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v4
        with:
          node-version: "20"
      - run: make dist PYTHON=python3.11
      - run: python3 deploy/release.py notes > dist/notes.md
      - name: Build the image
        # The label connects the image with the repository, whose workflows may then push it.
        run: |
          docker build --file deploy/Dockerfile --tag coterie \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm coterie --version
          docker save --output dist/image.tar coterie
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/

  # The following jobs may publish. They only upload the build, and run no code of the checkout.

  pypi:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: python/
          skip-existing: true

  npm:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      # Trusted publishing needs npm 11.5.1 or newer. Node.js 20 and 22 come with npm 10.
      - uses: actions/setup-node@v4
        with:
          node-version: "24"
          registry-url: https://registry.npmjs.org
      - name: Publish, unless this version exists
        run: |
          name=$(tar -xzOf npm/*.tgz package/package.json | jq -r .name)
          npm view "$name@${GITHUB_REF_NAME#v}" version 2>/dev/null || npm publish ./npm/*.tgz

  image:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - name: Push the image
        env:
          IMAGE: ghcr.io/${{ github.repository }}
          TOKEN: ${{ github.token }}
        # The name of an image must be in lower case.
        run: |
          target="${IMAGE,,}:${GITHUB_REF_NAME#v}"
          docker load --input image.tar
          docker tag coterie "$target"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          docker push "$target"

  # The site and the release announce the version, so they wait until it can be installed.

  site:
    needs: [test, build, pypi, npm, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    permissions:
      id-token: write
      pages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: mkdir pages && tar -xzf site/*.tar.gz -C pages
      # deploy-pages fails if a re-run has added a second artifact of the same name.
      - uses: actions/upload-pages-artifact@v3
        with:
          name: pages-${{ github.run_attempt }}
          path: pages/
      - id: deployment
        uses: actions/deploy-pages@v4
        with:
          artifact_name: pages-${{ github.run_attempt }}

  github:
    needs: [test, build, pypi, npm, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      contents: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      # Go finds the versions of a module in a subfolder by tags that begin with that folder.
      - name: Tag the Go module, unless the tag exists
        run: |
          tag="tags/clients/go/$GITHUB_REF_NAME"
          gh api "repos/$GH_REPO/git/ref/$tag" --silent 2>/dev/null ||
            gh api "repos/$GH_REPO/git/refs" --raw-field "ref=refs/$tag" --raw-field "sha=$GITHUB_SHA"
      - name: Create the release, unless it exists
        run: |
          gh release view "$GITHUB_REF_NAME" 2>/dev/null ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md python/* npm/* site/*
