//! `orderBy`: sorts groups by any of their metrics and dimensions.

use std::cmp::Ordering;

use serde_json::Value;

/// The maximum number of fields in `orderBy`.
const FIELDS_MAX: usize = 8;

/// The fields to sort by, the most important first.
#[derive(Default)]
pub(super) struct Order(Vec<Key>);

struct Key {
    /// A JSON pointer to the sort value within a group.
    pointer: String,
    is_descending: bool,
}

impl Order {
    /// Reads one name such as `sum_rowsRead_DESC`, or a list of them. `example` is any group of the list.
    pub(super) fn parse(argument: &Value, example: &Value) -> Result<Self, String> {
        let names = argument.as_array();
        let names = names.map_or(std::slice::from_ref(argument), Vec::as_slice);
        if names.len() > FIELDS_MAX {
            return Err(format!("it may have at most {FIELDS_MAX} fields"));
        }
        let keys = names.iter().map(|name| {
            let key = name.as_str().and_then(|name| Key::parse(name, example));
            key.ok_or_else(|| {
                format!(
                    "its groups have no field for {name}: name a dimension or a figure with _ASC or _DESC, as in \
                     databaseId_ASC or sum_rowsRead_DESC"
                )
            })
        });
        keys.collect::<Result<_, _>>().map(Self)
    }

    /// Returns the names of the dimensions among the fields.
    pub(super) fn dimensions(&self) -> impl Iterator<Item = &str> {
        let keys = self.0.iter();
        keys.filter_map(|key| key.pointer.strip_prefix("/dimensions/"))
    }

    /// Returns the groups of the first `limit` items. Items that compare equal keep their order.
    pub(super) fn first<T>(
        &self,
        limit: usize,
        items: impl IntoIterator<Item = T>,
        group: impl Fn(&T) -> Value,
    ) -> Vec<Value> {
        // A whole group takes far more memory than its item, so only the values to sort by are kept.
        let values = |item: &T| {
            if self.0.is_empty() {
                return Vec::new();
            }
            let group = group(item);
            let values = self.0.iter().map(|key| group.pointer(&key.pointer));
            values
                .map(|value| value.cloned().unwrap_or_default())
                .collect()
        };
        let items = items.into_iter();
        let mut items: Vec<(Vec<Value>, T)> = items.map(|item| (values(&item), item)).collect();
        items.sort_by(|(one, _), (other, _)| {
            let pairs = self.0.iter().zip(one.iter().zip(other));
            let orders = pairs.map(|(key, (one, other))| key.compare(one, other));
            orders.fold(Ordering::Equal, Ordering::then)
        });
        items
            .iter()
            .take(limit)
            .map(|(_, item)| group(item))
            .collect()
    }
}

impl Key {
    fn parse(name: &str, example: &Value) -> Option<Self> {
        let (field, is_descending) = match name.strip_suffix("_DESC") {
            Some(field) => (field, true),
            None => (name.strip_suffix("_ASC").unwrap_or(name), false),
        };
        let pointer = match field.split_once('_') {
            Some((aggregate, figure)) => format!("/{aggregate}/{figure}"),
            None if field == "count" => "/count".to_owned(),
            // Statistics are kept per hour, so every `datetime` dimension sorts by the hour.
            None if field.starts_with("datetime") => "/dimensions/datetimeHour".to_owned(),
            None => format!("/dimensions/{field}"),
        };
        example.pointer(&pointer)?;
        Some(Self {
            pointer,
            is_descending,
        })
    }

    /// A missing value compares as the smallest.
    fn compare(&self, one: &Value, other: &Value) -> Ordering {
        let number = |value: &Value| value.as_f64().unwrap_or(f64::NEG_INFINITY);
        let order = number(one).total_cmp(&number(other));
        let order = order.then_with(|| one.as_str().cmp(&other.as_str()));
        if self.is_descending {
            order.reverse()
        } else {
            order
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn groups_are_sorted_by_dimensions_and_figures_before_the_limit() {
        let group = |&(hour, rows): &(&str, u64)| json!({ "sum": { "rowsRead": rows }, "dimensions": { "datetimeHour": hour } });
        let items = [("a", 9), ("b", 10), ("c", 9)];
        for (argument, expected) in [
            (json!("datetimeHour_DESC"), [2, 1]),
            (json!(["sum_rowsRead_DESC"]), [1, 0]),
            (json!(["sum_rowsRead_ASC", "datetime_DESC"]), [2, 0]),
            (json!([]), [0, 1]),
        ] {
            let order = Order::parse(&argument, &group(&items[0])).expect("known fields");
            let expected = expected.map(|index| group(&items[index]));
            assert_eq!(order.first(2, items, group), expected, "{argument}");
        }
    }
}
