//! The phases of a run at scale: jobs wait, start, run, lose a worker and their leader, and the widest stops.
//! Each phase lasts the same simulated time at every size, and its outcome is checked after its reading.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tonic::transport::{Channel, Endpoint};
use weir_proto::convert::job_to_proto;
use weir_proto::net::{self, Network};
use weir_proto::v1::job_service_client::JobServiceClient;
use weir_proto::{leader, v1};

use super::stand_in::OVERTAKING_PARALLELISM_MAX;
use super::{FLEET, MEMBERS, Phase, Shape, VICTIM};
use crate::machine::{ExternalClock, SimulatedNetwork};
use crate::meter;
use crate::scenario::{USER, address, host_at};
use crate::world::{Host, world};

const JOB: &str = r#"
name: scale
parameters: {parallelism: null, groups: null}
config:
  parallelism.default: "${parallelism}"
  pipeline.max-parallelism: "${groups}"
  execution.checkpointing.interval: 2 s
  restart-strategy.type: fixed-delay
  restart-strategy.fixed-delay.attempts: 10
  restart-strategy.fixed-delay.delay: 200 ms
operators:
  - {uid: rows, kind: idle_source}
  - uid: times
    kind: watermark
    input: rows
    column: time
    time: from_epoch_millis(at)
    max_out_of_orderness: 0 s
    max_drift: 1 min
    idle_timeout: 1 h
    max_future_skew: 1 h
  - uid: counts
    kind: window
    input: times
    key: [id]
    window: {type: tumble, size: 1 s}
    aggregates: [count(*) AS n]
  - {uid: lines, kind: project, input: counts, columns: [id, n]}
  - "#;
const TO_TOPIC: &str = "{uid: out, kind: topic_sink, input: lines}";

fn job(parallelism: u32, sink: &str) -> v1::JobGraph {
    let given = [("parallelism", parallelism), ("groups", parallelism.max(128))];
    let given = given.into_iter().map(|(name, value)| (name.to_owned(), value.to_string())).collect();
    let document = weir_graph::document::read(&[JOB, sink].concat(), &given, "scale.yaml");
    job_to_proto(&document.expect("the job is good").job)
}

struct User {
    leader: Host,
    client: JobServiceClient<Channel>,
    /// The wide job is the last.
    jobs: Vec<String>,
    /// The details of every job at the last check.
    known: BTreeMap<String, v1::JobDetails>,
}

/// Plays all phases.
pub async fn run(shape: Shape, directory: &Path) -> Vec<Phase> {
    let (leader, client) = connect().await;
    let mut user = User { leader, client, jobs: Vec::new(), known: BTreeMap::new() };
    let to_files = format!("{{uid: out, kind: file_sink, input: lines, path: {directory:?}, format: csv}}");
    let wide = job(shape.parallelism, if shape.writes_files { &to_files } else { TO_TOPIC });
    let (narrow, early_count) = (job(Shape::NARROW, TO_TOPIC), shape.jobs / 2);

    let waiting = phase("wait for slots", 500, user.submit(&narrow, early_count)).await;
    let start = phase("start", 1500, async {
        world(|world| world.wanted.insert(FLEET));
        tokio::time::sleep(Duration::from_millis(200)).await;
        // Waiting jobs fill the first workers. This one is to get narrow jobs and a part of the wide one.
        world(|world| world.wanted.insert(VICTIM));
        tokio::time::sleep(Duration::from_millis(200)).await;
        user.submit(&narrow, shape.jobs - 1 - early_count).await;
        user.submit(&wide, 1).await;
    })
    .await;
    let wide = user.jobs.last().expect("it was submitted").clone();
    user.check_all_run().await;
    let is_told = format!("{:?}", user.known[&wide].timeline).contains("all checkpoints are aligned");
    assert_eq!(is_told, shape.parallelism > OVERTAKING_PARALLELISM_MAX);

    let running = phase("run", 2000, async {
        let listed = user.client.list_vitals(v1::ListJobsRequest {}).await.expect("list the jobs");
        assert_eq!(listed.into_inner().jobs.len(), shape.jobs as usize);
    })
    .await;
    assert_eq!(user.check_all_run().await, [""; 0], "no job restarts by itself");

    let hit = user.jobs_on_victim().await;
    assert!(hit.contains(&wide) && hit.len() >= shape.jobs.min(2) as usize, "the worker has {hit:?}");
    let loss =
        phase("lose a worker", 3500, async { world(|world| world.kill(VICTIM, Duration::ZERO)) }).await;
    assert_eq!(user.check_all_run().await, hit, "exactly the jobs of the lost worker restart");
    assert!(hit.iter().all(|job| user.known[job].restored_checkpoint_id > 0), "they restore a checkpoint");

    let change =
        phase("lose the leader", 4000, async { world(|world| world.kill(leader, Duration::ZERO)) }).await;
    (user.leader, user.client) = connect().await;
    assert_ne!(user.leader, leader);
    assert_eq!(user.check_all_run().await, [""; 0], "the new leader adopts all tasks");

    let stop = phase("stop the wide job", 3000, async {
        let order = v1::StopJobRequest { job_id: wide.clone(), drain: true, ..Default::default() };
        user.client.stop_job(order).await.expect("stop the job");
    })
    .await;
    assert_eq!(user.details(&wide).await.summary.unwrap_or_default().state(), v1::JobState::Finished);
    vec![waiting, start, running, loss, change, stop]
}

