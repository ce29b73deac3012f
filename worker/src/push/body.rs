//! Decodes the body of a request into rows: all of them, or none (pure).

use arrow_array::{Array, ArrayRef, RecordBatch};
use tonic::Status;
use weir_connector_api::json_rows::write_value;
use weir_connector_api::text::TextColumn;
use weir_formats::{BadText, Decode, DecodePosition};

use super::settings::PushSettings;

/// Most rows of a request. They are one batch, and a few bytes can stand for a wide row of nulls.
pub(super) const ROWS_MAX: usize = 10_000;

/// The rows of a body, which has an array of objects, or objects with white space between them.
///
/// **Errors**: the refusal, with the first bad row.
pub(super) fn decode(settings: &mut PushSettings, body: &[u8]) -> Result<RecordBatch, Status> {
    // Windows tools begin UTF-8 with a byte order mark.
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii();
    // Lines need no copy. If they fail, they may be one object that is spread over several.
    let as_lines = if body.starts_with(b"{") { decode_lines(settings, body)?.ok() } else { None };
    let rows = match as_lines {
        Some(rows) => rows,
        None => decode_lines(settings, &into_lines(body)?)?
            .map_err(|bad| bad_row(bad.position.lines as usize, &bad.message))?,
    };
    if let Some(id) = settings.id
        && rows.column(id).null_count() > 0
        && let Some(row) = (0..rows.num_rows()).find(|row| rows.column(id).is_null(*row))
    {
        let name = settings.schema.field(id).name();
        return Err(bad_row(row, &format!("column '{name}' is the id, and must have a value")));
    }
    Ok(rows)
}

/// The ids of a column as JSON, which is how a request and its reply find each other.
pub(super) fn ids_as_json(ids: &ArrayRef) -> Result<Vec<String>, arrow_schema::ArrowError> {
    let column = TextColumn::new(ids)?;
    let id = |row| {
        let mut json = Vec::new();
        write_value(&column, row, &mut json);
        String::from_utf8_lossy(&json).into_owned()
    };
    Ok((0..ids.len()).map(id).collect())
}

fn bad_row(index: usize, reason: &str) -> Status {
    Status::invalid_argument(format!("row {}: {reason}; no row of the request was taken", index + 1))
}

/// The rows, or the first bad line.
fn decode_lines(settings: &mut PushSettings, lines: &[u8]) -> Result<Result<RecordBatch, BadText>, Status> {
    let mut bad = Vec::new();
    let decoded = settings.decoder.decode(lines, &mut DecodePosition::default(), ROWS_MAX + 1, &mut bad);
    // In any case, so that no row is left for the next request.
    let rows = decoded.and(settings.decoder.take()).map_err(|error| Status::internal(error.message))?;
    match bad.into_iter().next() {
        Some(first) => Ok(Err(first)),
        None if rows.num_rows() > ROWS_MAX => {
            Err(Status::out_of_range(format!("a request has at most {ROWS_MAX} rows: send them in several")))
        }
        None => Ok(Ok(rows)),
    }
}

/// Puts each object on a line of its own. The decoder checks what is within them.
fn into_lines(body: &[u8]) -> Result<Vec<u8>, Status> {
    let (is_array, mut rest) = match body {
        [] => return Err(Status::invalid_argument("the body is empty: send rows as JSON")),
        [b'[', items @ .., b']'] => (true, items.trim_ascii()),
        [b'[', ..] => return Err(Status::invalid_argument("the body's array does not end with ']'")),
        _ => (false, body),
    };
    let mut lines = Vec::with_capacity(body.len() + 1);
    let mut row = 0;
    while !rest.is_empty() {
        if is_array && row > 0 {
            let after_comma =
                rest.strip_prefix(b",").ok_or_else(|| bad_row(row, "expected a comma before it"))?;
            rest = after_comma.trim_ascii_start();
        }
        let (object, after) = rest.split_at(object_len(rest).map_err(|reason| bad_row(row, reason))?);
        // Not a blank, which would heal a text that has a line end.
        lines.extend(object.iter().map(|byte| if *byte == b'\n' { b'\r' } else { *byte }));
        lines.push(b'\n');
        rest = after.trim_ascii_start();
        row += 1;
    }
    Ok(lines)
}

/// The length of the object that `bytes` begin with.
fn object_len(bytes: &[u8]) -> Result<usize, &'static str> {
    if !bytes.starts_with(b"{") {
        return Err("expected a JSON object");
    }
    let mut depth = 0_usize;
    let mut rest = bytes.iter();
    while let Some(byte) = rest.next() {
        match byte {
            b'{' => depth += 1,
            b'}' if depth == 1 => return Ok(bytes.len() - rest.len()),
            b'}' => depth -= 1,
            b'"' => {
                while rest.find(|byte| matches!(byte, b'"' | b'\\')) == Some(&b'\\') {
                    rest.next();
                }
            }
            _ => {}
        }
    }
    Err("the object does not end")
}
