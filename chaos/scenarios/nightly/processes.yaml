about: Workers and coordinators die and freeze, also while the job still recovers.
workload: bank
for: 10 min
faults: [kill-worker, kill-all-workers, kill-leader, kill-follower, kill-all-coordinators, pause, full-disk, memory-pressure]
