//! A condition of a filter or a join, with as much of its form as rewrites need: the text of a [`Scalar`] no
//! longer shows that it is an equality, or a bound on a time or a rank.

use crate::problem::Result;
use crate::query::formula::formula;
use crate::scalar::{Piece, Scalar};

/// One of the conditions that `AND` connects.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::query) struct Condition {
    pub(in crate::query) holds: Scalar,
    /// The same again, if it is a comparison.
    pub(in crate::query) comparison: Option<Comparison>,
}

#[derive(Clone, PartialEq, Debug)]
pub(in crate::query) struct Comparison {
    pub(in crate::query) left: Term,
    pub(in crate::query) test: Test,
    pub(in crate::query) right: Term,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::query) enum Test {
    Equal,
    /// `IS NOT DISTINCT FROM`.
    Same,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

/// A side of a comparison.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::query) struct Term {
    pub(in crate::query) value: Scalar,
    /// The value is this plus `shift`; `None` if it is `shift` alone.
    pub(in crate::query) base: Option<Scalar>,
    /// Microseconds of constant intervals, or a whole number.
    pub(in crate::query) shift: i64,
}

impl Condition {
    /// A condition of no known form.
    pub(in crate::query) fn plain(holds: Scalar) -> Self {
        Condition { holds, comparison: None }
    }

    /// That two values are equal; with [`Test::Same`], also when both are null.
    pub(in crate::query) fn equal(left: &Scalar, test: Test, right: &Scalar, zone: &str) -> Result<Self> {
        let sql = if test == Test::Same { "_0 IS NOT DISTINCT FROM _1" } else { "_0 = _1" };
        let comparison = Comparison { left: Term::of(left.clone()), test, right: Term::of(right.clone()) };
        Ok(Condition { holds: formula(sql, &[left, right], zone)?, comparison: Some(comparison) })
    }

    /// The same condition over other columns.
    pub(in crate::query) fn map(&self, change: impl Fn(&Scalar) -> Scalar) -> Self {
        let term =
            |term: &Term| Term { value: change(&term.value), base: term.base.as_ref().map(&change), ..*term };
        let comparison = self.comparison.as_ref();
        let comparison =
            comparison.map(|c| Comparison { left: term(&c.left), test: c.test, right: term(&c.right) });
        Condition { holds: change(&self.holds), comparison }
    }

    /// The comparison, turned so that its left side reads only the chosen columns, and its right side none.
    pub(in crate::query) fn between(&self, is_left: impl Fn(&str) -> bool) -> Option<(&Term, Test, &Term)> {
        let Comparison { left, test, right } = self.comparison.as_ref()?;
        let fits = |left: &Term, right: &Term| {
            let own = left.value.columns();
            !own.is_empty()
                && own.into_iter().all(&is_left)
                && !right.value.columns().into_iter().any(&is_left)
        };
        let turned = match test {
            Test::Equal | Test::Same => *test,
            Test::Less => Test::Greater,
            Test::AtMost => Test::AtLeast,
            Test::Greater => Test::Less,
            Test::AtLeast => Test::AtMost,
        };
        if fits(left, right) {
            Some((left, *test, right))
        } else {
            fits(right, left).then_some((right, turned, left))
        }
    }

    /// Whether it cannot hold for a row in which all chosen columns are null.
    pub(super) fn rejects_nulls(&self, is_chosen: impl Fn(&str) -> bool) -> bool {
        if let Some(Comparison { left, test, right }) = &self.comparison {
            return *test != Test::Same && [left, right].into_iter().filter_map(Term::column).any(is_chosen);
        }
        match self.holds.pieces.as_slice() {
            [Piece::Text(open), Piece::Column(name), Piece::Text(test)] => {
                open == "(" && test == " IS NOT NULL)" && is_chosen(name)
            }
            _ => false,
        }
    }

    /// As [`Self::between`], if it is an equality whose right side is not constant.
    pub(in crate::query) fn equality(
        &self,
        is_left: impl Fn(&str) -> bool,
    ) -> Option<(&Scalar, Test, &Scalar)> {
        let (left, test, right) = self.between(is_left)?;
        let is_equality = matches!(test, Test::Equal | Test::Same) && !right.value.columns().is_empty();
        is_equality.then_some((&left.value, test, &right.value))
    }
}

impl Term {
    pub(in crate::query) fn of(value: Scalar) -> Self {
        Term { base: Some(value.clone()), value, shift: 0 }
    }

    /// The column that it adds `shift` to, if that is all it does.
    pub(in crate::query) fn column(&self) -> Option<&str> {
        self.base.as_ref()?.as_column()
    }
}
