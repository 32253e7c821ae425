"""Benchmarks that compare kvnode with Valkey, Redis, etcd and PySyncObj on one machine. Run them with `make bench`.

__main__.py   command line: runs the benchmarks and stores the results
keys.py       defines the keys and the lengths of values
load/         the load generator, in C
delays/       adds a round trip between servers and a slow fsync
systems/      starts and stops kvnode and the systems it is compared with
cases/        the benchmarks
job_losses.py counts the jobs that queues lose on Redis with Sentinel; it is a command of its own
proof.py      checks that acknowledged writes are in the logs of a quorum
results.py    stores samples and computes medians and ratios
page.py       generates the figures in docs/reference/BENCHMARKS.md and docs/internals/PERFORMANCE.md
plots.py      defines the charts, which chart.py draws as SVG
"""
