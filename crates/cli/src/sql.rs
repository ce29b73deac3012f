//! `weir sql`: runs scripts, or statements that a person types. They are planned in this process, and their
//! jobs are submitted like any other. `lib.rs` calls [`run`]. It must not know what a statement means.

pub mod arguments;
mod catalog;
mod cells;
mod cluster;
pub mod diff;
mod editor;
mod grid;
pub(crate) mod planning;
mod query;
mod shell;
mod transcript;
mod view;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::Path;

use anyhow::{Context, bail};
use weir_client::{documents, jobs, stop};
use weir_sql::{JobCommand, PreparedJob, Session, SessionSettings, Step};

use self::arguments::SqlOptions;
pub(crate) use self::catalog::{cluster_catalog, new_session};
use self::cluster::SqlCluster;
pub(crate) use self::transcript::Transcript;
use crate::arguments::{RestoreOptions, Target};
use crate::job_file::{JobText, Language};
use crate::output::{RefusedJob, line, warning};
use crate::run::{MAY_BE_ACCEPTED, OnSignal, follow_leaders, print_outcome};
use crate::signals::Signals;
use crate::{check, job_file};

/// `weir sql` with a script, or a shell.
///
/// **Errors**: a script was refused, or one of its jobs did not finish.
pub async fn run(options: SqlOptions) -> anyhow::Result<()> {
    let script = input(&options)?;
    run_input(options, script).await
}

/// What the options say to run; `None` for a shell.
pub(crate) fn input(options: &SqlOptions) -> anyhow::Result<Option<JobText>> {
    let path = match (&options.file, &options.execute) {
        (Some(file), _) => file.as_path(),
        (None, Some(text)) => {
            let name = "-e".to_owned();
            let text = text.clone();
            return Ok(Some(JobText { name, text, language: Language::Sql, is_of_program: false }));
        }
        (None, None) if std::io::stdin().is_terminal() => return Ok(None),
        (None, None) => Path::new("-"),
    };
    if path.extension().is_none() && path.to_string_lossy().contains(' ') && !path.exists() {
        bail!("there is no such file; to run statements from the command line, write -e before them");
    }
    JobText::of_job(path, Language::Sql, &options.definitions).map(Some)
}

/// Runs a script that is read already; without one, a shell.
pub(crate) async fn run_input(options: SqlOptions, script: Option<JobText>) -> anyhow::Result<()> {
    let script = script.map(JobText::into_script).transpose()?;
    if script.is_none() && options.restore.from_savepoint.is_some() {
        bail!("a savepoint belongs to the job of a script: name that with -f");
    }
    let init = options.init.as_deref().map(read).transpose()?;
    check_definitions(&options.definitions, init.as_ref(), script.as_ref())?;
    let mut runner = Runner::new(options)?;
    let result = runner.run_all(init, script).await;
    let stopped = runner.cluster.stop().await;
    result.and(stopped)
}

/// `weir validate` with a script: plans it, and carries nothing out.
pub(crate) async fn validate(options: SqlOptions, script: JobText) -> anyhow::Result<()> {
    let script = script.into_script()?;
    check_definitions(&options.definitions, None, Some(&script))?;
    let (name, text) = script;
    let mut runner = Runner::new(options)?;
    let numbered = runner.transcript.add(&name, &text);
    let steps = runner.prepare(numbered).await?;
    steps.iter().flat_map(|step| runner.transcript.warnings_of(step)).for_each(|text| warning(&text));
    let count = steps.iter().filter(|step| matches!(step, Step::Insert(_) | Step::Select(..))).count();
    let jobs = if count == 1 { "job" } else { "jobs" };
    line(&format!("'{name}' is a valid script with {count} {jobs}. Nothing was started."));
    Ok(())
}

/// The name and the text of a script that declares tables; `-` is standard input.
fn read(file: &Path) -> anyhow::Result<(String, String)> {
    JobText::read(file, Language::Sql)?.into_script()
}

/// Refuses a key that is misspelled. Other names that no script has bring only a warning, since the same
/// parameters may serve many scripts; and none in a shell, whose statements are still to come.
pub(crate) fn check_definitions(
    definitions: &[(String, String)],
    init: Option<&(String, String)>,
    script: Option<&(String, String)>,
) -> anyhow::Result<()> {
    let texts: Vec<&str> = init.into_iter().chain(script).map(|(_, text)| text.as_str()).collect();
    for problem in definitions.iter().filter_map(|(name, _)| SessionSettings::unused_parameter(name, &texts))
    {
        if problem.nearest.is_some() {
            bail!("-D {problem}");
        } else if script.is_some() {
            warning(&format!("warning: -D {problem}"));
        }
    }
    Ok(())
}

