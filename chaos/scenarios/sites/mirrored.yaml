about: The first site is killed with its Kafka. The second reads what MirrorMaker 2 has copied.
workload: sites-mirrored
coordinators: 1
workers: 2
faults: []
parallelism: 2
rate: 500
