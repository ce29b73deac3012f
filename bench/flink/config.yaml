# Flink's configuration. harness/flink.py adds ports, directories, the sizes of memory and the state backend.
jobmanager.rpc.address: 127.0.0.1
jobmanager.bind-host: 127.0.0.1
taskmanager.host: 127.0.0.1
taskmanager.bind-host: 127.0.0.1
rest.address: 127.0.0.1
rest.bind-address: 127.0.0.1
execution.target: remote
# A failure ends the measurement, and a long pause of the collector does not.
restart-strategy.type: none
heartbeat.timeout: 10 min
pekko.ask.timeout: 2 min

parallelism.default: 2
table.local-time-zone: UTC
pipeline.object-reuse: true
# Upserts go out without being kept in state, as in Weir.
table.exec.sink.require-on-conflict: false
table.exec.sink.upsert-materialize: NONE
# Some cases turn mini-batches on.
table.exec.mini-batch.allow-latency: 2 s
table.exec.mini-batch.size: 50000
state.backend.rocksdb.use-bloom-filter: true

# Flink's start scripts would derive these. Only the slots and the network buffers matter to a job.
taskmanager.numberOfTaskSlots: 2
taskmanager.memory.network.min: 64m
taskmanager.memory.network.max: 64m
taskmanager.cpu.cores: 2
taskmanager.memory.framework.heap.size: 128m
taskmanager.memory.framework.off-heap.size: 128m
taskmanager.memory.task.off-heap.size: 0m
taskmanager.memory.jvm-metaspace.size: 256m
taskmanager.memory.jvm-overhead.min: 192m
taskmanager.memory.jvm-overhead.max: 192m