/// What an insert starts from. The flags win over the keys of its session.
fn restore_of(job: &PreparedJob, flags: &RestoreOptions) -> RestoreOptions {
    RestoreOptions {
        from_savepoint: flags.from_savepoint.as_deref().or(job.settings.restore_path()).map(str::to_owned),
        allow_non_restored_state: flags.allow_non_restored_state || job.settings.ignores_unclaimed_state(),
    }
}

/// One session, and the cluster that runs its jobs.
struct Runner {
    options: SqlOptions,
    session: Session,
    parameters: BTreeMap<String, String>,
    transcript: Transcript,
    cluster: SqlCluster,
    signals: Signals,
    /// Whether a person types the statements.
    is_shell: bool,
    /// Jobs that were started and do not end by themselves.
    unbounded: Vec<String>,
}

impl Runner {
    fn new(options: SqlOptions) -> anyhow::Result<Runner> {
        Ok(Runner {
            session: new_session(options.coordinator.clone()),
            parameters: job_file::definitions(&options.definitions, options.parallelism)?,
            transcript: Transcript::default(),
            cluster: SqlCluster::new(&options),
            signals: Signals::listen()?,
            is_shell: false,
            unbounded: Vec::new(),
            options,
        })
    }

    async fn run_all(
        &mut self,
        init: Option<(String, String)>,
        script: Option<(String, String)>,
    ) -> anyhow::Result<()> {
        if let Some((name, text)) = init {
            self.run_script(&name, &text, &RestoreOptions::default()).await?;
        }
        let Some((name, text)) = script else { return shell::run(self).await };
        let restore = self.options.restore.clone();
        self.run_script(&name, &text, &restore).await?;
        for job_id in std::mem::take(&mut self.unbounded) {
            self.follow(&job_id, &[]).await?;
        }
        Ok(())
    }

    /// Checks all statements of a script, and then carries them out in their order.
    async fn run_script(&mut self, name: &str, text: &str, restore: &RestoreOptions) -> anyhow::Result<()> {
        let script = self.transcript.add(name, text);
        let check = |steps: &[Step]| {
            let inserts = steps.iter().filter(|step| matches!(step, Step::Insert(_))).count();
            if restore.from_savepoint.is_some() && inserts != 1 {
                bail!("a savepoint belongs to one INSERT or STATEMENT SET, and '{name}' has {inserts}");
            }
            Ok(())
        };
        let steps = self.declare(&script, check).await?;
        let changes = if self.options.check { Vec::new() } else { self.session.take_outside_changes() };
        for (index, step) in steps.into_iter().enumerate() {
            for change in changes.iter().filter(|change| change.step == index) {
                self.change_outside(change).await?;
            }
            match step {
                Step::Done(ref text, _) => {
                    if self.is_shell {
                        line(text);
                    }
                    self.transcript.warnings_of(&step).iter().for_each(|text| warning(text));
                }
                Step::Text(text) => line(&text),
                Step::Rows { columns, rows } => line(&grid::table(&columns, &rows)),
                Step::Insert(job) if self.options.check && restore.from_savepoint.is_some() => {
                    self.check(&job, &restore_of(&job, restore)).await?;
                }
                Step::Insert(_) | Step::Select(..) | Step::Command(..) if self.options.check => {}
                Step::Command(command, _) => self.command(command).await?,
                Step::Insert(job) => self.insert(job, restore).await?,
                Step::Select(mut job, result) => {
                    let view = view::View::new(&job, &result)?;
                    job.send_result(&result, weir_proto::RESULT_SINK);
                    let job_id = self.submit(&job, &RestoreOptions::default()).await?;
                    let address = self.cluster.address().await?;
                    query::show(&address, &job_id, view, &job.sampled_files, &mut self.signals).await?;
                }
            }
        }
        Ok(())
    }

    async fn command(&mut self, command: JobCommand) -> anyhow::Result<()> {
        let coordinator = self.cluster.address().await?;
        let JobCommand::Stop { job, savepoint_directory, drain } = command else {
            return crate::client::list(&Target { coordinator }).await;
        };
        let directory = match savepoint_directory {
            Some(directory) if !directory.is_empty() => Some(jobs::absolute_directory(&directory)?),
            of_job => of_job,
        };
        let mut client = crate::client::connect(&coordinator).await?;
        let job_id = jobs::find(&mut client, &job).await?;
        let stopping = stop::stop_job(&mut client, &job_id, directory, drain);
        match self.signals.unless("the stop, which may go on", stopping).await?? {
            Some(path) if self.cluster.removes(&path) => line(&format!(
                "Savepoint completed. Path: {path}\nIt is removed when this command ends. To keep the state \
                 of a job, SET 'execution.checkpointing.savepoint-dir' and stop it WITH SAVEPOINT."
            )),
            Some(path) => line(&format!("Savepoint completed. Path: {path}")),
            None => line(&format!("Job {job_id} has stopped without a savepoint.")),
        }
        self.unbounded.retain(|started| *started != job_id);
        Ok(())
    }

