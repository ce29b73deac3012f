//! What the user does under faults: gives the orders of the scenario, waits for the end of the job, and
//! checks its output, what the orders did, and what is left. An order that was answered has taken effect, and
//! one that was refused has not. One that was sent more than once is in doubt: it may take effect at any
//! time, also twice. The output is the same.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use tonic::{Response, Status};
use weir_core::JobId;
use weir_proto::v1::coordinator_service_client::CoordinatorServiceClient;
use weir_proto::v1::{self, JobState};

use crate::client::PAUSE;
use crate::golden;
use crate::invariants::{Checked, Invariant};
use crate::scenario::{COORDINATORS, Order, host_at};
use crate::store::{self, SAVEPOINTS};
use crate::user::{User, until};
use crate::world::{World, one_of, world};

/// So long after a fault nothing of it is under way any more.
const SETTLED: Duration = Duration::from_secs(1);
/// So long after the last fault the objects of an ended job are deleted. The pauses between tries grow.
const DELETED: Duration = Duration::from_secs(35);

/// What the user knows of the orders so far.
#[derive(Default)]
struct Ordered {
    job: OrderedJob,
    /// Requests for savepoints, each time that one was sent.
    savepoint_count: Cell<usize>,
    /// The savepoints in answers.
    savepoints: Vec<String>,
    /// The coordinators whose removal was answered, by their numbers.
    removed: BTreeSet<u64>,
}

/// The same for the present job.
#[derive(Default)]
struct OrderedJob {
    id: String,
    parallelism: u32,
    parallelisms_in_doubt: BTreeSet<u32>,
    is_stop_in_doubt: bool,
}

impl OrderedJob {
    /// The tasks that ran last had the parallelism that was ordered.
    fn has_its_parallelism(&self) -> Checked {
        let (_, found) = world(|world| world.seen.parallelisms[&job_id(&self.id)]);
        if found == self.parallelism || self.parallelisms_in_doubt.contains(&found) {
            return Ok(());
        }
        Err(Invariant::OrdersTakeEffect
            .broken(format!("the parallelism is {found}, not {}", self.parallelism)))
    }
}

/// The answer to an order.
type Answer = Result<(), Status>;

impl User {
    /// Gives the orders, and checks that the job finishes as an undisturbed one.
    pub async fn gives_orders(&self, id: String) -> Checked {
        let began = tokio::time::Instant::now();
        let mut ordered = Ordered { job: self.without_orders(id), ..Ordered::default() };
        for (at, order) in &self.scenario.orders {
            tokio::time::sleep_until(began + *at).await;
            world(|world| world.waits_until(format!("{order:?} is answered")));
            match self.give(*order, &mut ordered).await? {
                Ok(()) => world(|world| world.count(&format!("order: {order:?}"), "")),
                Err(refused) => {
                    world(|world| world.log(format!("{order:?} is refused: {}", refused.message())))
                }
            }
            self.resume_if_stopped(&mut ordered.job).await?;
        }
        self.wait_for(&ordered.job.id, JobState::Finished).await?;
        if self.resume_if_stopped(&mut ordered.job).await? {
            self.wait_for(&ordered.job.id, JobState::Finished).await?;
        }
        // Whoever sees FINISHED may read the output at once, and it does not change any more.
        self.scenario.job.is_whole(&self.directory)?;
        self.until_whole(&ordered.removed).await?;
        self.scenario.job.is_whole(&self.directory)?;
        ordered.job.has_its_parallelism()?;
        self.leaves_nothing(&ordered).await
    }

    fn without_orders(&self, id: String) -> OrderedJob {
        let parallelism = self.submitted.borrow()[&id];
        OrderedJob { id, parallelism, ..OrderedJob::default() }
    }

    /// Checks that all jobs have stayed FINISHED, and that nothing is left of them when their savepoints are
    /// disposed of.
    async fn leaves_nothing(&self, ordered: &Ordered) -> Checked {
        let complete = store::savepoints().await;
        if let Some(path) = ordered.savepoints.iter().find(|path| !complete.contains(path)) {
            return Err(Invariant::OrdersTakeEffect.broken(format!("savepoint {path} is not in the store")));
        }
        let jobs: Vec<String> = self.submitted.borrow().keys().cloned().collect();
        for id in &jobs {
            self.wait_for(id, JobState::Finished).await?;
            has_no_objects(id).await?;
        }
        for path in &complete {
            self.dispose(path).await?;
        }
        if complete.len() < ordered.savepoint_count.get() {
            // A savepoint that has failed may have left its pins.
            return golden::has_nothing_hidden_but_pinned(&self.directory);
        }
        world(|world| world.count("check: not even a pin is left", ""));
        golden::has_nothing_hidden(&self.directory)
    }

