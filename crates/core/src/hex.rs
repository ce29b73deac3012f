//! Bytes as pairs of hexadecimal digits (pure).

pub use const_hex::{encode, encode_upper};

/// Appends the digits of some bytes, in lower case.
pub fn append(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + 2 * bytes.len(), 0);
    const_hex::encode_to_slice(bytes, &mut out[start..]).expect("there are two digits for each byte");
}

/// The bytes of pairs of digits in either case; `None` for any other text.
pub fn decode(digits: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    // The library would also take digits after `0x`.
    if const_hex::check_raw(&digits) { const_hex::decode(digits).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_has_two_digits_in_lower_case() {
        let bytes = Vec::from_iter(0..=u8::MAX);
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(encode(&bytes), digits);
        let mut appended = b"x".to_vec();
        append(&bytes, &mut appended);
        assert_eq!(appended, format!("x{digits}").as_bytes());
        assert_eq!(decode(&digits).as_ref(), Some(&bytes));
        assert_eq!(decode(digits.to_uppercase()), Some(bytes));
    }

    #[test]
    fn only_pairs_of_digits_are_decoded() {
        assert_eq!(decode(""), Some(Vec::new()));
        for text in ["0", "abc", "0x", "0x41", "0X41", "+1", "4g", " 1", "é"] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
