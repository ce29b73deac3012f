"""What is measured. A suite is a module with `CASES`, its functions by name, and perhaps a function `summarize`."""

# Each is an option of the command. A suite is imported only when it runs.
SUITES = {
    "jobs": "job files, against the baseline (the default)",
    "instructions": "their instructions per event, against the baseline",
    "sql": "SQL with state, and patterns, against the baseline",
    "sinks": "each sink, against the baseline",
    "flink": "the same SQL on Weir and on Flink",
    "kafka": "that SQL, against the baseline",
    "limit": "q2 and q0, against a client that only moves their records",
    "pyflink": "a PyFlink program on Weir and on Flink",
    "state": "keyed state in memory, on disk and on S3",
    "memory": "the peak of jobs with far more state than memory",
    "checkpoints": "what checkpoints cost a job",
    "lateness": "what corrections by late rows cost",
    "latency": "the time from a source to a sink",
    "mqtt": "the MQTT source, against mosquitto_sub",
    "push": "HTTP push against a file, and replies against Kafka",
    "recovery": "the pause after the loss of a process",
    "operations": "upgrades, rescales and rebuilds",
}
