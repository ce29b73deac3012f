//! A change on its way: what is sent for it next, and what the answer means. *Pure*.
//!
//! Every write has a condition that any later write of its document makes false. So a request that comes
//! late, after a timeout or from a publisher that was frozen, changes nothing. Only a sender whose lease
//! lasts goes on after a conflict.

use std::fmt;
use std::io::Write;
use std::sync::Arc;

use serde::Deserialize;
use weir_connector_kit::retry::StatusClass;

use crate::document::{has_wide_number, is_of_other_key, merge};
use crate::piece::{Action, Change};

/// What a status of 400 says if the index is at fault, and not the document.
const FAULTS_OF_SETUP: [&str; 7] = [
    "routing_missing_exception",
    "validation_exception",
    "document_source_missing_exception",
    "illegal_argument_exception: no write index",
    "illegal_argument_exception: only write ops with",
    "illegal_argument_exception: pipeline with id",
    "illegal_argument_exception: _id must be unset",
];

/// What is sent for a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// A new document of this version. The server refuses it if it has or remembers one that is no older.
    Insert(u64),
    /// An empty update, whose answer has the sequence number. It needs no right to read.
    Look,
    /// A new document, even if it was deleted a moment ago.
    Create,
    /// A change of the document with this sequence number and primary term.
    At(u64, u64),
}

/// The answer for one item, or for a whole request.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Answer {
    pub status: u16,
    #[serde(rename = "_seq_no")]
    pub sequence: Option<u64>,
    #[serde(rename = "_primary_term")]
    pub term: Option<u64>,
    pub error: Box<Cause>,
    /// The index behind an alias.
    #[serde(rename = "_index")]
    pub index: Option<String>,
    /// The document, if a look has asked for it.
    #[serde(skip)]
    pub source: Option<Box<[u8]>>,
    /// Whether a read has found a number that the server would round.
    #[serde(skip)]
    pub is_wide: bool,
}

/// An error of the server.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Cause {
    #[serde(rename = "type")]
    pub kind: String,
    pub reason: Option<String>,
    pub index_uuid: Option<String>,
    pub caused_by: Option<Box<Cause>>,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:.500}", self.kind, self.reason.as_deref().unwrap_or_default())?;
        self.caused_by.iter().try_for_each(|cause| write!(f, ": {cause}"))
    }
}

/// Why a change is not made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trouble {
    /// The server is overloaded.
    Busy,
    /// Another try may succeed.
    Passing,
    /// The document is at fault.
    Refused,
    /// Its id belongs to another key.
    SharedId,
    /// A right, the index or the like is missing.
    Setup,
}

impl Answer {
    /// The version after that of a conflict. Only its text tells that of a deleted document.
    pub fn next_version(&self) -> Option<u64> {
        let (_, rest) = self.error.reason.as_ref()?.rsplit_once("current version [")?;
        rest.split(']').next()?.parse::<u64>().ok()?.checked_add(1)
    }

    /// What an error means.
    pub fn trouble(&self) -> Trouble {
        match (StatusClass::of(self.status), self.error.kind.as_str()) {
            // A full disk has the status 429, and must be reported. An index is closed to get an analyzer.
            (_, "cluster_block_exception" | "index_closed_exception") => Trouble::Passing,
            (StatusClass::Throttled, _) => Trouble::Busy,
            (_, "fail_processor_exception") => Trouble::Refused,
            (StatusClass::Unavailable, _) => Trouble::Passing,
            _ if self.status == 413 => Trouble::Refused,
            _ if self.status == 400 => {
                let said = self.error.to_string();
                let is_of_setup = FAULTS_OF_SETUP.iter().any(|fault| said.starts_with(fault));
                if is_of_setup { Trouble::Setup } else { Trouble::Refused }
            }
            _ => Trouble::Setup,
        }
    }
}

/// A change and its next step.
pub struct Item<'a> {
    pub change: Change<'a>,
    pub step: Step,
    /// How often its condition was false.
    pub conflicts: u32,
    /// The step for a document that is missing.
    pub if_missing: Step,
    /// The document of the last look with this change, if the server must not merge it.
    pub merged: Option<Vec<u8>>,
    /// The pinned index of its alias.
    pub behind: Option<Arc<str>>,
}

