# Publishes wheels, images and charts for a tag like v0.12.0. This workflow has never run: actionlint has checked it.
#
# Images and charts go to ghcr.io/OWNER, with the workflow's token. To use another registry, set the repository variable
# REGISTRY, like registry.example.org/fl, and the secrets REGISTRY_USER and REGISTRY_PASSWORD.
# The wheels, charts and bills of materials are also attached to the tag's release on GitHub.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    env:
      PYTHON: python # the one from setup-python, not the system's
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false} # tests take earlier releases from the history
      - uses: ./.github/actions/free-disk
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: mamba-org/setup-micromamba@v2 # for Kubernetes and Helm
      - run: .ci/run

  publish:
    needs: gate
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    environment: release
    permissions:
      contents: write
      packages: write
      id-token: write # cosign signs with the identity of this workflow, and needs no key
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - name: Check that the tag is the project's version
        run: |
          version=$(python3 -c 'import tomllib; print(tomllib.load(open("pyproject.toml", "rb"))["project"]["version"])')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "The tag is $GITHUB_REF_NAME, but pyproject.toml has version $version." >&2
            exit 1
          fi
      - name: Choose the registry
        env:
          OVERRIDE: ${{ vars.REGISTRY }}
          HAS_LOGIN: ${{ secrets.REGISTRY_USER != '' && secrets.REGISTRY_PASSWORD != '' }}
        run: |
          owner=$(echo "$GITHUB_REPOSITORY_OWNER" | tr '[:upper:]' '[:lower:]')
          registry=${OVERRIDE:-ghcr.io/$owner}
          # The workflow's token must never be sent to another registry.
          if [ "${registry%%/*}" != ghcr.io ] && [ "$HAS_LOGIN" != true ]; then
            echo "REGISTRY is $registry, so set the secrets REGISTRY_USER and REGISTRY_PASSWORD." >&2
            exit 1
          fi
          echo "REGISTRY=$registry" >> "$GITHUB_ENV"
      - uses: azure/setup-helm@v4
      - name: Log in to the registry
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          printf %s "$REGISTRY_PASSWORD" | docker login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}"
          printf %s "$REGISTRY_PASSWORD" | helm registry login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}"
      - run: make release REGISTRY="$REGISTRY" OPTIONS="--source-url $GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      # Untested: no image has been signed yet. The signatures and the images' names go into Sigstore's public log.
      - uses: sigstore/cosign-installer@v3
      - name: Sign the images, and attest their bills of materials
        run: |
          for sbom in dist/*.cdx.json; do
            image=$(jq -r '.metadata.component["bom-ref"]' "$sbom")
            cosign sign --yes "$image"
            cosign attest --yes --type cyclonedx --predicate "$sbom" "$image"
          done
      - name: Attach the wheels, charts and bills of materials to the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/*.whl dist/*.tgz dist/*.cdx.json --verify-tag \
            --notes "Before you upgrade, read $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/upgrading.md"
