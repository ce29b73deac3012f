//! Random choices that a seed decides. All other files draw from it. It must not know what is chosen.

use weir_core::random::{Random, SplitMix64};

pub struct Dice(SplitMix64);

impl Dice {
    pub fn new(seed: u64) -> Dice {
        Dice(SplitMix64::new(seed))
    }

    /// Other dice, whose throws do not depend on how many more these make.
    pub fn fork(&mut self) -> Dice {
        Dice::new(self.0.next_u64())
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound as u64) as usize
    }

    /// Both ends are included.
    pub fn between(&mut self, least: i64, greatest: i64) -> i64 {
        least + self.0.below((greatest - least + 1) as u64) as i64
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        (1..items.len()).for_each(|last| items.swap(last, self.below(last + 1)));
    }
}
