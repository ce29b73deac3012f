//! What the user does under faults: gives the orders of the scenario, waits for the end of the job, and
//! checks its output and what is left of it. An order may be refused, or carried out twice; the output is the
//! same.

use std::cell::Cell;
use std::time::Duration;

use tonic::{Response, Status};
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

/// The savepoints that the user has asked for.
#[derive(Default)]
struct Savepoints {
    request_count: Cell<usize>,
    paths: Vec<String>,
    may_have_stopped: bool,
}

impl User {
    /// Gives the orders, and checks that the job finishes as an undisturbed one.
    pub async fn gives_orders(&self, mut id: String) -> Checked {
        let (began, mut savepoints) = (tokio::time::Instant::now(), Savepoints::default());
        for (at, order) in &self.scenario.orders {
            tokio::time::sleep_until(began + *at).await;
            world(|world| world.log(format!("orders {order:?}")));
            match self.give(*order, &id, &mut savepoints).await {
                Ok(()) => world(|world| world.count(&format!("order: {order:?}"), "")),
                Err(refused) => {
                    world(|world| world.log(format!("{order:?} is refused: {}", refused.message())))
                }
            }
        }
        let mut last_ran_at = self.wait_for(&id, JobState::Finished).await?;
        self.until_whole().await?;
        let savepoint =
            world(|world| world.stores.last_savepoint.clone()).filter(|_| savepoints.may_have_stopped);
        if let Some(path) = savepoint.filter(|_| self.scenario.job.is_whole(&self.directory).is_err()) {
            world(|world| world.count("check: a job goes on from a savepoint", &path));
            id = self.submit(&path).await?;
            last_ran_at = self.wait_for(&id, JobState::Finished).await?;
            self.until_whole().await?;
        }
        self.scenario.job.is_whole(&self.directory)?;
        for path in &savepoints.paths {
            self.dispose(path).await?;
        }
        // A savepoint whose answer was lost keeps its hidden output.
        if savepoints.paths.len() == savepoints.request_count.get() {
            world(|world| world.count("check: no hidden file is left", ""));
            golden::has_nothing_hidden(&self.directory)?;
        }
        // The objects of an ended job are deleted once. Nobody tries again after a fault.
        if world(|world| world.calm_at) + SETTLED < last_ran_at {
            world(|world| world.count("check: no object is left", ""));
            has_no_objects(&id).await?;
        }
        Ok(())
    }

    async fn give(&self, order: Order, id: &str, savepoints: &mut Savepoints) -> Result<(), Status> {
        let (job_id, directory) = (id.to_owned(), SAVEPOINTS.to_owned());
        match order {
            Order::Rescale => {
                let request = v1::RescaleJobRequest { job_id, parallelism: self.scenario.parallelism(1) };
                self.client.request(async |mut jobs| jobs.rescale_job(request.clone()).await).await?;
            }
            Order::Savepoint => {
                let request = v1::TakeCheckpointRequest { job_id, savepoint: true, directory };
                let taken = self.client.request(async |mut jobs| {
                    savepoints.request_count.update(|count| count + 1);
                    jobs.take_checkpoint(request.clone()).await
                });
                let path = taken.await?.path;
                savepoints.paths.push(path);
            }
            Order::StopAndResume => {
                let request = v1::StopJobRequest {
                    job_id,
                    drain: false,
                    savepoint: true,
                    savepoint_directory: directory,
                };
                savepoints.may_have_stopped = true;
                let stopped = self.client.request(async |mut jobs| {
                    savepoints.request_count.update(|count| count + 1);
                    jobs.stop_job(request.clone()).await
                });
                let path = stopped.await?.savepoint_path;
                savepoints.paths.push(path);
            }
            Order::AddCoordinator => {
                let is_new =
                    |host: &_| world(|world| !world.removed.contains(host) && world.wanted.insert(*host));
                self.scenario.spare().filter(is_new).ok_or_else(|| Status::aborted("no machine is left"))?;
            }
            Order::RemoveCoordinator => self.remove_coordinator().await?,
        }
        Ok(())
    }

    async fn remove_coordinator(&self) -> Result<(), Status> {
        let members = self.members().await?;
        let voters: Vec<_> = members.iter().filter(|member| member.is_voter).collect();
        let member = one_of(&voters).filter(|_| voters.len() > 3);
        let member = member.ok_or_else(|| Status::aborted("three coordinators are to stay"))?;
        world(|world| world.removed.insert(host_at(&member.address)));
        let request = v1::RemoveCoordinatorRequest { id: member.id };
        let remove = async |channel| CoordinatorServiceClient::new(channel).remove_coordinator(request).await;
        self.client.request_on(remove).await.map(drop)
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

    /// Begins no more faults. Waits until all coordinators vote, all workers are registered, and no task runs
    /// or holds a slot.
    async fn until_whole(&self) -> Checked {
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
            let Some(host) = world(missing) else { return Ok(()) };
            world(|world| world.log(format!("waits for {host}")));
            tokio::time::sleep(PAUSE * 2).await;
        }
    }
}

/// A job is shown as ended while its objects are still being deleted.
async fn has_no_objects(id: &str) -> Checked {
    let mut before = Vec::new();
    loop {
        match store::objects_of(id).await {
            left if left.is_empty() => return Ok(()),
            left if left == before => {
                return Err(Invariant::NoOrphans.broken(format!("objects are left: {left:?}")));
            }
            left => before = left,
        }
        tokio::time::sleep(PAUSE * 2).await;
    }
}
