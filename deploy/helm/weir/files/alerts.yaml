# When somebody has to look, for Prometheus. The pages are in docs/operating.
groups:
  - name: weir
    rules:
      - alert: WeirNoLeader
        expr: sum by (namespace, job) (weir_coordinator_isLeader) != 1
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} coordinators lead, and not one: no job is accepted, and no checkpoint is taken"
          runbook: docs/operating/coordinators.md
      - alert: WeirCoordinatorsGone
        # Their figures are missing, and most other alerts compare those. The chart adds its namespace.
        expr: absent(weir_coordinator_isLeader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No coordinator answers Prometheus: nobody knows how the jobs are, and other alerts are silent"
          runbook: docs/operating/coordinators.md
      - alert: WeirCoordinatorSilent
        expr: max by (namespace, job) (weir_coordinator_numSilentCoordinators) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} coordinators are silent: the next loss may be one too many"
          runbook: docs/operating/coordinators.md
      - alert: WeirJobFailed
        # Weir shows jobs that have ended for two minutes.
        expr: max_over_time(weir_job_state{state="FAILED"}[1h]) == 1
        labels: {severity: critical}
        annotations:
          summary: "The job {{ $labels.job_name }} has failed: weir info {{ $labels.job_id }} says why"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirRevisionFailed
        expr: max by (namespace, job, name) (weir_named_job_alarm) == 1
        labels: {severity: critical}
        annotations:
          summary: "The job {{ $labels.name }} was rolled back or has failed: weir history {{ $labels.name }} says why"
          runbook: docs/operating/apply.md#when-a-revision-fails
      - alert: WeirStandbyBehind
        expr: max by (namespace, job, name) (weir_standby_checkpoints_behind > 2 or weir_standby_failing == 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The standby copy of the job {{ $labels.name }} is behind: weir standby status says why"
          runbook: docs/operating/runbooks/site.md#the-copy-is-behind
      - alert: WeirJobRestarts
        expr: delta(weir_job_numRestarts[15m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} restarts again and again: weir info {{ $labels.job_id }} says why"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirJobKeepsFailing
        expr: weir_job_finding{finding="repeated-failures"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The job {{ $labels.job_name }} keeps failing: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirJobWaitsForSlots
        # By default a new job fails after five minutes without slots.
        expr: weir_job_finding{finding="waits-for-slots"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} waits for workers with free slots"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirOutputUndelivered
        expr: weir_job_finding{finding="undelivered-output"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The job {{ $labels.job_name }} does not deliver its output: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirBadRecords
        # Records that come now and then make one alert, and not one each.
        expr: max_over_time(weir_job_finding{finding="bad-records"}[10m]) == 1
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} has bad records: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirLateRecords
        expr: max_over_time(weir_job_finding{finding="late-records"}[10m]) == 1
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} has late records: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirEarlyRecords
        expr: weir_job_finding{finding="early-records"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} has records from the future: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirStateGrows
        expr: weir_job_finding{finding="growing-state"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The state of the job {{ $labels.job_name }} has no bound: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirJobWaitsForNeighbour
        expr: weir_job_finding{finding="neighbour"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} waits for memory or disk that another job holds: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirJobShortOfResources
        expr: weir_job_finding{finding="shortage"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} is short of memory or disk: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirWatermarkHeld
        expr: weir_job_finding{finding="held-watermark"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} waits for the watermark of a silent input: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirJobBottleneck
        expr: weir_job_finding{finding="bottleneck"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} does not keep up: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirResultIncomplete
        expr: max_over_time(weir_job_finding{finding="incomplete-result"}[10m]) == 1
        labels: {severity: info}
        annotations:
          summary: "The job {{ $labels.job_name }} has dropped records: weir info {{ $labels.job_id }} says more"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirJobWarns
        expr: max_over_time(weir_job_finding{finding="warning"}[10m]) == 1
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.job_name }} may have wrong rows: weir events {{ $labels.job_id }} says more"
          runbook: docs/operating/events.md
      - alert: WeirCheckpointsFail
        expr: delta(weir_job_numberOfFailedCheckpoints[10m]) > 0 and delta(weir_job_numberOfCompletedCheckpoints[10m]) == 0
        labels: {severity: critical}
        annotations:
          summary: "The job {{ $labels.job_name }} has completed no checkpoint for ten minutes: it shows no new output"
          runbook: docs/operating/runbooks/jobs.md
      - alert: WeirErrorBudgetSpent
        expr: weir_job_isErrorBudgetSpent == 1
        labels: {severity: warning}
        annotations:
          summary: "Too many records of the job {{ $labels.job_name }} are bad"
          runbook: docs/jobs/dead-letters.md
      - alert: WeirRuleSwitchedOff
        expr: max by (namespace, job_name, operator, rule, version) (weir_task_operator_ruleIsSwitchedOff) == 1
        labels: {severity: critical}
        annotations:
          summary: "Version {{ $labels.version }} of the rule {{ $labels.rule }} of the job {{ $labels.job_name }} is switched off: events are decided without it"
          runbook: docs/errors/bad-record-rule-switched-off.md
      - alert: WeirSchemaRefused
        expr: max by (namespace, job_name, operator) (weir_task_operator_refusedSchemas) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.operator }} of the job {{ $labels.job_name }} cannot read a schema of its writers: their records go to the dead letters"
          runbook: docs/errors/bad-record-schema.md
      - alert: WeirKafkaLag
        expr: max by (namespace, job_name, operator) (weir_task_operator_recordsLagMs) > 300000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.operator }} of the job {{ $labels.job_name }} is more than five minutes behind Kafka"
          runbook: docs/operating/runbooks/kafka.md
      - alert: WeirPostgresSlotLag
        expr: max by (namespace, job_name, slot) (weir_task_operator_slotLagBytes) > 5 * 1024 * 1024 * 1024
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL keeps more than 5 GiB of log for the slot {{ $labels.slot }} of the job {{ $labels.job_name }}"
          runbook: docs/operating/runbooks/postgres.md
      - alert: WeirStateExceedsMemory
        expr: weir_worker_stateMemoryUsedBytes > 1.1 * weir_worker_stateMemoryMaxBytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "State does not reach the disk of {{ $labels.instance }}: its sources slow down"
          runbook: docs/operating/memory.md
