name: Wheels
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - run: pipx run build --sdist
      # Building from the archive shows that it is complete. pyproject.toml has the settings.
      - run: pipx run cibuildwheel --archs x86_64 --output-dir dist dist/*.tar.gz
      - uses: actions/upload-artifact@v6
        with: {name: dist, path: dist, if-no-files-found: error}
