"""What the operator's tools do and decide. kvnode/cli adds their options, output and exit codes.

This package prints nothing. It returns results, raises the errors in errors.py, and passes progress and warnings to a
Reporter (reporter.py).
"""
