//! Finds the later writes that `copy_rows` has overwritten, in the stream of changes.
//!
//! The first transaction after `at` that changed the same tables is taken for the mistake, so its rows are only counted.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use serde_json::{Map, Value as Json, json};
use tidemark_client::{Bookmark, ChangeEvent, ChangeFormat, Changes, DatabaseInfo};

use super::{Answer, Tools};
use crate::moment::short;

const LISTED_ROWS_MAX: usize = 100;

impl Tools {
    /// Describes what the copy that led to `after` has overwritten, or would overwrite in the parent if that is its source.
    pub(super) async fn overwritten(
        &self,
        database: &DatabaseInfo,
        (source, at): (&str, Bookmark),
        (before, after): (Bookmark, Bookmark),
    ) -> anyhow::Result<Answer> {
        let (mut verb, mut until) = ("it overwrote", after);
        if source != database.uuid {
            ensure!(database.parent.as_deref() == Some(source));
            verb = "the same call would overwrite in the parent";
            until = self.client.current_bookmark(source).await?;
        }
        let (mut answer, mut copied) = (Answer::default(), BTreeMap::new());
        let own = self.client.database(&database.uuid).changes(before);
        for_each_change(own.until(after), |state, row, columns| {
            copied.extend((state == after).then_some((row, columns)));
        })
        .await?;
        if copied.is_empty() {
            return Ok(answer);
        }
        let tables = BTreeSet::from_iter(copied.keys().map(|(table, _)| table));
        let (mut first, mut all, mut later) = (None, BTreeSet::new(), BTreeMap::new());
        let since = self.client.database(source).changes(at).tables(tables);
        for_each_change(since.until(until), |state, row, mut columns| {
            let is_later = *first.get_or_insert(state) != state;
            columns.retain(|it| copied.get(&row).is_some_and(|own| own.contains(it)));
            if state != after && !columns.is_empty() {
                all.insert(row.clone());
                later.extend(is_later.then_some((row, (short(state), columns))));
            }
        })
        .await?;
        let (all, count) = (all.len(), later.len());
        answer.say(format!("Rows written since `at` that {verb}: {all}."));
        if let Some(first) = first.filter(|_| all > 0).map(short) {
            answer.say(format!("Of these, rows with a later write than {first}, the first in their tables: {count}. Tell the user of those. Up to {LISTED_ROWS_MAX} are listed."));
        }
        for ((table, key), (state, columns)) in later.into_iter().take(LISTED_ROWS_MAX) {
            let key: Json = serde_json::from_str(&key)?;
            answer.add(&json!({ "table": table, "key": key, "overwritten": columns, "written_in": state.to_string() }));
        }
        Ok(answer)
    }
}

/// Gives `visit` the state that each change led to, its table and its key as JSON, and the columns that it wrote.
async fn for_each_change(
    changes: Changes,
    mut visit: impl FnMut(Bookmark, (String, String), Vec<String>),
) -> anyhow::Result<()> {
    let mut stream = changes.format::<Json>(ChangeFormat::Tidemark).await?;
    while let Some(event) = stream.next().await {
        if let ChangeEvent::Changes(set) = event? {
            for change in &set.changes {
                let (before, after) = (&change["before"], &change["after"]);
                let values = after.as_object().or(before.as_object()).into_iter();
                let mut columns = Vec::from_iter(values.flat_map(Map::keys).cloned());
                columns.retain(|it| before.get(it) != after.get(it));
                let table = change["table"].as_str().unwrap_or_default().to_owned();
                visit(set.bookmark, (table, change["key"].to_string()), columns);
            }
        }
    }
    Ok(())
}
