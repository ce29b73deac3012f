about: Counters in Redis are exact, whoever dies or freezes, and whatever the clocks say.
workload: bank-redis
for: 5 min
faults: [kill-worker, kill-all-workers, kill-leader, pause, partition-worker, clock-jump]
