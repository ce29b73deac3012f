about: The first site is killed whole. It comes back after the promotion, and cannot see the second bucket.
workload: sites-killed
workers: 2
faults: []
parallelism: 2
rate: 500
