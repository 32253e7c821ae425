"""What the operator's tools do and decide. kvnode/cli adds their options, output and exit codes."""
