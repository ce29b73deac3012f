//! Records which task was running when a signal kills the process. Without this record no one knows which job
//! killed a worker. A chain of 950 operators once overflowed its stack. Its job was deployed on the next
//! worker and killed that too, and so on, together with all other jobs on these workers.
//!
//! The binary calls [`write_crashes`]. From then on the handler of a fatal signal appends one line to the
//! file `crashes` in the data directory. The next process on that directory reports the lines to the
//! coordinator, which counts them (`killers.rs` there), and empties the file. SIGKILL runs no handler: a
//! worker that is killed for using too much memory leaves no record.
//!
//! A signal handler must not allocate or lock. So the line of a task is prepared at its deployment, and a
//! thread points to the line of the task that it polls. The handler only copies and writes bytes. Then the
//! previous handler runs: that of Rust, which reports a stack overflow, or none, and the process ends.

use std::cell::Cell;
use std::fs::File;
use std::future::{Future, poll_fn};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction};
use weir_core::{FencingToken, JobId};
use weir_proto::v1;

use crate::task_key::TaskKey;

/// The signals of invalid memory accesses, invalid instructions, stack overflows and aborts.
const SIGNALS: [Signal; 5] =
    [Signal::SIGSEGV, Signal::SIGBUS, Signal::SIGILL, Signal::SIGFPE, Signal::SIGABRT];
/// Name of the file in the data directory.
const FILE_NAME: &str = "crashes";
/// Start of each line, with the version of the format. Then follow, as numbers, the signal, the job, term and
/// number of its attempt, vertex and subtask, and for people the name of the vertex.
const MARK: &str = "weir-crash 1 ";
/// Longest line. Longer names of vertices are cut.
const LINE_BYTES_MAX: usize = 400;
const NAME_BYTES_MAX: usize = 200;
/// Most crashes that are reported; older ones are ignored.
const CRASHES_MAX: usize = 64;

/// The prepared line of a task.
struct TaskLabel(String);

thread_local! {
    /// The task that this thread is polling, or null. It is constant at first and has no destructor, so that
    /// a handler can read it at any time.
    static RUNNING: Cell<*const TaskLabel> = const { Cell::new(std::ptr::null()) };
}

struct Handlers {
    crashes: File,
    /// Standard error, for people who read the log.
    stderr: File,
    /// The previous handlers of the signals.
    before: Vec<(Signal, SigAction)>,
}

static HANDLERS: OnceLock<Handlers> = OnceLock::new();
/// A stack overflow is a SIGSEGV, and then the SIGABRT of Rust's handler: one crash.
static HAS_CRASHED: AtomicBool = AtomicBool::new(false);

/// Makes fatal signals of this process write a line to a file in `data_dir`. Only the first call has an
/// effect.
///
/// **Errors**: the directory cannot be written to.
pub fn write_crashes(data_dir: &Path) -> io::Result<()> {
    if HANDLERS.get().is_some() {
        return Ok(());
    }
    weir_durable::create_private_directory(data_dir)?;
    let crashes = File::options().create(true).append(true).mode(0o600).open(data_dir.join(FILE_NAME))?;
    let stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    // On a stack of its own, which Rust gives to every thread: that of the task may be used up.
    let action = SigAction::new(SigHandler::Handler(on_fatal_signal), SaFlags::SA_ONSTACK, SigSet::empty());
    let mut before = Vec::new();
    for signal in SIGNALS {
        before.push((signal, take_signal(signal, &action)?));
    }
    // A signal that arrives before this line ends the process without a record.
    let _ = HANDLERS.set(Handlers { crashes, stderr, before });
    Ok(())
}

