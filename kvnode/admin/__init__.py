"""What the operator's tools do and decide. kvnode/cli adds their options, output and exit codes.

This package prints nothing. It returns results, raises the errors in errors.py, and passes progress and warnings to a
Reporter (reporter.py).

The tools share four folders: cluster/ reaches a running cluster, fetching/ downloads its log, history/ reads past data,
and installation/ knows the folders of `kvnode init`. system.py has the clock and the network.
"""