    async fn give(&self, order: Order, ordered: &mut Ordered) -> Checked<Answer> {
        Ok(match order {
            Order::Rescale => self.rescale(&mut ordered.job).await?,
            Order::Savepoint => {
                let (job_id, directory) = (ordered.job.id.clone(), SAVEPOINTS.to_owned());
                let request = v1::TakeCheckpointRequest { job_id, savepoint: true, directory };
                let taken = self.client.request(async |mut jobs| {
                    ordered.savepoint_count.update(|count| count + 1);
                    jobs.take_checkpoint(request.clone()).await
                });
                let taken = taken.await;
                taken.map(|taken| ordered.savepoints.push(taken.path))
            }
            Order::StopAndResume => self.stop(ordered).await?,
            Order::AddCoordinator => {
                let is_new =
                    |host: &_| world(|world| !world.removed.contains(host) && world.wanted.insert(*host));
                let added = self.scenario.spare().filter(is_new);
                added.map(drop).ok_or_else(|| Status::aborted("no machine is left"))
            }
            Order::RemoveCoordinator => self.remove_coordinator(&mut ordered.removed).await,
        })
    }

    async fn rescale(&self, job: &mut OrderedJob) -> Checked<Answer> {
        let parallelism = self.scenario.parallelism(1);
        let request = v1::RescaleJobRequest { job_id: job.id.clone(), parallelism };
        let answer = self.client.request(async |mut jobs| jobs.rescale_job(request.clone()).await).await;
        // The new tasks may reach the end of the input before all of them run.
        let has_ended = answer.as_ref().is_err_and(|status| status.message().contains("has ended already"));
        if self.client.has_repeated() || has_ended {
            job.parallelisms_in_doubt.insert(parallelism);
        }
        if answer.is_ok() {
            job.parallelism = parallelism;
            job.has_its_parallelism()?;
        }
        Ok(answer.map(drop))
    }

    async fn stop(&self, ordered: &mut Ordered) -> Checked<Answer> {
        let request = v1::StopJobRequest {
            job_id: ordered.job.id.clone(),
            drain: false,
            savepoint: true,
            savepoint_directory: SAVEPOINTS.to_owned(),
        };
        let stopped = self.client.request(async |mut jobs| {
            ordered.savepoint_count.update(|count| count + 1);
            jobs.stop_job(request.clone()).await
        });
        let stopped = stopped.await;
        ordered.job.is_stop_in_doubt |= self.client.has_repeated();
        let path = match stopped {
            Ok(answer) => answer.savepoint_path,
            Err(refusal) => return Ok(Err(refusal)),
        };
        self.resume(&mut ordered.job, &path).await?;
        ordered.savepoints.push(path);
        Ok(Ok(()))
    }

    /// If a stop without an answer has ended the job, goes on from the savepoint that its timeline names
    /// last. Returns whether it was so.
    async fn resume_if_stopped(&self, job: &mut OrderedJob) -> Checked<bool> {
        if !job.is_stop_in_doubt || self.state(&job.id).await? != JobState::Finished {
            return Ok(false);
        }
        let Err(missing) = self.scenario.job.is_whole(&self.directory) else { return Ok(false) };
        let events = self.details(&job.id).await?.timeline.unwrap_or_default().events;
        let last = events.iter().rfind(|event| event.kind == "savepoint");
        let (_, path) = last.and_then(|event| event.text.rsplit_once(' ')).ok_or(missing)?;
        self.resume(job, path).await.map(|()| true)
    }

    /// The job was stopped with this savepoint: starts the next one from it, while the faults go on.
    async fn resume(&self, job: &mut OrderedJob, path: &str) -> Checked {
        job.has_its_parallelism()?;
        let savepoint = world(|world| world.stores.savepoints.get(path).cloned());
        let unknown = || Invariant::OrdersTakeEffect.broken(format!("savepoint {path} was never written"));
        self.scenario.job.is_whole_up_to(&self.directory, &savepoint.ok_or_else(unknown)?)?;
        world(|world| world.count("check: a job goes on from a savepoint", path));
        *job = self.without_orders(self.submit(path).await?);
        Ok(())
    }