/// Moves the crashes of a worker that has ended, in `from`, to those that the worker in `to` will report.
///
/// **Errors**: a file that cannot be read or written.
pub fn take_over(from: &Path, to: &Path) -> io::Result<()> {
    match std::fs::read(from.join(FILE_NAME)) {
        Ok(lines) if lines.is_empty() => Ok(()),
        Ok(lines) => {
            File::options().create(true).append(true).mode(0o600).open(to.join(FILE_NAME))?.write_all(&lines)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Sets the handler of a signal. Returns the previous one.
#[allow(unsafe_code, reason = "to take a signal is unsafe because of what its handler may do")]
fn take_signal(signal: Signal, action: &SigAction) -> io::Result<SigAction> {
    // SAFETY: the action is that of `on_fatal_signal`, which only reads what is constant by then, calls
    // `write`, `sigaction` and `raise`, and neither allocates nor locks; or one that another part of the
    // process has installed, given back.
    Ok(unsafe { sigaction(signal, action) }?)
}

extern "C" fn on_fatal_signal(signal: i32) {
    let Ok(signal) = Signal::try_from(signal) else { return };
    let handlers = HANDLERS.get();
    if let Some(handlers) = handlers
        && !HAS_CRASHED.swap(true, Ordering::Relaxed)
    {
        write_line(signal, handlers);
    }
    let before = handlers.and_then(|handlers| handlers.before.iter().find(|(of, _)| *of == signal));
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    let before = before.map_or(default, |(_, action)| *action);
    if take_signal(signal, &before).is_err() {
        std::process::abort();
    }
    // A fault happens again when this handler returns. A signal that was sent does not.
    if matches!(before.handler(), SigHandler::SigDfl) {
        let _ = raise(signal);
    }
}

#[allow(unsafe_code, reason = "the thread points to what it is polling")]
fn write_line(signal: Signal, handlers: &Handlers) {
    let running = RUNNING.get();
    // SAFETY: the pointer is null or that of a `PollGuard`, which borrows the label until it has set the
    // pointer back. This handler runs on top of that borrow, on the same thread.
    let Some(TaskLabel(task)) = (unsafe { running.as_ref() }) else { return };
    let mut line = [0; LINE_BYTES_MAX];
    let mut rest = &mut line[..];
    if writeln!(rest, "{MARK}{} {task}", signal as i32).is_ok() {
        let left = rest.len();
        let line = &line[..LINE_BYTES_MAX - left];
        // Errors cannot be reported any more.
        let _ = (&handlers.crashes).write(line);
        let _ = (&handlers.stderr)
            .write(b"a task ends this process; signal, job, term, attempt, vertex, subtask, name:\n");
        let _ = (&handlers.stderr).write(line);
    }
}

/// While it exists, its thread points to the label.
struct PollGuard<'a> {
    before: *const TaskLabel,
    _label: &'a TaskLabel,
}

impl<'a> PollGuard<'a> {
    fn begin(label: &'a TaskLabel) -> Self {
        PollGuard { before: RUNNING.replace(label), _label: label }
    }
}

impl Drop for PollGuard<'_> {
    fn drop(&mut self) {
        RUNNING.set(self.before);
    }
}

/// Runs a task so that a crash names it. `vertex` is the name of its vertex.
pub(crate) fn with_crash_label<F: Future>(
    (job, attempt): (JobId, FencingToken),
    (task, vertex): (TaskKey, &str),
    running: F,
) -> impl Future<Output = F::Output> + use<F> {
    let label = label((job, attempt), (task, vertex));
    let mut running = Box::pin(running);
    poll_fn(move |context| {
        let _polling = PollGuard::begin(&label);
        running.as_mut().poll(context)
    })
}

fn label((job, attempt): (JobId, FencingToken), (task, vertex): (TaskKey, &str)) -> TaskLabel {
    let end = vertex.floor_char_boundary(NAME_BYTES_MAX);
    let name: String =
        vertex[..end].chars().map(|character| if character.is_control() { ' ' } else { character }).collect();
    let (vertex, subtask) = (task.vertex, task.subtask);
    TaskLabel(format!("{job} {} {} {vertex} {subtask} {name}", attempt.term, attempt.attempt))
}

/// The crashes of earlier processes in a data directory.
#[derive(Debug)]
pub(crate) struct CrashReports {
    path: PathBuf,
}

impl CrashReports {
    /// The crashes in `data_dir`.
    pub(crate) fn of(data_dir: &Path) -> Self {
        CrashReports { path: data_dir.join(FILE_NAME) }
    }

    /// Reads the crashes. An invalid line is logged and not counted.
    pub(crate) fn read(&self) -> Vec<v1::TaskCrash> {
        let text = match std::fs::read(&self.path) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Vec::new(),
            Err(error) => {
                tracing::warn!(
                    "cannot read the crashes of earlier processes, {}: {error}",
                    self.path.display()
                );
                return Vec::new();
            }
        };
        let lines: Vec<&str> = text.lines().collect();
        let newest = &lines[lines.len().saturating_sub(CRASHES_MAX)..];
        let read = newest.iter().filter_map(|line| {
            let crash = parse(line);
            match &crash {
                Some(_) => tracing::error!("a task crashed an earlier worker process: {line}"),
                None => tracing::warn!("invalid line in {}: {line}", self.path.display()),
            }
            crash
        });
        read.collect()
    }

    /// Empties the file, after the coordinator has taken the crashes.
    pub(crate) fn forget(&self) {
        let emptied = File::options().write(true).open(&self.path).and_then(|file| file.set_len(0));
        if let Err(error) = emptied {
            // They are reported again. The coordinator counts each attempt once.
            tracing::warn!("cannot empty {}: {error}", self.path.display());
        }
    }
}

