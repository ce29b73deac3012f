about: The job is suspended, copied and promoted, and no row repeats.
workload: sites-planned
coordinators: 1
workers: 2
faults: []
parallelism: 2
rate: 500
