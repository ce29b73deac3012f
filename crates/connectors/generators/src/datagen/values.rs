//! The values of `datagen` (pure): each follows from the seed, the name of its column and the number of its
//! row. The reader calls it. It must not know splits or clocks.

use weir_core::key_hash::mix;
use weir_core::random::{Random, SplitMix64};
use weir_formats::column::ColumnBuilder;

const DAY_US: i64 = 86_400_000_000;
/// The lengths that Flink gives texts and arrays.
const TEXT_LENGTH_DEFAULT: u64 = 100;
const ARRAY_LENGTH_DEFAULT: u64 = 3;

/// What the values of one column are.
#[derive(Clone, Debug, Default)]
pub(super) struct Rule {
    /// The first and the last of numbers that follow each other. Nothing else counts then.
    pub(super) sequence: Option<(i64, i64)>,
    /// The least and the greatest whole number.
    pub(super) wholes: (Option<i64>, Option<i64>),
    /// The least and the greatest number with a fraction.
    pub(super) numbers: (Option<f64>, Option<f64>),
    pub(super) length: Option<u64>,
    /// Whether `length` is only the greatest one.
    pub(super) has_any_length: bool,
    pub(super) null_rate: f64,
    /// How long before the time of its row a timestamp may be.
    pub(super) past_ms_max: u64,
    /// For each field of a row, or for the items of an array; the default where one is missing.
    pub(super) parts: Vec<Rule>,
}

impl Rule {
    /// The length of its shortest sequence.
    pub(super) fn rows_max(&self) -> Option<u64> {
        let own = self.sequence.map(|(start, end)| end.abs_diff(start).saturating_add(1));
        self.parts.iter().filter_map(Rule::rows_max).chain(own).min()
    }

    /// Adds the value of row `n`, whose time is `time_us`. `seed` is that of the column.
    pub(super) fn push(&self, column: &mut ColumnBuilder, seed: u64, (n, time_us): (u64, i64)) {
        let Some((start, _)) = self.sequence else {
            let mut random = SplitMix64::new(mix(seed ^ mix(n)));
            return match random.unit() < self.null_rate {
                true => column.push_null(),
                false => self.push_random(column, &mut random, (n, time_us)),
            };
        };
        // The settings have checked that the whole sequence fits the type.
        let number = start.wrapping_add_unsigned(n);
        match column {
            ColumnBuilder::Int8(numbers) => numbers.push(number as i8),
            ColumnBuilder::Int16(numbers) => numbers.push(number as i16),
            ColumnBuilder::Int32(numbers) => numbers.push(number as i32),
            ColumnBuilder::Int64(numbers) => numbers.push(number),
            ColumnBuilder::Float32(numbers) => numbers.push(number as f32),
            ColumnBuilder::Float64(numbers) => numbers.push(number as f64),
            ColumnBuilder::Decimal(numbers, _, scale) => {
                numbers.push(i128::from(number) * 10i128.pow(u32::from(*scale)));
            }
            ColumnBuilder::Text(texts) => texts.push(itoa::Buffer::new().format(number).as_bytes()),
            other => other.push_null(),
        }
    }

    fn push_part(&self, index: usize, column: &mut ColumnBuilder, random: &mut SplitMix64, row: (u64, i64)) {
        match self.parts.get(index) {
            None => Rule::default().push_random(column, random, row),
            Some(part) if part.sequence.is_some() => part.push(column, 0, row),
            // Without a rate nothing is drawn, so that a restored job goes on with the same values.
            Some(part) if part.null_rate > 0.0 && random.unit() < part.null_rate => column.push_null(),
            Some(part) => part.push_random(column, random, row),
        }
    }

    fn push_random(&self, column: &mut ColumnBuilder, random: &mut SplitMix64, row: (u64, i64)) {
        let (_, time_us) = row;
        match column {
            ColumnBuilder::Boolean(booleans) => booleans.push(random.below(2) == 1),
            ColumnBuilder::Int8(numbers) => numbers.push(self.whole(random, i8::MAX.into()) as i8),
            ColumnBuilder::Int16(numbers) => numbers.push(self.whole(random, i16::MAX.into()) as i16),
            ColumnBuilder::Int32(numbers) => numbers.push(self.whole(random, i32::MAX.into()) as i32),
            ColumnBuilder::Int64(numbers) => numbers.push(self.whole(random, i64::MAX)),
            ColumnBuilder::Float32(numbers) => numbers.push(self.number(random, f32::MAX.into()) as f32),
            ColumnBuilder::Float64(numbers) => numbers.push(self.number(random, f64::MAX)),
            ColumnBuilder::Decimal(numbers, precision, scale) => {
                let (most, unit) = (10i128.pow(u32::from(*precision)) - 1, 10f64.powi(i32::from(*scale)));
                let number = self.number(random, most as f64 / unit);
                numbers.push(((number * unit).round() as i128).clamp(-most, most));
            }
            ColumnBuilder::Text(texts) | ColumnBuilder::Bytes(texts) => {
                let length = self.length(random, TEXT_LENGTH_DEFAULT);
                texts.open().extend((0..length).map(|_| b"0123456789abcdef"[random.below(16) as usize]));
                texts.close();
            }
            ColumnBuilder::Date(days) => days.push(time_us.div_euclid(DAY_US) as i32),
            ColumnBuilder::Time(times) => times.push(time_us.rem_euclid(DAY_US) / 1_000_000 * 1_000_000),
            ColumnBuilder::Timestamp(times) => {
                times.push((time_us.div_euclid(1000) - random.below(self.past_ms_max + 1) as i64) * 1000);
            }
            ColumnBuilder::List(lists) => {
                for _ in 0..self.length(random, ARRAY_LENGTH_DEFAULT) {
                    self.push_part(0, &mut lists.items, random, row);
                }
                lists.close();
            }
            ColumnBuilder::Row(rows) => {
                for (index, field) in rows.columns.iter_mut().enumerate() {
                    self.push_part(index, field, random, row);
                }
                rows.close();
            }
        }
    }

    fn whole(&self, random: &mut SplitMix64, most: i64) -> i64 {
        let (min, max) = (self.wholes.0.unwrap_or(-most - 1), self.wholes.1.unwrap_or(most));
        min.wrapping_add_unsigned(random.below(max.abs_diff(min).saturating_add(1)))
    }

    /// Without a least value numbers are positive, as in Flink.
    fn number(&self, random: &mut SplitMix64, most: f64) -> f64 {
        let max = self.numbers.1.unwrap_or(most);
        let min = self.numbers.0.unwrap_or(if max < 0.0 { -most } else { 0.0 });
        let share = random.unit();
        min * (1.0 - share) + max * share
    }

    fn length(&self, random: &mut SplitMix64, default: u64) -> u64 {
        let length = self.length.unwrap_or(default);
        if self.has_any_length && length > 0 { 1 + random.below(length) } else { length }
    }
}
