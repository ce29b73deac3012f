//! The project's workloads by name, and the servers that they share with the faults.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use weir_core::Random;
use weir_core::random::SplitMix64;
use weir_faults::subject::{Nodes, Outcome, Stage, Subject};
use weir_testkit::KafkaBroker;
use weir_testkit::fault_proxy::Fault;
use weir_testkit::s3_server::{ACCESS_KEY, SECRET_KEY};
use weir_tests::Client;
use weir_tests::crash::BrokenStore;

use crate::aws::Aws;
use crate::bank::{Bank, Between};
use crate::database::{Database, PASSWORDS, System};
use crate::fault::{Kind, Need};
use crate::ground::Machine;
use crate::large_state::LargeState;
use crate::matrix::Matrix;
use crate::mqtt::Mqtt;
use crate::orders::Orders;
use crate::push::Push;
use crate::report::Report;
use crate::run::{self, Plan};
use crate::scan::Scan;
use crate::scenario::{Scenario, Store};
use crate::search::Search;
use crate::sites::{self, Switch};
use crate::workload::{Site, Workload};

/// How often to try to start a broker; each takes a minute at most.
const BROKER_STARTS: usize = 3;

/// The scenarios of a file or a directory, here or among the suite's own.
///
/// **Errors**: it is nowhere, or a file is no scenario.
pub fn scenarios(path: &Path) -> anyhow::Result<Vec<Scenario>> {
    Scenario::load(path, Path::new(env!("CARGO_MANIFEST_DIR")))
}

/// Plays a scenario under its workload.
///
/// **Errors**: it could not be played.
pub fn play(plan: &Plan<'_>, machine: &Machine) -> anyhow::Result<Report> {
    if let Some(switch) = Switch::of(&plan.scenario.workload) {
        return sites::play(switch, plan, machine);
    }
    let mut subject =
        BuiltIn { scenario: plan.scenario, store: None, broker: None, database: None, search: None };
    run::play(plan, &mut subject, machine)
}

/// The workload of a scenario.
///
/// **Errors**: there is none with this name.
pub fn workload(scenario: &Scenario) -> anyhow::Result<Box<dyn Workload>> {
    let (rate, has_tables) = (scenario.rate, system(scenario).is_some());
    let bank = |between| Box::new(Bank::new(between, rate));
    Ok(match scenario.workload.as_str() {
        "aws" => Box::new(Aws { rate }),
        "bank" => bank(Between::Files),
        "bank-kafka" => bank(Between::Kafka),
        "bank-redis" => bank(Between::Redis),
        "large-state" => Box::new(LargeState),
        "mqtt" => Box::new(Mqtt { rate }),
        "orders-postgres" | "orders-mysql" => Box::new(Orders { rate }),
        "push" => Box::new(Push { rate }),
        "search" => Box::new(Search { rate }),
        name if name.starts_with("bank-") && has_tables => bank(Between::Tables),
        name if name.starts_with("scan-") && has_tables => Box::new(Scan::new(rate)),
        name => Box::new(Matrix::named(name).with_context(|| format!("there is no workload '{name}'"))?),
    })
}

/// The system in which the workload has its tables.
fn system(scenario: &Scenario) -> Option<System> {
    System::named(scenario.workload.split_once('-')?.1)
}

struct BuiltIn<'a> {
    scenario: &'a Scenario,
    store: Option<BrokenStore>,
    broker: Option<Arc<KafkaBroker>>,
    database: Option<Arc<Database>>,
    search: Option<weir_testkit::SearchServer>,
}

impl BuiltIn<'_> {
    fn break_store(&self, fault: &Fault, how: &str) -> Result<String, String> {
        self.store.as_ref().ok_or("there is no store to break")?.always(fault);
        Ok(format!("store: {how}"))
    }
}

