//! One site: a cluster, and the S3 server with its checkpoints.

use std::net::SocketAddr;

use anyhow::anyhow;
use tokio::runtime::Runtime;
use weir_testkit::s3_server::{BUCKET, S3Server};

use crate::cluster::{Cluster, Layout};
use crate::database::PASSWORDS;
use crate::ground::Machine;
use crate::run::Plan;

pub struct Site {
    pub cluster: Cluster,
    store: S3Server,
}

impl Site {
    /// Starts the cluster, which reaches the bucket of copies at `copies`.
    pub fn start(
        name: &str,
        store: S3Server,
        copies: SocketAddr,
        (plan, machine): (&Plan<'_>, &Machine),
    ) -> anyhow::Result<Site> {
        let (scenario, directory) = (plan.scenario, plan.directory.join("data").join(name));
        std::fs::create_dir_all(&directory)?;
        let server = |address| format!("s3.endpoint=http://{address};s3.path-style-access=true");
        let standby = format!("site={name};dir=s3://{BUCKET}/copies;oldest-release=0.3;{}", server(copies));
        let defaults =
            format!("execution.checkpointing.dir=s3://{BUCKET}/{name};{}", server(store.address()));
        let own = [("WEIR_STANDBY", &*standby), ("WEIR_JOB_DEFAULTS", &defaults), PASSWORDS[0]];
        let own = own.into_iter().chain(plan.bug.as_deref().map(|bug| (weir_core::planted::VARIABLE, bug)));
        let mut environment = store.environment();
        environment.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let layout = Layout {
            program: weir_tests::weir(),
            arguments: Vec::new(),
            coordinators: scenario.coordinators,
            workers: scenario.workers,
            slots: scenario.slots,
            lease: scenario.lease()?,
            memory: scenario.memory.clone(),
            environment,
            has_own_clocks: false,
            old_program: None,
        };
        Ok(Site { cluster: Cluster::start(layout, machine, (&directory, plan.seed))?, store })
    }

    /// Runs a command of `weir` there.
    pub fn run(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = self.cluster.weir(None);
        command.args(arguments).args(["-m", &self.cluster.coordinators()]);
        let output = weir_tests::run(command);
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(said) } else { Err(anyhow!("`weir {}` fails: {said}", arguments[0])) }
    }

    /// Kills all its processes.
    pub fn kill(&mut self) {
        (0..self.cluster.nodes.len()).for_each(|node| self.cluster.kill(node));
        self.store.kill();
    }

    /// Starts them again on their data.
    pub fn come_back(&mut self, runtime: &Runtime) -> anyhow::Result<()> {
        runtime.block_on(self.store.start_again());
        self.cluster.nodes.iter_mut().for_each(|node| node.is_held = false);
        self.cluster.tend()
    }
}
