# The commands of the project; each installs what it needs and says what it does. README.md explains them.
SHELL := /bin/bash
.PHONY: demo demo-kafka demo-aws fraud fraud-kafka logistics delay-prediction check lint test test-long bench bench-flink bench-state crash sql sim sim-bugs fuzz chaos dist image docs verify fmt

# A local cluster with trucks on a map in the browser, a killed worker, and a verdict (ARGS="--trucks 10000").
demo:
	@scripts/setup
	@scripts/demo $(ARGS)

# The production job between Kafka, Redis, S3 and a webhook, on up to 100,000 reports per second, with a verdict.
demo-kafka:
	@scripts/setup
	@scripts/demo-kafka $(ARGS)

# Trucks in SQL between emulators of Kinesis, DynamoDB and PagerDuty, with reshards, a killed worker and a verdict.
demo-aws:
	@scripts/setup
	@scripts/demo-aws $(ARGS)

# Fraud detection in one process, on a bank whose frauds are known; a rule changes while it runs.
fraud:
	@scripts/setup
	@scripts/fraud $(ARGS)

# The same between Kafka, Redis and a webhook, with a killed worker, latencies and a verdict.
fraud-kafka:
	@scripts/setup
	@scripts/fraud-kafka $(ARGS)

# Orders by CDC and scans into Delta tables and back to PostgreSQL, with a killed worker, a backfill and a verdict.
logistics:
	@scripts/setup
	@scripts/logistics $(ARGS)

# One SQL view gives the features to train a model and to score shipments live; then the model's error, and a verdict.
delay-prediction:
	@scripts/setup
	@scripts/delay-prediction $(ARGS)

# The lints, and the tests of the crates that need no server (ARGS=window:: for some of those tests).
check:
	@scripts/setup
	@scripts/check $(ARGS)

# Format, clippy, house rules, the lints of Python and the web UI, and the tests of the alerts.
lint:
	@scripts/setup
	@scripts/lint

# Format, clippy, house rules, and the quick form of every kind of test (ARGS=window:: for some tests alone).
test:
	@scripts/setup
	@scripts/test $(ARGS)

# The long forms, optimised: large memory, many seeds, packages, deployment checks (PARTS="operators chaos", or ARGS as above).
test-long:
	@scripts/setup
	@scripts/test-long $(ARGS)

# Job files against the last release, as a table and as JSON in target/bench (ARGS=--help lists the other suites).
bench:
	@scripts/setup
	@scripts/bench $(ARGS)

# The same SQL on Weir and on Flink: equal results, then CPU, time and memory (target/bench/flink.md; ARGS="--only q5").
bench-flink:
	@scripts/setup
	@scripts/bench --flink $(ARGS)

# Keyed state in memory and on disk: speed, peak memory and checkpoints (ARGS="--only ttl --size 0.1").
bench-state:
	@scripts/setup
	@scripts/bench --state $(ARGS)

# Breaks something under running jobs, again and again (RUNS=162), compares their results, and ends with a table.
crash:
	@scripts/setup
	@scripts/crash

# Every SQL script and NEXMark query in every mode, against Flink's results (SCRIPTS=02,q4. MODES=kills-3 for some).
sql:
	@scripts/setup
	@scripts/sql

# Whole clusters in one thread under faults, one for each seed (SEEDS=1000); SEED=17 plays one again, with its event log.
sim:
	@scripts/setup
	@scripts/sim

# Plants bugs, and shows how many seeds the simulations need to find each.
sim-bugs:
	@scripts/setup
	@scripts/sim bugs

# Fuzzes the decoders of JSON, CSV, Avro, Protobuf and manifests, ten minutes each (TARGETS="csv avro" MINUTES=1).
fuzz:
	@scripts/setup
	@scripts/fuzz

# A tarball, a Debian package and a wheel with the release binary, tried in empty roots (target/dist).
dist:
	@scripts/setup
	@scripts/dist $(ARGS)
	@scripts/try-dist

# The manual as a site with search (target/docs/site). Needs Python and npm, and compiles nothing.
docs:
	@scripts/docs

# The container image weir:VERSION, also as a file for `docker load` (target/image). Needs only Docker.
image: VERSION = $(shell sed -nE 's/^version = "(.+)"$$/\1/p' Cargo.toml | head -n 1)
image:
	docker build -f deploy/Dockerfile --build-arg WEIR_COMMIT="$$(git rev-parse --short=8 HEAD)" -t weir:$(VERSION) .
	mkdir -p target/image
	docker save -o target/image/weir-$(VERSION)-image.tar weir:$(VERSION)

# Breaks a cluster in every way that the machine allows, and ends with a verdict and a page with charts (ARGS="--seed 7").
chaos:
	@scripts/setup
	@scripts/chaos $(ARGS)

# `make test`, and the licences and sources of the dependencies.
verify:
	@scripts/setup
	@scripts/verify

fmt:
	cargo fmt --all
