# Tests of the alerts for the findings of the diagnosis. deploy/check-alerts runs them.
rule_files: [helm/weir/files/alerts.yaml]
evaluation_interval: 30s
tests:
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="repeated-failures"}', values: 0 1+0x2 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirJobKeepsFailing, eval_time: 1m30s}
      - alertname: WeirJobKeepsFailing
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: repeated-failures, severity: critical}
            exp_annotations:
              summary: "The job orders keeps failing: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirJobKeepsFailing, eval_time: 4m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="waits-for-slots"}', values: 0 1+0x2 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirJobWaitsForSlots, eval_time: 1m30s}
      - alertname: WeirJobWaitsForSlots
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: waits-for-slots, severity: warning}
            exp_annotations:
              summary: "The job orders waits for workers with free slots"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirJobWaitsForSlots, eval_time: 4m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="undelivered-output"}', values: 0 1+0x3 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirOutputUndelivered, eval_time: 2m30s}
      - alertname: WeirOutputUndelivered
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: undelivered-output, severity: critical}
            exp_annotations:
              summary: "The job orders does not deliver its output: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirOutputUndelivered, eval_time: 5m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="bad-records"}', values: 0 1+0x1 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirBadRecords, eval_time: 0m30s}
      - alertname: WeirBadRecords
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: bad-records, severity: warning}
            exp_annotations:
              summary: "The job orders has bad records: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirBadRecords, eval_time: 13m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="late-records"}', values: 0 1+0x1 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirLateRecords, eval_time: 0m30s}
      - alertname: WeirLateRecords
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: late-records, severity: warning}
            exp_annotations:
              summary: "The job orders has late records: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirLateRecords, eval_time: 13m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="early-records"}', values: 0 1+0x1 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirEarlyRecords, eval_time: 0m30s}
      - alertname: WeirEarlyRecords
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: early-records, severity: warning}
            exp_annotations:
              summary: "The job orders has records from the future: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirEarlyRecords, eval_time: 4m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="growing-state"}', values: 0 1+0x1 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirStateGrows, eval_time: 0m30s}
      - alertname: WeirStateGrows
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: growing-state, severity: warning}
            exp_annotations:
              summary: "The state of the job orders has no bound: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirStateGrows, eval_time: 4m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="neighbour"}', values: 0 1+0x6 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirJobWaitsForNeighbour, eval_time: 5m30s}
      - alertname: WeirJobWaitsForNeighbour
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: neighbour, severity: warning}
            exp_annotations:
              summary: "The job orders waits for memory or disk that another job holds: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirJobWaitsForNeighbour, eval_time: 8m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="shortage"}', values: 0 1+0x6 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirJobShortOfResources, eval_time: 5m30s}
      - alertname: WeirJobShortOfResources
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: shortage, severity: warning}
            exp_annotations:
              summary: "The job orders is short of memory or disk: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirJobShortOfResources, eval_time: 8m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="held-watermark"}', values: 0 1+0x6 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirWatermarkHeld, eval_time: 5m30s}
      - alertname: WeirWatermarkHeld
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: held-watermark, severity: warning}
            exp_annotations:
              summary: "The job orders waits for the watermark of a silent input: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirWatermarkHeld, eval_time: 8m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="bottleneck"}', values: 0 1+0x16 0+0x20}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirJobBottleneck, eval_time: 15m30s}
      - alertname: WeirJobBottleneck
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: bottleneck, severity: warning}
            exp_annotations:
              summary: "The job orders does not keep up: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirJobBottleneck, eval_time: 18m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="incomplete-result"}', values: 0 1+0x1 stale}
      - {series: 'weir_job_finding{job_id="2", job_name="orders", finding="another"}', values: 1+0x30}
    alert_rule_test:
      - {alertname: WeirResultIncomplete, eval_time: 0m30s}
      - alertname: WeirResultIncomplete
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: incomplete-result, severity: info}
            exp_annotations:
              summary: "The job orders has dropped records: weir info 1 says more"
              runbook: docs/operating/runbooks/jobs.md
      - {alertname: WeirResultIncomplete, eval_time: 13m}
  - interval: 1m
    input_series:
      - {series: 'weir_job_finding{job_id="1", job_name="orders", finding="warning"}', values: 0 1+0x1 stale}
    alert_rule_test:
      - alertname: WeirJobWarns
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job_id: "1", job_name: orders, finding: warning, severity: warning}
            exp_annotations:
              summary: "The job orders may have wrong rows: weir events 1 says more"
              runbook: docs/operating/events.md
      - {alertname: WeirJobWarns, eval_time: 13m}
  - interval: 1m
    input_series:
      - {series: 'weir_named_job_alarm{name="orders", instance="1"}', values: 0 1 1 0}
      - {series: 'weir_named_job_alarm{name="orders", instance="2"}', values: _ _ 1 0}
    alert_rule_test:
      - {alertname: WeirRevisionFailed, eval_time: 0m30s}
      - alertname: WeirRevisionFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: {name: orders, severity: critical}
            exp_annotations:
              summary: "The job orders was rolled back or has failed: weir history orders says why"
              runbook: docs/operating/apply.md#when-a-revision-fails
      - {alertname: WeirRevisionFailed, eval_time: 3m}
  - interval: 1m
    input_series:
      - {series: 'weir_standby_checkpoints_behind{name="slow", instance="1"}', values: 3x5 0x7}
      - {series: 'weir_standby_checkpoints_behind{name="slow", instance="2"}', values: _x6 9x5 0}
      - {series: 'weir_standby_checkpoints_behind{name="well", instance="1"}', values: 2x12}
      - {series: 'weir_standby_checkpoints_behind{name="idle", instance="1"}', values: 0x12}
      - {series: 'weir_standby_failing{name="idle", instance="1"}', values: 1x11 0}
    alert_rule_test:
      - {alertname: WeirStandbyBehind, eval_time: 9m}
      - alertname: WeirStandbyBehind
        eval_time: 11m
        exp_alerts:
          - exp_labels: {name: slow, severity: warning}
            exp_annotations:
              summary: "The standby copy of the job slow is behind: weir standby status says why"
              runbook: docs/operating/runbooks/site.md#the-copy-is-behind
          - exp_labels: {name: idle, severity: warning}
            exp_annotations:
              summary: "The standby copy of the job idle is behind: weir standby status says why"
              runbook: docs/operating/runbooks/site.md#the-copy-is-behind
      - {alertname: WeirStandbyBehind, eval_time: 12m}
