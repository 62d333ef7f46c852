//! Decides which columns two definitions of a table have in common.
//!
//! The schema does not record renames. If one definition has lost a name and the other has gained one, that may be a rename, or a
//! dropped and an added column. Such columns are paired by a guess, which holds only if their values turn out to be equal.

use tidemark_protocol::layout::{Column, Layout};

/// The columns that two layouts have in common.
#[derive(Default)]
pub(crate) struct Matching {
    /// Their indexes in each layout.
    pub(crate) pairs: Vec<(usize, usize)>,
    /// The indexes in `pairs` of those that are guessed.
    pub(crate) guessed: Vec<usize>,
    /// Each layout has a column without a partner, so a renamed column may not be compared at all.
    pub(crate) is_incomplete: bool,
}

/// A column whose name the other layout lacks.
struct Unmatched<'a> {
    column: &'a Column,
    /// Its index in the layout.
    at: usize,
    /// The number of columns before it whose names both layouts have.
    kept_before: usize,
}

impl Unmatched<'_> {
    /// Whether both have the same type, and stand between the same kept columns.
    fn resembles(&self, other: &Self) -> bool {
        let (one, another) = (&self.column.declared_type, &other.column.declared_type);
        one.eq_ignore_ascii_case(another) && self.kept_before == other.kept_before
    }
}

/// Pairs the columns of two layouts. A column that is generated in both is left out.
pub(crate) fn match_columns(one: &Layout, other: &Layout) -> Matching {
    let named = one.columns.iter().enumerate().filter_map(|(at, column)| {
        let there = find(other, column)?;
        (!column.is_generated || !other.columns[there].is_generated).then_some((at, there, false))
    });
    let mut pairs = Vec::from_iter(named);
    let (mut ones, mut others) = (unmatched(one, other), unmatched(other, one));
    // A single new name in the place of a single old one is taken for a rename, whatever its values are.
    let is_guess = !matches!((&*ones, &*others), ([one], [other]) if one.resembles(other));
    let rules: [fn(&Unmatched<'_>, &Unmatched<'_>) -> bool; 3] = [
        |one, other| one.resembles(other) && one.column.default == other.column.default,
        |one, other| one.resembles(other),
        |one, other| one.kept_before == other.kept_before,
    ];
    // Each rule pairs the columns that the earlier ones have left.
    for rule in rules {
        ones.retain(|one| {
            let found = others.iter().position(|other| rule(one, other));
            pairs.extend(found.map(|it| (one.at, others.remove(it).at, is_guess)));
            found.is_none()
        });
    }
    pairs.sort_unstable();
    Matching {
        guessed: (0..pairs.len()).filter(|at| pairs[*at].2).collect(),
        pairs: pairs.into_iter().map(|it| (it.0, it.1)).collect(),
        is_incomplete: !ones.is_empty() && !others.is_empty(),
    }
}

fn find(layout: &Layout, column: &Column) -> Option<usize> {
    let mut names = layout.columns.iter().map(|it| &it.name);
    names.position(|name| name.eq_ignore_ascii_case(&column.name))
}

fn unmatched<'a>(layout: &'a Layout, other: &Layout) -> Vec<Unmatched<'a>> {
    let (mut all, mut kept_before) = (Vec::new(), 0);
    for (at, column) in layout.columns.iter().enumerate() {
        if find(other, column).is_some() {
            kept_before += 1;
        } else if !column.is_generated {
            all.push(Unmatched {
                column,
                at,
                kept_before,
            });
        }
    }
    all
}
