name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  suites:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # The other stages need an idle machine and more disk space than a hosted runner promises.
        include:
          - target: test-all
            stages: --stage checks --stage deterministic --stage unprivileged --stage system --stage slow
          - target: test-long
            stages: >-
              --stage long-deterministic --stage mutants
              --stage long-unprivileged --stage long-system --stage long-slow --stage system-mutants
    container:
      image: node:20-bookworm  # Debian 12 with Node.js, git and gcc
      options: --init --privileged  # Some tests mount file systems and create namespaces.
    steps:
      - uses: actions/checkout@v6
        with: {fetch-depth: 0, persist-credentials: false}
      - run: chown -R root .  # Git refuses to read another user's repository.
      - run: echo madvise > /sys/kernel/mm/transparent_hugepage/enabled
      - name: Install the optional tools of tests/README.md
        env: {DEBIAN_FRONTEND: noninteractive}
        run: |
          apt-get update -q
          apt-get install -y -q --no-install-recommends chromium chromium-driver e2fsprogs etcd-server haproxy \
            iproute2 jq nftables nutcracker php-cli php-predis prometheus prometheus-redis-exporter python3-dev \
            php-redis php-symfony-cache ruby-redis-namespace \
            libnginx-mod-nchan nginx python3-venv redis-server redis-tools ruby-sidekiq strace systemd valgrind
      - id: tools
        uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: tools
          create-args: >-
            -c conda-forge docker-compose kubernetes-client kubernetes-helm kubernetes-server seaweedfs valkey-server
          init-shell: none
      - name: Run the stages
        env:
          TOOLS: ${{ steps.tools.outputs.environment-path }}
          ALL: ${{ matrix.stages }}
        run: PATH="$PATH:$TOOLS/bin" make ${{ matrix.target }}
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with:
          name: ${{ matrix.target }}
          include-hidden-files: true
          path: |
            .test-runs/*/*.log
            .test-runs/*/*.jsonl

  simulator:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        options: [--runs 10000, --runs 3000 --mixed]
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - run: make .venv/.ready
      - name: Run fresh seeds  # Repeating a failed job repeats its seeds.
        run: .venv/bin/python -m tests.simulation --seed $((100000000 + GITHUB_RUN_NUMBER * 10000)) ${{ matrix.options }}