impl<'a> Item<'a> {
    /// `expects_old` says whether documents are mostly there already.
    pub fn new(change: Change<'a>, expects_old: bool) -> Item<'a> {
        let step = match change.action {
            Action::Append => Step::Create,
            Action::Upsert if !expects_old => Step::Insert(1),
            _ => Step::Look,
        };
        Item { change, step, conflicts: 0, if_missing: Step::Insert(1), merged: None, behind: None }
    }

    /// Sets the pinned index of its alias. A key is looked for there before it is written, so that a rollover
    /// under way cannot give it a second document.
    pub fn pin(&mut self, index: Arc<str>) {
        self.behind = Some(index);
        if self.change.action == Action::Upsert {
            self.step = Step::Look;
        }
    }

    /// The pinned index and that of an answer, if the change has a key and they differ.
    pub fn strays<'b>(&'b self, answer: &'b Answer) -> Option<(&'b str, &'b str)> {
        let (pinned, found) = self.behind.as_deref().zip(answer.index.as_deref())?;
        // An early error has the alias.
        (self.change.action != Action::Append && found != pinned && found != self.change.index_name())
            .then_some((pinned, found))
    }

    /// Whether its next step asks for the old document.
    pub fn wants_source(&self, merges: bool) -> bool {
        self.step == Step::Look
            && (!self.change.key.is_empty() || merges && self.change.action == Action::Upsert)
    }

    /// Whether a read may take the place of its next step.
    pub fn wants_hint(&self, merges: bool) -> bool {
        self.step == Step::Look && self.change.key.is_empty() && (!merges || self.change.whole.is_empty())
    }

    /// Takes what a read has found, in the place of a look. A replica may lag: then the write has a conflict,
    /// and that a document is missing does not settle a delete.
    pub fn take_hint(&mut self, answer: &Answer) {
        match answer.sequence.zip(answer.term) {
            _ if answer.is_wide
                || self.behind.is_some() && self.behind.as_deref() != answer.index.as_deref() => {}
            _ if self.behind.is_some() && !answer.error.kind.is_empty() => {}
            Some((sequence, term)) => self.step = Step::At(sequence, term),
            None if self.change.action == Action::Upsert => self.step = self.if_missing,
            None => {}
        }
    }

    /// Appends its lines of a bulk request.
    pub fn write(&self, merges: bool, out: &mut Vec<u8>) {
        let Change { action, id, index, document, .. } = self.change;
        let merged = self.merged.as_deref();
        let (verb, body): (&[u8], &[&[u8]]) = match self.step {
            Step::Look if self.wants_source(merges) => (b"update", &[b"{\"doc\":{},\"_source\":true}\n"]),
            Step::Look => (b"update", &[b"{\"doc\":{}}\n"]),
            Step::At(..) if action == Action::Delete => (b"delete", &[]),
            Step::At(..) if merges && merged.is_some() => (b"index", &[merged.unwrap_or(document), b"\n"]),
            Step::At(..) if merges => (b"update", &[b"{\"doc\":", document, b"}\n"]),
            Step::At(..) | Step::Insert(_) => (b"index", &[document, b"\n"]),
            Step::Create => (b"create", &[document, b"\n"]),
        };
        for part in [b"{\"", verb, b"\":{\"_index\":", index, b",\"_id\":", id] {
            out.extend_from_slice(part);
        }
        match self.step {
            Step::Insert(version) => _ = write!(out, r#","version":{version},"version_type":"external""#),
            Step::At(sequence, term) => {
                _ = write!(out, r#","if_seq_no":{sequence},"if_primary_term":{term}"#)
            }
            Step::Look | Step::Create => {}
        }
        out.extend_from_slice(b"}}\n");
        body.iter().for_each(|part| out.extend_from_slice(part));
    }

    /// Takes the answer to its step. Returns whether the change is made.
    pub fn advance(&mut self, answer: &Answer) -> Result<bool, Trouble> {
        let action = self.change.action;
        self.step = match (answer.status, answer.error.kind.as_str()) {
            (200..300, _) if self.step == Step::Look => {
                let (sequence, term) = answer.sequence.zip(answer.term).ok_or(Trouble::Setup)?;
                let old = answer.source.as_deref();
                if old.is_some_and(|old| is_of_other_key(old, self.change.key)) {
                    return if action == Action::Delete { Ok(true) } else { Err(Trouble::SharedId) };
                }
                let Change { document, whole, .. } = self.change;
                self.merged = old
                    .filter(|old| !whole.is_empty() || has_wide_number(old))
                    .map(|old| merge(old, document, whole));
                Step::At(sequence, term)
            }
            (200..300, _) => return Ok(true),
            (404, _) | (_, "invalid_index_name_exception") if action == Action::Delete => return Ok(true),
            (409, _) if action == Action::Append => return Ok(true),
            (409, _) => {
                self.conflicts += 1;
                if matches!(self.step, Step::Insert(_)) {
                    self.if_missing = answer.next_version().map_or(Step::Create, Step::Insert);
                }
                Step::Look
            }
            (404, "document_missing_exception") => self.if_missing,
            _ => return Err(answer.trouble()),
        };
        Ok(false)
    }
}