    /// Plans a script on another thread, so that a signal need not wait for it.
    async fn prepare(&mut self, script: String) -> anyhow::Result<Vec<Step>> {
        self.read_catalog(&script).await?;
        let (mut session, parameters) = (self.session.clone(), self.parameters.clone());
        let planning = tokio::task::spawn_blocking(move || {
            let steps = session.prepare(&script, &parameters, &crate::engine().local_catalog());
            (session, steps)
        });
        let steps;
        (self.session, steps) =
            self.signals.unless("planning", planning).await?.context("plan the script")?;
        steps.map_err(|problems| self.transcript.refusal(&problems))
    }

    async fn submit(&mut self, job: &PreparedJob, restore: &RestoreOptions) -> anyhow::Result<String> {
        for problem in &job.warnings {
            warning(&self.transcript.warning(problem));
        }
        let submitting = self.cluster.submit(&job.job, restore);
        let submitted = match (self.is_shell, &self.options.coordinator) {
            // The shell goes on, and would not know of a job that has started after all.
            (true, _) => submitting.await,
            (false, None) => self.signals.unless("the submission", submitting).await?,
            (false, Some(_)) => {
                self.signals.unless(&format!("the submission; {MAY_BE_ACCEPTED}"), submitting).await?
            }
        };
        if let (Ok(job_id), Some(script)) = (&submitted, job.script())
            && (self.options.coordinator.is_some() || self.options.http.is_some())
        {
            documents::attach(&self.cluster.address().await?, job_id, documents::of_script(script)).await;
        }
        submitted.map_err(|error| match error.downcast::<RefusedJob>() {
            Ok(refused) => {
                let problems: Vec<_> = refused.problems.iter().map(|problem| job.placed(problem)).collect();
                self.transcript.refusal(&problems)
            }
            Err(error) => error,
        })
    }

    /// Shows what would become of the state of each step.
    async fn check(&mut self, job: &PreparedJob, restore: &RestoreOptions) -> anyhow::Result<()> {
        let address = self.cluster.address().await?;
        let place = |uid: &str| self.transcript.place(job.position(uid)).map_or("-".to_owned(), |at| at.0);
        let checking = check::show(&job.job, restore, &address, Some(&place));
        let problems = self.signals.unless("the check", checking).await??;
        let problems: Vec<_> = problems.iter().map(|problem| job.placed(problem)).collect();
        if problems.is_empty() { Ok(()) } else { Err(self.transcript.refusal(&problems)) }
    }

    /// Starts a job. The next statement waits for it if it ends by itself, since it may read its output.
    async fn insert(&mut self, job: PreparedJob, restore: &RestoreOptions) -> anyhow::Result<()> {
        let job_id = self.submit(&job, &restore_of(&job, restore)).await?;
        let is_sync = job.settings.get("table.dml-sync").map(|value| value.eq_ignore_ascii_case("true"));
        let waits = is_sync.unwrap_or(job.is_bounded);
        if self.options.coordinator.is_some() || (self.is_shell && !waits) {
            line(&format!("Job has been submitted with JobID {job_id}"));
        }
        match (self.options.detached, waits) {
            (true, _) => {}
            (false, true) => self.follow(&job_id, &job.sampled_files).await?,
            (false, false) => self.unbounded.push(job_id),
        }
        Ok(())
    }

    /// Waits for a job. The types of `sampled_files` were guessed.
    ///
    /// **Errors**: the job did not finish.
    async fn follow(&mut self, job_id: &str, sampled_files: &[String]) -> anyhow::Result<()> {
        let outlives_script = self.options.coordinator.is_some() && !self.is_shell;
        let on_signal = if outlives_script { OnSignal::Leave } else { OnSignal::Cancel };
        let address = self.cluster.address().await?;
        let client = crate::client::connect(&address).await?;
        let ended = tokio::select! {
            ended = follow_leaders(client, (job_id, &address), &mut self.signals, on_signal) => ended?,
            error = self.cluster.broken() => return Err(error),
        };
        let outcome = print_outcome(&ended, self.options.summary.as_deref());
        query::print_advice_on_types(&ended, sampled_files);
        outcome
    }
}
