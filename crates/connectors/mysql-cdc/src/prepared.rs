//! Looks back in the log for an XA transaction that was prepared before the job's start.

use weir_connector_api::Result;

use crate::gtid::{FILE_START, GtidSet, Place};
use crate::inspect::TableName;
use crate::log::{Entry, Log, Until};
use crate::session::Session;
use crate::settings::SourceSettings;
use crate::statement::{Effect, effect};

/// The log can only be read forwards, so each try begins further back: by so many transactions, or without
/// GTIDs at the start of a file that is so many before the present one.
const DISTANCES: [(u64, u64); 3] = [(1_000, 0), (30_000, 1), (1_000_000, 2)];

/// Whether the log shows that `xid`, which is undecided after `done`, has not written the table.
pub async fn spares(table: &TableName, xid: &str, done: &GtidSet, settings: &SourceSettings) -> Result<bool> {
    for (transactions, files) in DISTANCES {
        let mut session = Session::open(settings).await?;
        let older = match done.place() {
            Some(place) => {
                Place { number: place.number.saturating_sub(files), offset: FILE_START, ..place }.into()
            }
            None => done.without(&done.newest(transactions)),
        };
        let known = older.with(&session.purged(done.naming()).await?);
        // The decision is in the log, so this does not wait.
        let mut log = Log::open(session, &known, Until::ItsEnd).await?;
        // A name can be used again, so only its last use counts.
        let mut is_spared = None;
        let mut is_inside = false;
        loop {
            let writes = match log.next().await? {
                Entry::Begin { gtid, .. } if !done.contains(&gtid) => break,
                Entry::XaStart(name) if name == xid => {
                    (is_spared, is_inside) = (Some(true), true);
                    false
                }
                Entry::Statement { sql, database, .. } => {
                    match sql.strip_suffix(xid) {
                        Some("XA END ") => is_inside = false,
                        Some("XA COMMIT " | "XA ROLLBACK ") => is_spared = None,
                        _ => {}
                    }
                    is_inside && effect(&sql, &database, table) != Effect::None
                }
                Entry::Map(map) => table.is(&map.database_name(), &map.table_name()),
                Entry::Unreadable(_) => return Ok(false),
                _ => false,
            };
            if is_inside && writes {
                is_spared = Some(false);
            }
        }
        if let Some(is_spared) = is_spared {
            return Ok(is_spared);
        }
    }
    Ok(false)
}
