about: The truck-tracking job again and again; each result must be that of an undisturbed run, whose alerts are the fleet's truth.
workload: trucks
for: 5 min
faults: [kill-worker, kill-all-workers, kill-leader, kill-follower, kill-all-coordinators, pause]
