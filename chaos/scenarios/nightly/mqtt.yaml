about: Each message that an MQTT broker has acknowledged arrives, also across restarts of the broker.
workload: mqtt
rate: 500
for: 5 min
faults: [kill-worker, kill-all-workers, kill-leader, pause-worker, partition-worker]
