# This workflow has not run on GitHub; only actionlint has checked it.
# The tag vVERSION creates a draft release with the files of deploy/release. A maintainer publishes it.
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions: {}
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@8e8c483db84b4bee98b60c0593521ed34d9990e8 # v6
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: |
          version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "the tag $GITHUB_REF_NAME differs from the version in Cargo.toml; tag this commit v$version" >&2
            exit 1
          fi
      - uses: ./.github/actions/debian
        with:
          command: deploy/release
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6
        with:
          name: dist
          path: target/dist
          if-no-files-found: error
          retention-days: 7
  # A job of its own, so that the build scripts of dependencies never run beside a token that can write.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7
        with:
          name: dist
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum --check SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "weft ${GITHUB_REF_NAME#v}" \
            --notes "CHANGELOG.md lists the changes and the steps of the upgrade." ./*
