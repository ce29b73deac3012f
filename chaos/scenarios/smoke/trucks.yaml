about: The truck-tracking job on a single coordinator; each result must be that of an undisturbed run, whose alerts are the fleet's truth.
workload: trucks
coordinators: 1
faults: [kill-worker, kill-leader]
