//! Looks again at the columns that `infer.rs` has left as text (pure). One may hold numbers or dates beside
//! words like `n/a`. For one that holds mostly numbers and stays text, it says which cell is the cause.

use arrow_array::RecordBatch;
use weir_connector_spec::{Column, SqlType};

use super::infer::{CsvColumns, type_test};
use crate::infer::{TypeEvidence, column};
use crate::notation::{is_open_date, is_usual_null};
use crate::text_columns::{Cell, Placed, TextColumns, is_mostly, quoted, shown, texts};

/// What people write beside a number.
const UNITS: [char; 5] = ['$', '€', '£', '¥', '%'];

/// The excerpt of one file.
#[derive(Debug)]
pub struct CsvSample {
    /// The path that messages name.
    pub path: String,
    /// Its first records, and the later ones that can change a type.
    pub front: Vec<u8>,
    /// What [`CsvColumns::of`] has found in them.
    pub columns: CsvColumns,
}

impl TextColumns {
    /// `columns` are those of all the samples together.
    pub fn of_csv(columns: &[Column], samples: &[CsvSample]) -> TextColumns {
        let mut found = TextColumns::default();
        let texts = columns.iter().filter(|of| of.sql_type == SqlType::String);
        for Column { name, .. } in texts {
            found.add(name, &values(name, samples));
        }
        found.check_decimal_marks(columns, samples);
        found
    }

    fn add(&mut self, name: &str, values: &[Placed<'_>]) {
        let may_be = type_test();
        let mut evidence = TypeEvidence::default();
        values.iter().for_each(|(_, cell)| evidence.add(&cell.text, |of| may_be(&cell.text, of)));
        let sql_type = evidence.sql_type();
        if sql_type.is_numeric() || sql_type.is_temporal() {
            let digits = |cell: &Cell| cell.text.bytes().filter(u8::is_ascii_digit).count();
            if sql_type == SqlType::Double && values.iter().any(|of| digits(of.1) > f64::DIGITS as usize) {
                self.rounded.insert(name.to_owned());
            }
            self.guessed_types.insert(name.to_owned(), sql_type);
            return;
        }
        let is_number = |text: &str| may_be(text.replace(UNITS, "").trim(), &SqlType::Double);
        if !is_mostly(values, is_open_date) && is_mostly(values, is_number) {
            // Postal codes and long ids are meant to be text.
            let is_stray = |text: &str| !may_be(text, &SqlType::Double) && text.parse::<f64>().is_err();
            if let Some(stray) = values.iter().find(|of| is_stray(&of.1.text)) {
                let numbers: Vec<&str> = texts(values).filter(|text| is_number(text)).collect();
                self.doubt_of_stray(name, "number", stray, number_expression(name, &numbers));
            }
        } else {
            self.add_times(name, values);
        }
    }

    /// A job takes the decimal mark from all numeric columns of a file. So a further one must be readable
    /// beside the others, and must not change them, whichever of the guessed ones a query reads.
    fn check_decimal_marks(&mut self, columns: &[Column], samples: &[CsvSample]) {
        let guessed = self.guessed_types.iter().filter(|(_, sql_type)| sql_type.is_numeric());
        let guessed: Vec<Column> = guessed.map(|(name, of)| column(name.clone(), of.clone())).collect();
        let numeric = columns.iter().filter(|of| of.sql_type.is_numeric()).chain(&guessed);
        let has_marks =
            numeric.flat_map(|of| values(&of.name, samples)).any(|of| of.1.text.contains([',', '\'']));
        if guessed.is_empty() || !has_marks {
            return;
        }
        let (mut accepted, mut refused) = (Vec::new(), Vec::new());
        for Column { name, sql_type, .. } in guessed {
            // `1,234` may be whole, until its file shows a decimal comma.
            let tried = [sql_type, SqlType::Double].map(|of| column(name.clone(), of));
            match tried.into_iter().find(|of| keeps_rows(columns, std::slice::from_ref(of), samples)) {
                Some(found) => accepted.push(found),
                None => refused.push(name),
            }
        }
        if !keeps_rows(columns, &accepted, samples) {
            refused.extend(accepted.drain(..).map(|of| of.name));
        }
        self.guessed_types.extend(accepted.into_iter().map(|of| (of.name, of.sql_type)));
        for name in refused {
            self.guessed_types.remove(&name);
            let values = values(&name, samples);
            let Some(open) = values.iter().find(|of| of.1.text.contains([',', '.'])) else { continue };
            let cause = format!("the file's numbers do not settle the decimal mark of {}", shown(open));
            let own = quoted(&name);
            let fix = format!(
                "for a decimal point write TRY_CAST(REPLACE({own}, ',', '') AS DOUBLE), and for a \
                 decimal comma TRY_CAST(REPLACE(REPLACE({own}, '.', ''), ',', '.') AS DOUBLE)"
            );
            self.doubt(&name, &cause, &fix);
        }
    }
}

/// The cells of a column that do not stand for null.
fn values<'a>(name: &str, samples: &'a [CsvSample]) -> Vec<Placed<'a>> {
    let mut found = Vec::new();
    for sample in samples {
        let cells = sample.columns.cells(name).iter().filter(|cell| !is_usual_null(cell.text.as_bytes()));
        found.extend(cells.map(|cell| (sample.path.as_str(), cell)));
    }
    found
}

/// Whether a job reads the same rows with some columns retyped, and the same values in the other columns.
fn keeps_rows(columns: &[Column], retyped: &[Column], samples: &[CsvSample]) -> bool {
    let new_of = |old: &Column| retyped.iter().find(|new| new.name == old.name);
    let changed: Vec<Column> = columns.iter().map(|old| new_of(old).unwrap_or(old).clone()).collect();
    let is_same = |before: &RecordBatch, after: &RecordBatch| {
        let mut kept = (0..columns.len()).filter(|at| new_of(&columns[*at]).is_none());
        before.num_rows() == after.num_rows() && kept.all(|at| before.column(at) == after.column(at))
    };
    samples.iter().all(|sample| {
        let read = |columns: &[Column]| sample.columns.decode(&sample.front, columns);
        matches!((read(columns), read(&changed)), (Ok(before), Ok(after)) if is_same(&before.0, &after.0))
    })
}

/// The SQL that reads all these numbers rightly, if there is a short one.
fn number_expression(name: &str, numbers: &[&str]) -> Option<String> {
    if numbers.iter().all(|text| text.parse::<f64>().is_ok()) {
        return Some(format!("TRY_CAST({} AS DOUBLE)", quoted(name)));
    }
    // Only a point after the last comma shows that commas separate thousands.
    let has_no_decimal_comma = |text: &str| text.rsplit_once(',').is_none_or(|(_, rest)| rest.contains('.'));
    let is_read = |text: &&str| {
        has_no_decimal_comma(text)
            && text.replace(UNITS, "").replace(',', "").trim_ascii().parse::<f64>().is_ok()
    };
    let (own, units) = (quoted(name), String::from_iter(UNITS));
    numbers
        .iter()
        .all(is_read)
        .then(|| format!("TRY_CAST(REGEXP_REPLACE({own}, '[{units},]', '') AS DOUBLE)"))
}
