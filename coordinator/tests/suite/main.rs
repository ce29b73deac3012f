//! The coordinator with scripted workers and users. One program, because each takes long to build.

mod adoption;
mod checkpoints;
mod detached_watermark;
mod discovery;
mod doors;
mod drains;
mod error_budget;
mod events;
mod fast_sinks;
mod feature_level;
mod jobs;
mod killers;
mod promises;
mod rejections;
mod savepoints;
mod scaling;
mod sink_slots;
mod support;
