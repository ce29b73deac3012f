about: How long readers see nothing new when the leader is cut off, for longer than anybody waits for it.
workload: bank
for: 5 min
each_lasts: 10 s
faults: [one-way-leader, partition-leader]
rate: 100000
