name: Dependency audit
on:
  schedule:
    - cron: "43 5 * * 1"
  pull_request:
    paths: ["requirements*.lock"]
  workflow_dispatch:
permissions:
  contents: read

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - run: pipx run pip-audit --strict --disable-pip --require-hashes --requirement requirements.lock
