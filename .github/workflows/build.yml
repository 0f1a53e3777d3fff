name: Build

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  distributions:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: python -m pip install build
      - run: python -m build
      - name: Check that the tag matches the version
        run: test -f "dist/flask_jobs-${GITHUB_REF_NAME#v}.tar.gz"
      - name: Test the source distribution
        run: |
          tar --extract --file dist/*.tar.gz --directory "$RUNNER_TEMP"
          make --directory "$RUNNER_TEMP/flask_jobs-${GITHUB_REF_NAME#v}" test
      - uses: actions/upload-artifact@v4
        with:
          name: distributions
          path: dist/
          if-no-files-found: error
