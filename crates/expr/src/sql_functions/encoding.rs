//! Hashes, Base64, hexadecimal digits and URLs. The table of `sql_functions` lists these functions.

use std::sync::Arc;

use arrow::row::{RowConverter, SortField};
use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use arrow_array::{ArrayRef, BinaryArray};
use arrow_schema::DataType;
use aws_lc_rs::digest;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use datafusion_common::{Result, exec_datafusion_err};
use md5::{Digest, Md5};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::Sha224;
use weir_core::hex;

use super::Takes::{Any, Long, Text};
use super::call::Call;
use super::text::{give_parts, rewrite};
use super::text_of::put;
use super::{Gives, Kernel, Nulls};

pub(super) const BYTES: Gives = Gives::Derived(|_| Some(DataType::Binary));
/// What `application/x-www-form-urlencoded` escapes. A blank becomes `+` afterwards.
const FORM: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'*').remove(b'_').remove(b' ');

pub(super) const KERNELS: &[Kernel] = &[
    Kernel("sql_hash", &[Any, Text], Gives::Text, Nulls::Strict, hash),
    Kernel("sql_to_base64", &[Any], Gives::Text, Nulls::Strict, |call| {
        of_bytes(call, &|bytes, out| STANDARD.encode_string(bytes, out))
    }),
    Kernel("sql_from_base64", &[Text], Gives::Text, Nulls::Strict, |call| {
        let (texts, mut bytes) = (call.text(0), Vec::new());
        call.give_texts(|row, out| {
            bytes.clear();
            let read = STANDARD_NO_PAD.decode_vec(texts.at(row).trim_end_matches('='), &mut bytes);
            read.map_err(|error| format!("the text is no Base64: {error}"))?;
            out.push_str(&String::from_utf8_lossy(&bytes));
            Ok(Some(()))
        })
    }),
    Kernel("sql_base64_bytes", &[Text], BYTES, Nulls::Strict, |call| {
        let (texts, mut all, mut bytes) = (call.text(0), BinaryBuilder::new(), Vec::new());
        for text in (0..call.rows).map(|row| texts.get(row)) {
            bytes.clear();
            let read = STANDARD_NO_PAD.decode_vec(text.unwrap_or_default().trim_end_matches('='), &mut bytes);
            read.map_err(|error| exec_datafusion_err!("the text is no Base64: {error}"))?;
            all.append_option(text.map(|_| &bytes));
        }
        Ok(Arc::new(all.finish()))
    }),
    // Java's hash of a text, without its sign.
    Kernel("sql_hash_code", &[Text], Gives::Int, Nulls::Strict, |call| {
        let texts = call.text(0);
        let add = |hash: i32, unit: u16| hash.wrapping_mul(31).wrapping_add(unit.into());
        call.give::<Int32Type>(|row| Ok(Some(texts.at(row).encode_utf16().fold(0, add).wrapping_abs())))
    }),
    Kernel("sql_long_hash_code", &[Long], Gives::Int, Nulls::Strict, |call| {
        let numbers = call.long(0);
        call.give::<Int32Type>(|row| Ok(Some((numbers.at(row) ^ (numbers.at(row) >> 32)) as i32)))
    }),
    Kernel("sql_hex", &[Any], Gives::Text, Nulls::Strict, |call| {
        of_bytes(call, &|bytes, out| out.push_str(&hex::encode_upper(bytes)))
    }),
    Kernel("sql_unhex", &[Text], BYTES, Nulls::Also, |call| {
        let texts = call.text(0);
        let all = (0..call.rows).map(|row| texts.get(row).and_then(unhex));
        Ok(Arc::new(all.collect::<BinaryArray>()))
    }),
    // The bits of a number in the base 2 or 16.
    Kernel("sql_digits", &[Long, Long], Gives::Text, Nulls::Strict, |call| {
        let (numbers, bases) = (call.long(0), call.long(1));
        call.give_texts(|row, out| {
            match bases.at(row) {
                2 => put(out, format_args!("{:b}", numbers.at(row))),
                _ => put(out, format_args!("{:X}", numbers.at(row))),
            }
            Ok(Some(()))
        })
    }),
    // Bytes that are equal exactly for equal values.
    Kernel("sql_row_key", &[Any], BYTES, Nulls::Own, |call| {
        let values = call.column(0)?;
        let converter = RowConverter::new(vec![SortField::new(values.data_type().clone())])?;
        Ok(Arc::new(converter.convert_columns(&[values])?.try_into_binary()?))
    }),
    Kernel("sql_url_encode", &[Text], Gives::Text, Nulls::Strict, |call| {
        rewrite(call, |text, out| {
            out.extend(
                utf8_percent_encode(text, FORM).flat_map(str::chars).map(|c| if c == ' ' { '+' } else { c }),
            );
        })
    }),
    Kernel("sql_url_decode", &[Text], Gives::Text, Nulls::Also, |call| {
        let texts = call.text(0);
        call.give_texts(|row, out| {
            let text = texts.at(row).replace('+', " ");
            let is_escape = |rest: &str| rest.get(..2).and_then(unhex).is_some();
            let is_whole = text.split('%').skip(1).all(is_escape);
            Ok(is_whole.then(|| out.push_str(&percent_decode_str(&text).decode_utf8_lossy())))
        })
    }),
    Kernel("sql_url_part", &[Text, Text], Gives::Text, Nulls::Also, |call| {
        let (urls, parts) = (call.text(0), call.text(1));
        give_parts(call, |row| url_part(urls.at(row), parts.at(row)))
    }),
    Kernel("sql_url_parameter", &[Text, Text], Gives::Text, Nulls::Also, |call| {
        let (urls, keys) = (call.text(0), call.text(1));
        give_parts(call, |row| {
            let mut pairs = url_part(urls.at(row), "QUERY")?.split('&');
            pairs.find_map(|pair| pair.strip_prefix(keys.at(row))?.strip_prefix('='))
        })
    }),
];

