about: Each pushed row that was acknowledged arrives, and exactly once if it has an id, while clients retry.
workload: push
rate: 1200
for: 5 min
faults: [kill-worker, kill-all-workers, kill-leader, pause-worker, partition-worker]
