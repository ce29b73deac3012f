//! Finds the declared columns among the names that a file has (pure).

use arrow_schema::Schema;

/// Whether two names differ only in case, blanks and underscores.
pub fn are_alike(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = char> {
        name.chars().filter(|of| !of.is_whitespace() && *of != '_').flat_map(char::to_lowercase)
    }
    letters(one).eq(letters(other))
}

/// Whether two names are equal if case is ignored.
pub(crate) fn are_equal_in_any_case(one: &[u8], other: &[u8]) -> bool {
    let lower = |name: &[u8]| String::from_utf8_lossy(name).to_lowercase();
    one.len() == other.len()
        && (one.eq_ignore_ascii_case(other) || !one.is_ascii() && lower(one) == lower(other))
}

/// The place of the column that has this name in any case, unless several have.
pub(crate) fn place_in_any_case(name: &[u8], columns: impl Iterator<Item: AsRef<[u8]>>) -> Option<usize> {
    let mut found = columns.enumerate().filter(|(_, column)| are_equal_in_any_case(name, column.as_ref()));
    let (place, _) = found.next()?;
    found.next().is_none().then_some(place)
}

/// The places of the names that may mean a column: those equal to its name, or else those that are alike and
/// can mean no other column.
pub fn places_of(column: &str, names: &[String], schema: &Schema) -> Vec<usize> {
    let equal: Vec<usize> = (0..names.len()).filter(|at| names[*at] == column).collect();
    if !equal.is_empty() {
        return equal;
    }
    let others = || schema.fields().iter().map(|field| field.name()).filter(|other| *other != column);
    let is_free = |name: &String| {
        !others().any(|other| other == name || are_alike(other, name) && !names.contains(other))
    };
    (0..names.len()).filter(|at| are_alike(&names[*at], column) && is_free(&names[*at])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::columns;

    #[test]
    fn equal_names_come_first_and_no_name_means_two_columns() {
        let places = |declared: &[&str], names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            places_of("truck_id", &names, &columns(declared))
        };
        let (one, two) = (["truck_id INT"], ["truck_id INT", "truckId INT"]);
        assert_eq!(places(&one, &["truck", "Truck Id"]), [1]);
        assert_eq!(places(&one, &["TRUCK_ID", "truck_id"]), [1]);
        assert_eq!(places(&one, &["TRUCK_ID", "truckId"]), [0, 1]);
        assert_eq!(places(&two, &["truckId", "TRUCK_ID"]), [1]);
        assert!(places(&two, &["truckId"]).is_empty() && places(&two, &["TRUCK_ID"]).is_empty());
    }
}
