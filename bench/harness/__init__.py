"""What all suites share: processes, servers, pairs of runs and the report."""
