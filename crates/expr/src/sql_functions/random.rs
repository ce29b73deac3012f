//! Numbers and ids from the bytes that the operator `random` has added to a row. The table of `sql_functions`
//! lists these functions. Their second argument tells apart the calls that read the same bytes.

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use weir_core::key_hash::mix;

use super::Takes::{Any, Long};
use super::call::Call;
use super::text_of::put;
use super::{Gives, Kernel, Nulls};

pub(super) const KERNELS: &[Kernel] = &[
    // From 0 to below 1.
    Kernel("sql_random", &[Any, Long], Gives::Double, Nulls::Strict, |call| {
        call.give::<Float64Type>(|row| Ok(Some((words(call, row)?[1] >> 11) as f64 / (1_u64 << 53) as f64)))
    }),
    // Of version 4, as RFC 9562 has it.
    Kernel("sql_uuid", &[Any, Long], Gives::Text, Nulls::Strict, |call| {
        call.give_texts(|row, out| {
            let [high, low] = words(call, row)?;
            put(out, format_args!("{:08x}-{:04x}-4{:03x}-", high >> 32, high >> 16 & 0xffff, high & 0xfff));
            put(out, format_args!("{:04x}-{:012x}", 0x8000 | low >> 50, low & 0xffff_ffff_ffff));
            Ok(Some(()))
        })
    }),
];

/// The bits of one call. Each word depends on all bytes, and other bytes give other words.
fn words(call: &Call, row: usize) -> Result<[u64; 2], String> {
    let (all, step) = call.argument(0);
    let bytes = all.as_binary_opt::<i32>().and_then(|all| all.value(row * step).try_into().ok());
    let bits = u128::from_le_bytes(bytes.ok_or("expected 16 random bytes")?);
    let (first, second) = (mix((bits >> 64) as u64 ^ mix(call.long(1).at(row) as u64)), bits as u64);
    let high = mix(first.wrapping_add(second));
    Ok([high, mix(high ^ first)])
}
