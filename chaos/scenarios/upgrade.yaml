about: With --upgrade-from, workers and then coordinators are replaced one at a time.
workload: bank
faults: []
