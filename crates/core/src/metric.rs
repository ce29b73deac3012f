//! Every metric that Weir exports, declared once: name, type, labels and meaning. Whoever records a metric
//! takes its name from here, and `docs/reference/metrics.md` is generated from [`GROUPS`]. It must not know
//! how metrics are recorded or served.

/// A metric's type in Prometheus.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Never falls within a series.
    Counter,
    /// May rise and fall.
    Gauge,
}

/// One metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Its name, after the prefix of its group.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// The labels that it may have besides those of its group.
    pub labels: &'static [&'static str],
    /// What it means, in Markdown.
    pub doc: &'static str,
}

/// Metrics with the same origin.
#[derive(Clone, Copy, Debug)]
pub struct Group {
    /// Its heading in the reference.
    pub title: &'static str,
    /// What the worker puts before names that reach it without their scope; otherwise empty.
    pub prefix: &'static str,
    /// The labels of all its metrics.
    pub labels: &'static [&'static str],
    /// Its metrics.
    pub metrics: &'static [Metric],
}

/// What the worker puts before the names of the gauges that connectors and operators set.
pub const OPERATOR_PREFIX: &str = "weir_task_operator_";

const TASK_LABELS: &[&str] = &["job", "job_name", "vertex", "subtask"];
const OPERATOR_LABELS: &[&str] = &["job", "job_name", "vertex", "operator", "subtask"];

/// Whether a connector or operator may set a gauge of this name with these labels.
pub fn is_operator_gauge(name: &str, labels: &[(&str, &str)]) -> bool {
    let groups = GROUPS.iter().filter(|group| group.prefix == OPERATOR_PREFIX);
    let declared = groups.flat_map(|group| group.metrics).find(|metric| metric.name == name);
    declared.is_some_and(|metric| labels.iter().all(|(label, _)| metric.labels.contains(label)))
}

