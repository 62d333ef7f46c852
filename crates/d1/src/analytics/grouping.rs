//! Sums the metrics of hours and databases over the dimensions that a query does not select, as `GROUP BY` does. `limit` and
//! `orderBy` apply to these sums.

use std::collections::BTreeMap;

use graphql_parser::query::{Selection, SelectionSet};
use tidemark_gateway::statistics::{Hour, HourStats};
use tidemark_protocol::DatabaseId;

/// The dimensions to group by.
#[derive(Default)]
pub(super) struct Grouping {
    by_hour: bool,
    by_date: bool,
    by_database: bool,
}

/// The summed metrics of a group, with the first of its hours and databases.
pub(super) struct Sum {
    pub(super) hour: Hour,
    pub(super) database: DatabaseId,
    pub(super) stats: HourStats,
    pub(super) has_several: bool,
}

impl Grouping {
    /// Derives the grouping from the dimensions that a list field selects.
    pub(super) fn of(selected: &SelectionSet<'_, String>) -> Self {
        let mut grouping = Self::default();
        let dimensions = selected.items.iter().flat_map(|item| match item {
            Selection::Field(field) if field.name == "dimensions" => &field.selection_set.items[..],
            Selection::Field(_) => &[],
            Selection::FragmentSpread(_) | Selection::InlineFragment(_) => {
                std::slice::from_ref(item)
            }
        });
        for dimension in dimensions {
            match dimension {
                Selection::Field(field) => grouping.add(&field.name),
                // A fragment may select any dimension, so group by all.
                Selection::FragmentSpread(_) | Selection::InlineFragment(_) => {
                    (grouping.by_hour, grouping.by_database) = (true, true);
                }
            }
        }
        grouping
    }

    pub(super) fn add(&mut self, dimension: &str) {
        self.by_hour |= dimension.starts_with("datetime");
        self.by_date |= dimension == "date";
        self.by_database |= dimension == "databaseId";
    }

    /// Whether this dimension has a single value within each group.
    pub(super) fn has(&self, dimension: &str) -> bool {
        match dimension {
            "databaseId" => self.by_database,
            "date" => self.by_date || self.by_hour,
            _ => self.by_hour,
        }
    }

    /// Returns the groups, by time and then by database.
    pub(super) fn sum(
        &self,
        hours: impl Iterator<Item = (Hour, DatabaseId, HourStats)>,
    ) -> impl Iterator<Item = Sum> {
        let mut sums: BTreeMap<_, Sum> = BTreeMap::new();
        for (hour, database, stats) in hours {
            let key = (
                self.by_date.then_some(hour.0 / 24),
                self.by_hour.then_some(hour),
                self.by_database.then_some(database),
            );
            if let Some(sum) = sums.get_mut(&key) {
                sum.stats.merge(&stats);
                sum.has_several = true;
            } else {
                let has_several = false;
                sums.insert(
                    key,
                    Sum {
                        hour,
                        database,
                        stats,
                        has_several,
                    },
                );
            }
        }
        sums.into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_summed_over_the_dimensions_that_are_not_selected() {
        let shop = "5e0d5bd4-6d05-4b9f-9a73-0f3a1d2c4b5e"
            .parse()
            .expect("a UUID");
        let other = DatabaseId::CATALOGUE;
        for (dimensions, expected) in [
            (&[][..], &[15][..]),
            (&["date"], &[7, 8]),
            (&["databaseId"], &[1, 14]),
            (&["datetimeHour"], &[3, 4, 8]),
        ] {
            let mut grouping = Grouping::default();
            dimensions.iter().for_each(|name| grouping.add(name));
            let hours = [(0, other, 1), (0, shop, 2), (23, shop, 4), (24, shop, 8)];
            let hours = hours.into_iter().map(|(hour, database, rows)| {
                let mut stats = HourStats::default();
                stats.rows_read = rows;
                (Hour(hour), database, stats)
            });
            let sums = grouping.sum(hours).map(|sum| sum.stats.rows_read);
            assert_eq!(sums.collect::<Vec<_>>(), expected, "{dimensions:?}");
        }
    }
}
