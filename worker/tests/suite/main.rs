//! The worker with a scripted coordinator. One program, because each takes long to build.

mod jobs;
mod sources;
mod support;
mod unaligned;
mod unread;
