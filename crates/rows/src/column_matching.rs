//! Decides which columns two definitions of a table have in common. The schema does not record renames, so those are guessed.

use tidemark_protocol::layout::{Column, Layout};

/// A column that is not generated.
struct Placed<'a> {
    column: &'a Column,
    /// Its index in the layout.
    at: usize,
    /// Its index among the columns that are not generated.
    place: usize,
    /// The number of columns before it whose names both definitions have.
    kept_before: usize,
}

impl Placed<'_> {
    fn has_name_of(&self, other: &Column) -> bool {
        self.column.name.eq_ignore_ascii_case(&other.name)
    }

    fn has_type_of(&self, other: &Self) -> bool {
        self.column
            .declared_type
            .eq_ignore_ascii_case(&other.column.declared_type)
    }

    /// Whether both have the same type and default, and stand between the same kept columns.
    fn resembles(&self, other: &Self) -> bool {
        self.has_type_of(other)
            && self.column.default == other.column.default
            && self.kept_before == other.kept_before
    }
}

/// Returns the indexes of the common columns in each layout, excluding generated ones.
pub(crate) fn match_columns(one: &Layout, other: &Layout) -> (Vec<usize>, Vec<usize>) {
    // Each rule pairs the columns that the earlier ones have left.
    let rules: [fn(&Placed<'_>, &Placed<'_>) -> bool; 4] = [
        |one, other| one.has_name_of(other.column),
        |one, other| one.resembles(other) && one.place == other.place,
        |one, other| one.resembles(other),
        |one, other| one.has_type_of(other) && one.place == other.place,
    ];
    let (mut ones, mut others) = (placed(one, other), placed(other, one));
    let mut pairs = Vec::new();
    for rule in rules {
        ones.retain(|one| {
            let found = others.iter().position(|other| rule(one, other));
            pairs.extend(found.map(|it| (one.at, others.remove(it).at)));
            found.is_none()
        });
    }
    pairs.sort_unstable();
    pairs.into_iter().unzip()
}

fn placed<'a>(layout: &'a Layout, other: &Layout) -> Vec<Placed<'a>> {
    let columns = layout.columns.iter().enumerate();
    let (mut all, mut kept_before) = (Vec::new(), 0);
    for (at, column) in columns.filter(|(_, it)| !it.is_generated) {
        let placed = Placed {
            column,
            at,
            place: all.len(),
            kept_before,
        };
        kept_before += usize::from(other.columns.iter().any(|it| placed.has_name_of(it)));
        all.push(placed);
    }
    all
}
