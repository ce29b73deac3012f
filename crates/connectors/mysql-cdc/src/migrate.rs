//! Converts the positions that earlier releases stored to today's form. *Pure*.

use weir_core::Value;
use weir_postgres::stored::field;

use crate::position::{ONE_TABLE, TABLES};

/// The positions of a source in today's form.
pub fn positions(stored: Value) -> Value {
    // Up to 0.3, the position of a single table was stored without a list.
    if field(&stored, "version") == Some(&Value::Integer(ONE_TABLE)) {
        return Value::from([("version", TABLES.into()), ("tables", Value::List(vec![stored]))]);
    }
    stored
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gtid::Gtid;
    use crate::position::{of_value, to_value};

    #[test]
    fn bare_position_opens_as_a_list_of_one() {
        let json = r#"{"database":"d","table":"t","follows_log":true,"is_in_snapshot":false,"segments":[],
            "order":"id ","done":{"00000000-0000-0000-0000-000000000007":[[1,5]]},"open":[],"last":null,
            "shapes":{"id":{"Number":0}},"prepared":[],"summed_key":["id"],"verified_us":1,"epoch":"e",
            "doubt":null,"cleared":{}}"#;
        let checksum = Value::from([("keys", "9".into()), ("columns", Value::List(Vec::new()))]);
        let stored = Value::from([("version", 1.into()), ("json", json.into()), ("checksum", checksum)]);
        let positions = of_value(&stored).expect("it opens");
        assert!(positions[0].done.contains(&Gtid::new(7, None, 5)) && positions[0].checksum.is_some());
        let again = to_value(&positions).expect("it is stored");
        assert_eq!(super::positions(again.clone()), again, "today's form stays");
        let Some(Value::List(tables)) = field(&again, "tables") else { panic!("{again}") };
        assert_eq!(field(&tables[0], "checksum"), field(&stored, "checksum"));
    }
}
