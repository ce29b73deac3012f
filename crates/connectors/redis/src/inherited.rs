//! The counts of removals that no subtask can repeat (pure): those of jobs before a savepoint, and of
//! subtasks that a rescale has removed. Their counts stay in Redis, and one that has gone back shows that
//! deleted entries are there again.

use weir_core::Value;

/// How many are kept. Data from before the oldest is hardly ever restored.
pub const INHERITED_MAX: usize = 512;

/// How many removals a subtask had made at its last checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inherited {
    /// `weir:JOB:SINK`.
    pub home: String,
    pub subtask: u32,
    pub count: u64,
}

impl Inherited {
    /// Its form in checkpoints: `<subtask> <count> <home>`.
    pub fn save(&self) -> Value {
        format!("{} {} {}", self.subtask, self.count, self.home).as_str().into()
    }

    /// Reads what [`Inherited::save`] gave.
    pub fn read(saved: &Value) -> Option<Inherited> {
        let (subtask, rest) = saved.as_text()?.split_once(' ')?;
        let (count, home) = rest.split_once(' ')?;
        Some(Inherited { home: home.to_owned(), subtask: subtask.parse().ok()?, count: count.parse().ok()? })
    }
}

/// The key in which Redis counts the removals of the sink with this home.
pub fn tally(home: &str) -> String {
    format!("weir:removals:{}", home.strip_prefix("weir:").unwrap_or(home))
}