impl Subject for BuiltIn<'_> {
    fn nodes(&self) -> Nodes {
        let has_tables = system(self.scenario).is_some();
        // Those of the tests' own server, unless the scenario's settings name the user's bucket.
        let has_own_store = self.scenario.store == Store::S3 || has_tables || self.scenario.workload == "aws";
        let keys = [("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)];
        let keys = keys.into_iter().filter(|(name, _)| has_own_store || std::env::var_os(name).is_none());
        let all = keys.chain(PASSWORDS.into_iter().filter(|_| has_tables));
        let environment = all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Nodes { program: weir_tests::weir(), arguments: Vec::new(), environment }
    }

    fn start(&mut self) -> anyhow::Result<Vec<(String, String)>> {
        self.store = (self.scenario.store == Store::S3).then(BrokenStore::start);
        self.broker = (self.scenario.workload == "bank-kafka").then(|| Arc::new(KafkaBroker::start()));
        self.search = (self.scenario.workload == "search").then(weir_testkit::SearchServer::start);
        self.database = system(self.scenario).map(|system| Arc::new(Database::start(system)));
        Ok(self.store.iter().flat_map(BrokenStore::settings).collect())
    }

    fn play(&self, stage: &Stage<'_>) -> Result<Outcome, String> {
        let user = Client::new(stage.coordinators.clone());
        let search = self.search.as_ref();
        let site = Site { stage, user, broker: self.broker.clone(), database: self.database.clone(), search };
        workload(self.scenario).map_err(|why| why.to_string())?.play(&site)
    }

    fn lacks(&self, kind: Kind) -> Option<&'static str> {
        match kind.need()? {
            Need::Store => {
                self.store.is_none().then_some("needs checkpoints in S3 (`store: s3` in the scenario)")
            }
            Need::Broker => self.broker.is_none().then_some("needs a workload with Kafka"),
            Need::Database => self.database.is_none().then_some("needs a workload with tables"),
            _ => Some("needs your own job"),
        }
    }

    fn begin(&self, kind: Kind, random: &mut SplitMix64) -> Result<String, String> {
        let database = self.database.as_ref().ok_or("there is no database");
        match kind {
            Kind::StoreErrors => self.break_store(&Fault::Status { code: 503, applied: false }, "503"),
            Kind::StoreSlow => {
                let delay = Duration::from_millis(100 + random.below(900));
                self.break_store(&Fault::Delay(delay), &format!("{} ms later", delay.as_millis()))
            }
            Kind::StoreGone => self.break_store(&Fault::Reset { applied: false }, "resets"),
            Kind::KillBroker => {
                self.broker.as_ref().ok_or("there is no broker")?.kill();
                Ok("broker".to_owned())
            }
            Kind::KillDatabase => {
                database?.kill();
                Ok("database".to_owned())
            }
            Kind::LostAnswers => database?.lose_answers().map(|()| "database".to_owned()),
            _ => Err("it is no fault of a server".to_owned()),
        }
    }

    fn end(&self, kind: Kind) -> Result<(), String> {
        match kind {
            Kind::KillBroker => {
                let starts = |_| self.broker.as_ref()?.starts_again().then_some(());
                (0..BROKER_STARTS).find_map(starts).ok_or("the broker does not start again")?;
            }
            Kind::KillDatabase => self.database.iter().for_each(|database| database.start_again()),
            Kind::LostAnswers => self.database.iter().for_each(|database| database.answer_again()),
            _ => self.store.iter().for_each(|store| store.always(&Fault::None)),
        }
        Ok(())
    }

    fn checkpoints(&self) -> Option<PathBuf> {
        self.store.as_ref().map(BrokenStore::objects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_scenarios_can_be_read() {
        for suite in ["scenarios/smoke", "scenarios/nightly", "scenarios/figures"] {
            let scenarios = super::scenarios(Path::new(suite)).expect("a suite");
            scenarios.iter().for_each(|scenario| _ = workload(scenario).expect("a workload"));
        }
        let one = super::scenarios(Path::new("scenarios/smoke/network")).expect("one of a suite");
        assert_eq!(one.len(), 1);
        assert!(super::scenarios(Path::new("scenarios/none")).is_err());
    }

    #[test]
    fn short_and_long_form_have_every_kind_of_fault() {
        for suite in ["scenarios/smoke", "scenarios/nightly"] {
            let scenarios = super::scenarios(Path::new(suite)).expect("a suite");
            let mut kinds: Vec<Kind> =
                scenarios.iter().flat_map(|scenario| scenario.kinds().expect("kinds")).collect();
            kinds.sort();
            kinds.dedup();
            assert_eq!(kinds, Kind::ALL, "{suite}");
        }
    }
}