/// Makes a constant with the name of each metric, and its entry in [`GROUPS`]. The doc comment serves both.
macro_rules! declare {
    ($(
        $title:literal, $prefix:expr, $shared:expr => {$(
            $(#[doc = $doc:literal])+
            $constant:ident = $kind:ident($name:literal $(, $label:literal)*);
        )+}
    )+) => {
        $($(
            $(#[doc = $doc])+
            pub const $constant: &str = $name;
        )+)+

        /// All metrics, in the order of the reference.
        pub const GROUPS: &[Group] = &[$(
            Group {
                title: $title,
                prefix: $prefix,
                labels: $shared,
                metrics: &[$(
                    Metric { name: $name, kind: Kind::$kind, labels: &[$($label),*], doc: concat!($($doc),+) }
                ),+],
            }
        ),+];
    };
}

declare! {
    "Coordinators", "", &[] => {
        /// 1 on the coordinator that leads, 0 on the others.
        IS_LEADER = Gauge("weir_coordinator_isLeader");
        /// The election term that this coordinator knows. It rises with each election.
        LEADER_TERM = Gauge("weir_coordinator_leaderTerm");
        /// Coordinators that do not answer the leader. Only the leader's value is meaningful.
        SILENT_COORDINATORS = Gauge("weir_coordinator_numSilentCoordinators");
        /// Log entries that the slowest follower lacks. Only the leader's value is meaningful.
        LOG_LAG_MAX = Gauge("weir_coordinator_logLagMax");
        /// Registered workers. Exported by the leader.
        WORKERS = Gauge("weir_coordinator_numRegisteredTaskManagers");
        /// Workers that get no new tasks, because they are cordoned or drained. Exported by the leader.
        CORDONED_WORKERS = Gauge("weir_coordinator_numCordonedWorkers");
        /// Slots of the cluster. Exported by the leader.
        SLOTS_TOTAL = Gauge("weir_coordinator_taskSlotsTotal");
        /// Free slots of the cluster. Exported by the leader.
        SLOTS_AVAILABLE = Gauge("weir_coordinator_taskSlotsAvailable");
        /// Running jobs. Exported by the leader.
        RUNNING_JOBS = Gauge("weir_coordinator_numRunningJobs");
        /// Workers that the jobs need, with one spare; 0 while none is registered. Exported by the leader.
        WORKERS_WANTED = Gauge("weir_coordinator_numWorkersWanted");
        /// 1 while a named job needs a person, as after a rollback. Exported by the leader.
        NAMED_JOB_ALARM = Gauge("weir_named_job_alarm", "name");
        /// Age of a named job's checkpoint in the standby bucket; 0 if the job has stopped at it.
        STANDBY_AGE = Gauge("weir_standby_age_seconds", "name");
        /// Checkpoints that a named job has completed after the one in the standby bucket.
        STANDBY_BEHIND = Gauge("weir_standby_checkpoints_behind", "name");
        /// 1 while a named job cannot be copied to the standby bucket.
        STANDBY_FAILING = Gauge("weir_standby_failing", "name");
        /// Spans (`signal="traces"`) or OpenLineage events (`signal="lineage"`) that the receiver accepted.
        EXPORT_SENT = Counter("weir_export_numSent", "signal");
        /// Those that were dropped. The reason is `full`, `expired` or `refused`.
        EXPORT_DROPPED = Counter("weir_export_numDropped", "signal", "reason");
        /// 1 if the last request to the receiver failed, or the variables of the export are wrong.
        EXPORT_FAILING = Gauge("weir_export_isFailing", "signal");
    }
    "Jobs", "", &["job_id", "job_name"] => {
        /// 1 for the job's current state, such as `RUNNING` or `FAILED`; 0 for a state that it has left.
        JOB_STATE = Gauge("weir_job_state", "state");
        /// 1 while the diagnosis has this finding, such as `late-records`; 0 for one that is over.
        JOB_FINDING = Gauge("weir_job_finding", "finding");
        /// Restarts after failures, over the life of the job.
        RESTARTS = Gauge("weir_job_numRestarts");
        /// Completed checkpoints.
        COMPLETED_CHECKPOINTS = Gauge("weir_job_numberOfCompletedCheckpoints");
        /// Failed checkpoints.
        FAILED_CHECKPOINTS = Gauge("weir_job_numberOfFailedCheckpoints");
        /// Number of the last completed checkpoint. It becomes 0 on a coordinator that stops leading.
        LAST_CHECKPOINT_ID = Gauge("weir_job_lastCompletedCheckpointId");
        /// Duration of the last completed checkpoint, in milliseconds.
        LAST_CHECKPOINT_DURATION = Gauge("weir_job_lastCheckpointDuration");
        /// Size of the last completed checkpoint, in bytes.
        LAST_CHECKPOINT_SIZE = Gauge("weir_job_lastCheckpointSize");
        /// Percentage of bad records within the window of the error budget. Only for jobs with a budget.
        BAD_RECORDS_PERCENT = Gauge("weir_job_badRecordsPercent");
        /// 1 while the error budget is exceeded, otherwise 0. Only for jobs with a budget.
        IS_ERROR_BUDGET_SPENT = Gauge("weir_job_isErrorBudgetSpent");
        /// The job's `parallelism.default`.
        PARALLELISM = Gauge("weir_job_parallelism");
        /// The parallelism that the autoscaler advises, whether it is enabled or not.
        ADVISED_PARALLELISM = Gauge("weir_job_advisedParallelism");
        /// CPU-seconds of the job's tasks per million records of its sources, over the last minute.
        COST = Gauge("weir_job_cpuSecondsPerMillionRecords");
    }
    "Workers", "", &[] => {
        /// Bytes of memory that count against the worker's share for state.
        STATE_MEMORY_USED = Gauge("weir_worker_stateMemoryUsedBytes");
        /// The worker's share of memory for state, in bytes. State beyond it spills to disk.
        STATE_MEMORY_MAX = Gauge("weir_worker_stateMemoryMaxBytes");
        /// Bytes of state on the worker's disk.
        STATE_ON_DISK = Gauge("weir_worker_stateOnDiskBytes");
        /// A job's part of `stateMemoryUsedBytes`: its state, copies for checkpoints, and buffered output.
        JOB_MEMORY = Gauge("weir_worker_jobMemoryBytes", "job", "job_name");
        /// Bytes of the local copies of a job's checkpoints, measured every 30 seconds.
        LOCAL_COPIES = Gauge("weir_worker_localCopiesBytes", "job");
        /// Bytes of restored state, by origin: `memory`, `copy` (the worker's disk) or `store`.
        RESTORED_BYTES = Counter("weir_worker_restoredBytes", "from");
    }
    "RocksDB", "", &[] => {
        /// Bytes of the current SST files. Like the following, it is a sum over the worker's databases.
        ROCKSDB_LIVE_SST_FILES_SIZE = Gauge("weir_worker_rocksdb_live_sst_files_size");
        /// Bytes of SST files, with replaced ones that are still read, but not those kept for checkpoints.
        ROCKSDB_TOTAL_SST_FILES_SIZE = Gauge("weir_worker_rocksdb_total_sst_files_size");
        /// Bytes of blob files, which hold spilled windows and buffered rows.
        ROCKSDB_TOTAL_BLOB_FILE_SIZE = Gauge("weir_worker_rocksdb_total_blob_file_size");
        /// Estimated entries, including timers and versions that await compaction.
        ROCKSDB_NUM_KEYS = Gauge("weir_worker_rocksdb_estimate_num_keys");
        /// Files at level 0. If it keeps rising, compactions are behind and reads slow down.
        ROCKSDB_NUM_FILES_AT_LEVEL0 = Gauge("weir_worker_rocksdb_num_files_at_level0");
        /// Databases that are due for a compaction.
        ROCKSDB_COMPACTION_PENDING = Gauge("weir_worker_rocksdb_compaction_pending");
        /// Estimated bytes that await compaction. Only the style `LEVEL` reports them.
        ROCKSDB_PENDING_COMPACTION_BYTES = Gauge("weir_worker_rocksdb_estimate_pending_compaction_bytes");
        /// Running compactions.
        ROCKSDB_NUM_RUNNING_COMPACTIONS = Gauge("weir_worker_rocksdb_num_running_compactions");
        /// Running flushes.
        ROCKSDB_NUM_RUNNING_FLUSHES = Gauge("weir_worker_rocksdb_num_running_flushes");
        /// Bytes in write buffers.
        ROCKSDB_CUR_SIZE_ALL_MEM_TABLES = Gauge("weir_worker_rocksdb_cur_size_all_mem_tables");
        /// Bytes of memory that open files take outside the block cache.
        ROCKSDB_TABLE_READERS_MEM = Gauge("weir_worker_rocksdb_estimate_table_readers_mem");
        /// Failed flushes and compactions of the open databases.
        ROCKSDB_BACKGROUND_ERRORS = Gauge("weir_worker_rocksdb_background_errors");
        /// Size of the block cache, in bytes. All databases of a worker share it.
        ROCKSDB_BLOCK_CACHE_CAPACITY = Gauge("weir_worker_rocksdb_block_cache_capacity");
        /// Bytes in the block cache.
        ROCKSDB_BLOCK_CACHE_USAGE = Gauge("weir_worker_rocksdb_block_cache_usage");
        /// Bytes in the block cache that are in use and cannot be evicted.
        ROCKSDB_BLOCK_CACHE_PINNED_USAGE = Gauge("weir_worker_rocksdb_block_cache_pinned_usage");
    }
    "Tasks", "", TASK_LABELS => {
        /// The attempt that the task belongs to. It rises with each restart.
        ATTEMPT_NUMBER = Gauge("weir_task_attemptNumber");
        /// Milliseconds that the task has spent processing.
        BUSY_TIME = Counter("weir_task_busyTimeMs", "attempt");
        /// Milliseconds that the task has waited for input.
        IDLE_TIME = Counter("weir_task_idleTimeMs", "attempt");
        /// Milliseconds that the task has been held up by backpressure.
        BACK_PRESSURED_TIME = Counter("weir_task_backPressuredTimeMs", "attempt");
        /// The part of the backpressure in which the task waited for its own functions, lookups and sinks.
        OPERATOR_WAIT_TIME = Counter("weir_task_operatorWaitTimeMs", "attempt");
        /// The part of the backpressure in which the task paused because memory was short.
        MEMORY_WAIT_TIME = Counter("weir_task_memoryWaitTimeMs", "attempt");
        /// Milliseconds that the task, its functions and its models have been on a processor.
        CPU_TIME = Counter("weir_task_cpuTimeMs", "attempt");
        /// Bytes of the task's state in memory.
        STATE_BYTES = Gauge("weir_task_stateBytes");
    }
    "All operators", "", OPERATOR_LABELS => {
        /// Rows received.
        RECORDS_IN = Counter("weir_task_operator_numRecordsIn", "attempt");
        /// Rows emitted through the main output.
        RECORDS_OUT = Counter("weir_task_operator_numRecordsOut", "attempt");
        /// Bytes received.
        BYTES_IN = Counter("weir_task_operator_numBytesIn", "attempt");
        /// Bytes emitted through the main output.
        BYTES_OUT = Counter("weir_task_operator_numBytesOut", "attempt");
        /// Rows that arrived after their window had closed.
        LATE_RECORDS = Counter("weir_task_operator_numLateRecords", "attempt");
        /// Records that could not be processed.
        BAD_RECORDS = Counter("weir_task_operator_numBadRecords", "attempt");
        /// The last watermark received, in Unix milliseconds. Far below zero before the first.
        INPUT_WATERMARK = Gauge("weir_task_operator_currentInputWatermark");
        /// The last watermark emitted, in Unix milliseconds. Far below zero before the first.
        OUTPUT_WATERMARK = Gauge("weir_task_operator_currentOutputWatermark");
    }
    "Connectors", OPERATOR_PREFIX, OPERATOR_LABELS => {
        /// `kafka_source`: unread records of a partition, without those of open transactions.
        RECORDS_LAG = Gauge("recordsLag", "topic", "partition");
        /// `kafka_source`: how old the oldest unread record can be, in milliseconds, judged by record
        /// timestamps. It also grows while the brokers do not answer. `kinesis_source`: the same for a shard.
        RECORDS_LAG_MS = Gauge("recordsLagMs", "topic", "partition");
        /// `kafka_source`, `kinesis_source`: the index of the split that reads a partition or shard.
        PARTITION_SPLIT = Gauge("partitionSplit", "topic", "partition");
        /// `postgres_cdc_source`: bytes of write-ahead log that PostgreSQL keeps for the replication slot.
        SLOT_LAG_BYTES = Gauge("slotLagBytes", "slot");
        /// CDC sources: milliseconds from the commit of the transaction that the source reads until now, or 0
        /// when it has read the whole log.
        CHANGE_LAG_MS = Gauge("changeLagMs");
        /// CDC sources: 1 until the snapshot of the table is read, and then 0.
        IS_SNAPSHOTTING = Gauge("isSnapshotting");
        /// CDC sources: the rows of the snapshot that this attempt has read.
        SNAPSHOT_ROWS_READ = Gauge("snapshotRowsRead");
        /// CDC sources: the rows of the table by the server's statistics, as the snapshot began.
        SNAPSHOT_ROWS_ESTIMATED = Gauge("snapshotRowsEstimated");
        /// Any sink: milliseconds for which it has tried to hand rows over to its system, or 0.
        UNDELIVERED = Gauge("undeliveredMs");
        /// `live`: rows that were evicted to stay within its limits.
        LIVE_ROWS_EVICTED = Gauge("liveRowsEvicted");
        /// Sources with a schema registry: writer schemas that the source cannot read. Schemas of keys have
        /// `part="key"`; those of values have no such label.
        REFUSED_SCHEMAS = Gauge("refusedSchemas", "part");
        /// Sources with a schema registry: milliseconds of the current wait for the registry, or 0.
        SCHEMA_REGISTRY_WAIT = Gauge("schemaRegistryWaitMs");
        /// `redis_sink`: milliseconds of the current wait for Redis, or 0.
        REDIS_WAITING = Gauge("redisWaitingMs");
        /// `http_sink`: the circuit breaker is closed (0), half open (1) or open (2).
        CIRCUIT_STATE = Gauge("circuitState");
        /// `http_sink`: requests that are neither delivered nor rejected.
        REQUESTS_BUFFERED = Gauge("requestsBuffered");
        /// `http_sink`: bytes of buffered requests.
        REQUESTS_BUFFERED_BYTES = Gauge("requestsBufferedBytes");
        /// `http_sink`: moving average of the request latency, in milliseconds.
        REQUEST_LATENCY = Gauge("requestLatencyMs");
    }
    "Particular operators", OPERATOR_PREFIX, OPERATOR_LABELS => {
        /// Any operator with bad records: their number in this attempt, by error code.
        BAD_RECORDS_BY_CODE = Gauge("numBadRecordsByCode", "code");
        /// Any operator or sink: milliseconds of this attempt in which it worked, or its task waited for it.
        SPENT_TIME = Gauge("spentTimeMs");
        /// Any operator that has spilled: bytes of its state on the worker's disk, roughly.
        SPILLED_BYTES = Gauge("spilledBytes");
        /// `call`: milliseconds of this attempt that its Python process or model has been on a processor.
        CALL_CPU_TIME = Gauge("callCpuTimeMs");
        /// `watermark`: the index of the split with the least watermark, or -1.
        SLOWEST_SPLIT = Gauge("slowestSplit");
        /// `watermark`: milliseconds for which the source has waited for that split, or for a new one.
        SLOWEST_SPLIT_STALLED = Gauge("slowestSplitStalledMs");
        /// `watermark`: rows of this attempt that were ahead of their arrival, and did not move it.
        EARLY_RECORDS = Gauge("numEarlyRecords");
        /// `watermark` with `advance_when_idle`: the time, in milliseconds since 1970, since which its source
        /// is known to have been without rows for that long; 0 while it is not.
        QUIET_SINCE = Gauge("quietSinceMs");
        /// Sources of rules, fences and other broadcasts: 1 until they have read what was there at the start.
        IS_CATCHING_UP = Gauge("isCatchingUp");
        /// Sources of events: 1 while they wait for the sources of broadcasts to catch up.
        AWAITS_BROADCASTS = Gauge("awaitsBroadcasts");
        /// `group_aggregate`, `top_n`: keys that have expired in memory. Keys on disk are not counted.
        KEYS_EXPIRED = Gauge("keysExpired");
        /// `geofence`, `live`: rows of this attempt at exactly 0/0, which were not taken as positions.
        ROWS_WITHOUT_FIX = Gauge("numRowsWithoutFix");
        /// `join`: expired rows that were removed from memory, for the `left` and the `right` input.
        EXPIRED_ROWS = Gauge("numExpiredRows", "side");
        /// `lookup`: rows received.
        LOOKUP_ROWS = Gauge("numLookupRows");
        /// `lookup`: keys that missed the cache and were requested from the table.
        LOOKUP_KEYS_ASKED = Gauge("numLookupKeysAsked");
        /// `pattern`: partial matches that have expired in memory.
        PARTIAL_MATCHES_EXPIRED = Gauge("partialMatchesExpired");
        /// `quality`: rows that violated the rule.
        RECORDS_FAILED = Gauge("recordsFailed", "rule", "severity");
        /// `quality`, as `<uid>~results`: 1 if the rule raised an alert for the last window, otherwise 0.
        IS_ALERT = Gauge("isAlert", "rule", "severity");
        /// `quality`, as `<uid>~results`: rows that arrived after all their windows had closed.
        RECORDS_LATE = Gauge("recordsLate");
        /// `rules`: the revision of the rule set in force.
        RULES_REVISION = Gauge("rulesRevision");
        /// `rules`: 1 while the subtask evaluates this version of the rule.
        RULE_IS_RUNNING = Gauge("ruleIsRunning", "rule", "version");
        /// `rules`: 1 if this version of the rule is switched off.
        RULE_IS_SWITCHED_OFF = Gauge("ruleIsSwitchedOff", "rule", "version");
        /// `rules`, as `<uid>~check`: 1 if this version of the rule was rejected.
        RULE_IS_REFUSED = Gauge("ruleIsRefused", "rule", "version");
        /// `rules`: events for which the rule was evaluated.
        RULE_RECORDS = Gauge("ruleRecords", "rule", "version");
        /// `rules`: events for which the rule fired.
        RULE_FIRED_RECORDS = Gauge("ruleFiredRecords", "rule", "version");
        /// `rules`: events for which the rule's evaluation failed.
        RULE_FAILED_RECORDS = Gauge("ruleFailedRecords", "rule", "version");
        /// `rules`: events by which versions fired, for a shadow version: `both`, `shadow_only` or
        /// `active_only`.
        RULE_SHADOW_RECORDS = Gauge("ruleShadowRecords", "rule", "version", "difference");
    }
    "TLS", "", &[] => {
        /// When the certificate of this process or its authority expires, in Unix seconds.
        CERTIFICATE_EXPIRY = Gauge("weir_tls_certificateExpiryUnixSeconds");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_name_is_declared_twice() {
        let mut seen = BTreeSet::new();
        for group in GROUPS {
            for metric in group.metrics {
                let name = format!("{}{}", group.prefix, metric.name);
                assert!(name.starts_with("weir_"), "{name}");
                assert!(seen.insert(name), "{}", metric.name);
            }
        }
    }

    #[test]
    fn operators_may_set_only_declared_gauges_and_labels() {
        assert!(is_operator_gauge(REFUSED_SCHEMAS, &[]));
        assert!(is_operator_gauge(REFUSED_SCHEMAS, &[("part", "key")]));
        assert!(!is_operator_gauge(REFUSED_SCHEMAS, &[("topic", "bids")]));
        assert!(!is_operator_gauge("undeclared", &[]));
        assert!(!is_operator_gauge(IS_LEADER, &[]));
    }
}