async fn phase(name: &'static str, length_ms: u64, action: impl Future<Output = ()>) -> Phase {
    let began_at = world(|world| world.now);
    meter::take();
    tokio::join!(action, tokio::time::sleep(Duration::from_millis(length_ms)));
    Phase { name, length: world(|world| world.now) - began_at, reading: meter::take() }
}

async fn connect() -> (Host, JobServiceClient<Channel>) {
    let (network, members): (Arc<dyn Network>, _) = (Arc::new(SimulatedNetwork(USER)), MEMBERS.map(address));
    loop {
        if let Ok(leader) = leader::find_leader(&members, &network, &ExternalClock).await {
            let endpoint = Endpoint::from_shared(format!("http://{leader}")).expect("a valid address");
            let channel = net::connect(&endpoint, &network).await.expect("connect to the leader");
            return (host_at(&leader), JobServiceClient::new(channel));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

impl User {
    async fn submit(&mut self, job: &v1::JobGraph, count: u32) {
        let submit = async |_| {
            let request = v1::SubmitJobRequest { job: Some(job.clone()), ..Default::default() };
            let answer = self.client.clone().submit_job(request).await.expect("submit a job").into_inner();
            assert_eq!(answer.problems, []);
            answer.job_id
        };
        let accepted = join_all((0..count).map(submit)).await;
        self.jobs.extend(accepted);
    }

    async fn details(&self, job: &str) -> v1::JobDetails {
        let request = v1::GetJobRequest { job_id: job.to_owned() };
        self.client.clone().get_job(request).await.expect("ask for a job").into_inner()
    }

    /// Checks that all tasks of all jobs run, and that each job has completed a checkpoint since the last
    /// check. Returns the jobs that have restarted since, in the order of their ids.
    async fn check_all_run(&mut self) -> Vec<String> {
        let all = join_all(self.jobs.iter().map(|job| self.details(job))).await;
        let completed = |job: &v1::JobDetails| job.checkpoints.as_ref().map_or(0, |all| all.completed_count);
        let mut restarted = Vec::new();
        for (id, job) in self.jobs.iter().zip(all) {
            let (summary, events) = (job.summary.clone().unwrap_or_default(), &job.timeline);
            assert_eq!(summary.running_task_count, summary.task_count, "{events:#?}");
            if let Some(before) = self.known.get(id) {
                assert!(completed(&job) > completed(before), "no new checkpoint: {events:#?}");
                restarted.extend((deployments(&job) > deployments(before)).then(|| id.clone()));
            }
            self.known.insert(id.clone(), job);
        }
        restarted.sort();
        restarted
    }

    async fn jobs_on_victim(&mut self) -> Vec<String> {
        let cluster = self.client.get_cluster(v1::GetClusterRequest {}).await.expect("ask for the workers");
        let mut workers = cluster.into_inner().workers.into_iter();
        workers.find(|worker| host_at(&worker.data_address) == VICTIM).expect("it is registered").job_ids
    }
}

/// Unlike the count of restarts, this includes one after a failed adoption.
fn deployments(job: &v1::JobDetails) -> usize {
    job.timeline
        .iter()
        .flat_map(|timeline| &timeline.events)
        .filter(|event| event.kind == "scheduled")
        .count()
}