fn parse(line: &str) -> Option<v1::TaskCrash> {
    let mut fields = line.strip_prefix(MARK)?.splitn(7, ' ');
    let signal = fields.next()?.parse().ok()?;
    let job: JobId = fields.next()?.parse().ok()?;
    let (term, attempt) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    let (vertex_id, subtask_index) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    let token = v1::FencingToken { job_id: job.to_string(), term, attempt, region_attempt: 0 };
    Some(v1::TaskCrash { token: Some(token), task: Some(v1::TaskId { vertex_id, subtask_index }), signal })
}

#[cfg(test)]
mod tests {
    use weir_core::{AttemptNumber, SubtaskIndex, VertexId};

    use super::*;

    const TASK: TaskKey = TaskKey { vertex: VertexId(2), subtask: SubtaskIndex(1) };
    const ATTEMPT: FencingToken = FencingToken { term: 7, attempt: AttemptNumber(3) };

    #[test]
    fn line_of_a_task_is_read_back() {
        let directory = tempfile::tempdir().expect("a directory");
        let reports = CrashReports::of(directory.path());
        assert_eq!(reports.read(), [], "nothing has happened yet");
        let TaskLabel(task) = label((JobId(10), ATTEMPT), (TASK, &format!("a -> b\nc{}", "ü".repeat(200))));
        let line = format!("{MARK}11 {task}\n");
        assert!(line.len() <= LINE_BYTES_MAX, "{line}");
        std::fs::write(directory.path().join(FILE_NAME), format!("{line}torn\n{MARK}6 x"))
            .expect("write the file");
        let token =
            v1::FencingToken { job_id: JobId(10).to_string(), term: 7, attempt: 3, region_attempt: 0 };
        let task = v1::TaskId { vertex_id: 2, subtask_index: 1 };
        assert_eq!(reports.read(), [v1::TaskCrash { token: Some(token), task: Some(task), signal: 11 }]);
        reports.forget();
        assert_eq!(reports.read(), []);
    }

    #[tokio::test]
    async fn thread_points_to_its_task_only_while_it_polls() {
        assert!(RUNNING.get().is_null());
        let task = async {
            let inner = RUNNING.get();
            tokio::task::yield_now().await;
            (inner.is_null(), RUNNING.get() == inner)
        };
        let seen = with_crash_label((JobId(10), ATTEMPT), (TASK, "a"), task).await;
        assert_eq!(seen, (false, true));
        assert!(RUNNING.get().is_null());
    }
}
