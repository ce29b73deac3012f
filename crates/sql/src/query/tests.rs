//! Snapshots of plans, of the jobs that they become, and of refusals.