/// Collects a text for the bytes of each text or `BYTES`.
fn of_bytes(call: &Call, write: &dyn Fn(&[u8], &mut String)) -> Result<ArrayRef> {
    let values = arrow_cast::cast(&call.column(0)?, &DataType::Binary)?;
    let values = values.as_binary::<i32>();
    call.give_texts(|row, out| {
        write(values.value(row), out);
        Ok(Some(()))
    })
}

/// As in Flink, a first digit without a partner becomes a zero byte.
fn unhex(text: &str) -> Option<Vec<u8>> {
    let (single, pairs) = text.as_bytes().split_at(text.len() % 2);
    let mut bytes = hex::decode(pairs)?;
    match single {
        [] => {}
        [digit] if digit.is_ascii_hexdigit() => bytes.insert(0, 0),
        _ => return None,
    }
    Some(bytes)
}

fn hash(call: &Call) -> Result<ArrayRef> {
    let (values, names) = (arrow_cast::cast(&call.column(0)?, &DataType::Binary)?, call.text(1));
    let values = values.as_binary::<i32>();
    call.give_texts(|row, out| {
        let bytes = values.value(row);
        let mut write = |hash: &[u8]| out.push_str(&hex::encode(hash));
        match names.at(row) {
            "MD5" => write(&Md5::digest(bytes)),
            "SHA1" => write(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref()),
            "SHA224" => write(&<Sha224 as sha2::Digest>::digest(bytes)),
            "SHA256" => write(digest::digest(&digest::SHA256, bytes).as_ref()),
            "SHA384" => write(digest::digest(&digest::SHA384, bytes).as_ref()),
            "SHA512" => write(digest::digest(&digest::SHA512, bytes).as_ref()),
            other => return Err(format!("there is no hash {other}; SHA2 has 224, 256, 384 or 512 bits")),
        }
        Ok(Some(()))
    })
}

/// A part of `protocol://userinfo@host:port/path?query#ref`, by the names of Java's `URL`.
fn url_part<'a>(url: &'a str, part: &str) -> Option<&'a str> {
    let cut =
        |text: &'a str, mark| text.split_once(mark).map_or((text, None), |(head, tail)| (head, Some(tail)));
    let (protocol, rest) = url.split_once("://")?;
    let (rest, reference) = cut(rest, '#');
    let (authority, file) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (user, address) =
        authority.rsplit_once('@').map_or((None, authority), |(user, rest)| (Some(user), rest));
    match part {
        "PROTOCOL" => Some(protocol),
        "AUTHORITY" => Some(authority),
        "USERINFO" => user,
        "HOST" => Some(address.find(']').map_or(cut(address, ':').0, |end| &address[..=end])),
        "FILE" => Some(file),
        "PATH" => Some(cut(file, '?').0),
        "QUERY" => cut(file, '?').1,
        "REF" => reference,
        _ => None,
    }
}