    async fn remove_coordinator(&self, removed: &mut BTreeSet<u64>) -> Answer {
        let members = self.members().await?;
        let voters: Vec<_> = members.iter().filter(|member| member.is_voter).collect();
        let member = one_of(&voters).filter(|_| voters.len() > 3);
        let member = member.ok_or_else(|| Status::aborted("three coordinators are to stay"))?;
        let host = host_at(&member.address);
        let is_first = world(|world| world.removed.insert(host));
        let request = v1::RemoveCoordinatorRequest { id: member.id };
        let remove = async |channel| CoordinatorServiceClient::new(channel).remove_coordinator(request).await;
        let answer = self.client.request_on(remove).await;
        if answer.is_ok() {
            removed.insert(member.id);
        } else if is_first && !self.client.has_repeated() {
            world(|world| world.removed.remove(host));
        }
        answer.map(drop)
    }

    /// The coordinators, as the leader knows them.
    async fn members(&self) -> Result<Vec<v1::CoordinatorDetails>, Status> {
        let ask = async |channel| {
            let mut coordinators = CoordinatorServiceClient::new(channel);
            let details = coordinators.get_coordinators(v1::GetCoordinatorsRequest {}).await?.into_inner();
            let members = details.is_leading.then(|| Response::new(details.coordinators));
            members.ok_or_else(|| Status::unavailable("it does not lead"))
        };
        self.client.request_on(ask).await
    }

    /// Begins no more faults. Waits until all coordinators vote but the `removed` ones, all workers are
    /// registered, and no task runs or holds a slot.
    async fn until_whole(&self, removed: &BTreeSet<u64>) -> Checked {
        world(|world| world.begun_at = None);
        until("the faults are over", |world| world.now > world.calm_at).await;
        until("no task runs", |world| world.seen.writers.is_empty()).await;
        let refused =
            |status: Status| Invariant::EndsAsOrdered.broken(format!("the cluster is not shown: {status}"));
        loop {
            let members = self.members().await.map_err(refused)?;
            let cluster =
                self.client.request(async |mut jobs| jobs.get_cluster(v1::GetClusterRequest {}).await);
            let workers = cluster.await.map_err(refused)?.workers;
            let is_back = |host| match COORDINATORS.contains(&host) {
                // The only one has just answered.
                true if self.scenario.coordinators.len() == 1 => true,
                true => {
                    members.iter().any(|one| host_at(&one.address) == host && one.is_voter && one.is_active)
                }
                false => {
                    workers.iter().any(|one| host_at(&one.data_address) == host && one.job_ids.is_empty())
                }
            };
            let missing = |world: &mut World| {
                world.wanted.difference(&world.removed).copied().find(|host| !is_back(*host))
            };
            // A member whose process has ended for good would count against the majority.
            let is_surplus = |one: &&v1::CoordinatorDetails| {
                removed.contains(&one.id) || members.len() > 1 && !one.is_active
            };
            let awaited = match (world(missing), members.iter().find(is_surplus)) {
                (Some(host), _) => format!("{host} is back"),
                (None, Some(member)) => format!("coordinator {} is active, or no member", member.id),
                (None, None) => return Ok(()),
            };
            world(|world| world.waits_until(awaited));
            tokio::time::sleep(PAUSE * 2).await;
        }
    }
}

fn job_id(id: &str) -> JobId {
    id.parse().expect("the id of a job")
}

/// A job is shown as ended while its objects are still being deleted. Under faults a request to write one can
/// arrive after that; nobody deletes those.
async fn has_no_objects(id: &str) -> Checked {
    let (calm_at, published_at) = world(|world| (world.calm_at, world.seen.published_at[&job_id(id)]));
    let before = if calm_at + SETTLED < published_at { Duration::MAX } else { published_at };
    let deadline = world(|world| world.now) + DELETED;
    loop {
        let left = store::objects_of(id, before).await;
        if left.is_empty() {
            return Ok(());
        }
        if world(|world| world.now) > deadline {
            return Err(Invariant::NoOrphans.broken(format!("objects are left: {left:?}")));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
