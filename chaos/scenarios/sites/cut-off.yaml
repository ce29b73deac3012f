about: The first site loses the second bucket, and still publishes while the second site is promoted.
workload: sites-cut-off
coordinators: 1
workers: 2
faults: []
parallelism: 2
rate: 500
