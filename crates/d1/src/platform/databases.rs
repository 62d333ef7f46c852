//! Creates, describes, configures and deletes databases, for Turso's Platform API.

use std::collections::{BTreeMap, HashMap};

use axum::http::Method;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tidemark_gateway::http::paths::check_database;
use tidemark_host::timestamp;
use tidemark_protocol::attributes::DatabaseAccess;
use tidemark_protocol::d1::{ACCOUNT, Database, DatabaseSummary, invalid_property};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Moment, Rights};

use super::{Call, GROUP, check_group, locations, unsupported};
use crate::transfer::link_base::LinkBase;

/// D1's list has at most this many databases on a page.
const PAGE_LENGTH: usize = 10_000;
/// The database into which `tidemark usage collect` writes by default.
const USAGE_DATABASE: &str = "usage";
const USAGE: &str = "SELECT coalesce(sum(rows_read), 0) AS rows_read, coalesce(sum(rows_written), 0) AS rows_written \
                     FROM usage WHERE uuid = ? AND day BETWEEN ? AND ?";

/// The body of a request that creates a database.
#[derive(Deserialize)]
struct NewDatabase {
    name: String,
    group: Option<String>,
    location: Option<String>,
    #[serde(default)]
    size_limit: Value,
    seed: Option<Seed>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Deserialize)]
struct Seed {
    r#type: String,
    /// Turso's command line sends `value`.
    #[serde(alias = "value")]
    name: Option<String>,
    timestamp: Option<String>,
}

impl Call<'_> {
    pub(super) async fn create(&self) -> Result<Value, Failure> {
        let new: NewDatabase = self.read()?;
        check_group(new.group.as_deref().unwrap_or_default())?;
        refuse_unsupported(&new.others)?;
        let size_limit = size_limit(&new.size_limit)?;
        let location = new.location.filter(|it| !it.is_empty());
        let location = location.map(|it| locations::region(it, &self.locations()));
        let mut body = json!({ "name": new.name, "primary_location_hint": location, "size_limit": size_limit });
        let Some(seed) = new.seed else {
            return self.send_create(&list_path(), &body).await;
        };
        if seed.r#type != "database" {
            let advice = "create the database, and then use `tidemark import`";
            return Err(unsupported(
                &format!("a seed of the type '{}'", seed.r#type),
                advice,
            ));
        }
        let source = seed
            .name
            .ok_or_else(|| invalid_property("seed.name", "Required"))?;
        let Some(timestamp) = seed.timestamp else {
            body["template"] = source.into();
            return self.send_create("/tidemark/v1/databases", &body).await;
        };
        if size_limit.is_some() {
            let advice = "the copy gets the limit of its seed, which you can change afterwards";
            return Err(unsupported(
                "size_limit together with seed.timestamp",
                advice,
            ));
        }
        if let Some(location) = location
            && !self
                .find(&source)
                .await?
                .running_in_region
                .eq_ignore_ascii_case(&location)
        {
            let advice = "the copy begins where its seed is, and `tidemark db move` moves it";
            return Err(unsupported(
                "another location together with seed.timestamp",
                advice,
            ));
        }
        let body = json!({ "name": new.name, "timestamp": timestamp });
        self.send_create(&format!("{}/branch", path(&source)?), &body)
            .await
    }

    async fn send_create(&self, path: &str, body: &Value) -> Result<Value, Failure> {
        // The response needs the client's host, so validate it before creating anything.
        LinkBase::from_headers(&self.head.headers)?;
        let created = self.send(Method::POST, path, body).await?;
        Ok(json!({ "database": self.describe(created)?, "username": GROUP }))
    }

    pub(super) async fn list(&self) -> Result<Value, Failure> {
        check_group(&self.parameter("group").unwrap_or_default())?;
        if let Some(name) = ["schema", "type"]
            .into_iter()
            .find(|it| self.parameter(it).is_some())
        {
            return Err(unsupported(
                &format!("a list by {name}"),
                "list all databases",
            ));
        }
        let mut all = BTreeMap::new();
        for number in 1.. {
            let path = format!("{}?page={number}&per_page={PAGE_LENGTH}", list_path());
            let page: Vec<DatabaseSummary> = self.send(Method::GET, &path, &Value::Null).await?;
            let is_last = page.len() < PAGE_LENGTH;
            all.extend(page.into_iter().map(|it| (it.name.clone(), it)));
            if is_last {
                break;
            }
        }
        let names = HashMap::<_, _>::from_iter(all.values().map(|it| (it.uuid, &*it.name)));
        let parent = self.parameter("parent").map(|it| it.parse::<DatabaseId>());
        let parent = parent
            .transpose()
            .map_err(|_| invalid_property("parent", "want the DbId of a database"))?;
        let listed = all
            .values()
            .filter(|it| parent.is_none() || it.parent == parent);
        let listed = listed.map(|it| {
            let parent_name = it.parent.and_then(|uuid| names.get(&uuid).copied());
            self.summary(it, parent_name)
        });
        Ok(json!({ "databases": listed.collect::<Result<Vec<_>, _>>()? }))
    }

    pub(super) async fn get(&self, name: &str) -> Result<Value, Failure> {
        Ok(json!({ "database": self.describe(self.find(name).await?)? }))
    }

    pub(super) async fn delete(&self, name: &str) -> Result<Value, Failure> {
        self.send::<Value>(Method::DELETE, &path(name)?, &Value::Null)
            .await?;
        Ok(json!({ "database": name }))
    }

    pub(super) async fn instance(&self, name: &str) -> Result<Value, Failure> {
        let database = self.find(name).await?;
        Ok(json!({
            "uuid": database.uuid,
            "name": "primary",
            "type": "primary",
            "region": database.running_in_region.to_ascii_lowercase(),
            "hostname": self.hostname(&database.name)?,
        }))
    }

    /// Sums a database's usage over whole days, from `USAGE_DATABASE`. The period defaults to the current month.
    pub(super) async fn usage(&self, name: &str) -> Result<Value, Failure> {
        let (database, now_ms) = (
            self.find(name).await?,
            self.gateway.environment.clock.unix_ms(),
        );
        let day = |property, before_ms| {
            let Some(text) = self.parameter(property) else {
                return Ok(None);
            };
            let time_ms = text
                .parse::<Moment>()
                .ok()
                .and_then(|it| it.time_ms(now_ms));
            let time_ms = time_ms
                .ok_or_else(|| invalid_property(property, format!("'{text}' is not a time")))?;
            Ok::<_, Failure>(Some(
                timestamp(time_ms.saturating_sub(before_ms))[..10].to_owned(),
            ))
        };
        let now = timestamp(now_ms);
        let from = day("from", 0)?.unwrap_or_else(|| format!("{}-01", &now[..7]));
        // Subtract 1 ms, so that a period that ends at midnight excludes the next day.
        let to = day("to", 1)?.unwrap_or_else(|| now[..10].to_owned());
        let query = json!({ "sql": USAGE, "params": [database.uuid, from, to] });
        let route = format!("{}/query", path(USAGE_DATABASE)?);
        let answer: Value = self.send(Method::POST, &route, &query).await.map_err(|mut failure| {
            if matches!(failure.kind, FailureKind::NoDatabase | FailureKind::Sql | FailureKind::Forbidden) {
                failure = Failure::bad_request(format!(
                    "the usage is read from the database '{USAGE_DATABASE}', which `tidemark usage collect` fills: {failure}"
                ));
            }
            failure
        })?;
        let mut usage = answer[0]["results"][0].clone();
        usage["storage_bytes"] = database.file_size.into();
        let instances = json!([{ "uuid": database.uuid, "usage": usage }]);
        Ok(
            json!({ "database": { "uuid": database.uuid, "instances": instances, "usage": usage, "total": usage } }),
        )
    }

    pub(super) async fn configuration(&self, name: &str) -> Result<Value, Failure> {
        Ok(configuration(&self.find(name).await?))
    }

    pub(super) async fn configure(&self, name: &str) -> Result<Value, Failure> {
        let mut asked: Map<String, Value> = self.read()?;
        let mut flag = |property| {
            let flag =
                serde_json::from_value::<Option<bool>>(asked.remove(property).unwrap_or_default());
            flag.map_err(|_| invalid_property(property, "want true or false"))
        };
        let (blocks_reads, blocks_writes) = (flag("block_reads")?, flag("block_writes")?);
        let is_protected = flag("delete_protection")?;
        let limit = asked.remove("size_limit").filter(|it| !it.is_null());
        refuse_unsupported(&asked)?;
        let mut edit = json!({ "delete_protection": is_protected });
        if let Some(limit) = limit {
            edit["size_limit"] = json!(size_limit(&limit)?);
        }
        // If only one of `block_reads` and `block_writes` is given, keep the other unchanged where possible.
        let (access, unless) = match (blocks_reads, blocks_writes) {
            (None, None) => (None, None),
            (Some(true), None | Some(true)) => (Some(DatabaseAccess::None), None),
            (Some(false), Some(true)) => (Some(DatabaseAccess::Read), None),
            (Some(false), Some(false)) => (Some(DatabaseAccess::Full), None),
            (None, Some(true)) => (Some(DatabaseAccess::Read), Some(DatabaseAccess::None)),
            (Some(false), None) => (Some(DatabaseAccess::Read), Some(DatabaseAccess::Full)),
            (None, Some(false)) => (Some(DatabaseAccess::Full), Some(DatabaseAccess::None)),
            (Some(true), Some(false)) => return Err(only_reads_blocked()),
        };
        (edit["access"], edit["unless_access"]) = (json!(access), json!(unless));
        let edited: Database = self.send(Method::PATCH, &path(name)?, &edit).await?;
        let now = Some(edited.restrictions.access);
        if blocks_writes == Some(false) && now == unless {
            return Err(only_reads_blocked());
        }
        Ok(configuration(&edited))
    }

    pub(super) async fn rotate(&self, name: &str) -> Result<Value, Failure> {
        let edit = json!({ "rotate_tokens": true });
        let _: Database = self.send(Method::PATCH, &path(name)?, &edit).await?;
        Ok(json!({}))
    }

    pub(super) async fn find(&self, name: &str) -> Result<Database, Failure> {
        self.send(Method::GET, &path(name)?, &Value::Null).await
    }

    /// Returns a database's `Hostname`, which clients prefix with `libsql://` or `https://`. The name goes in the path, so that no
    /// certificate per database is needed.
    fn hostname(&self, name: &str) -> Result<String, Failure> {
        Ok(format!(
            "{}/db/{name}/",
            LinkBase::from_headers(&self.head.headers)?.without_scheme()
        ))
    }

    fn summary(
        &self,
        database: &DatabaseSummary,
        parent_name: Option<&str>,
    ) -> Result<Value, Failure> {
        let region = database.running_in_region.as_deref();
        let region = region
            .unwrap_or(self.gateway.region.as_str())
            .to_ascii_lowercase();
        let parent = database.parent.map(|uuid| {
            json!({ "id": uuid, "name": parent_name.unwrap_or_default(), "branched_at": database.created_at })
        });
        let restrictions = database.restrictions;
        Ok(json!({
            "Name": database.name,
            "DbId": database.uuid,
            "Hostname": self.hostname(&database.name)?,
            "group": GROUP,
            "regions": [region],
            "primaryRegion": region,
            "type": "logical",
            "is_schema": false,
            "allow_attach": false,
            "sleeping": false,
            "archived": false,
            "block_reads": restrictions.access == DatabaseAccess::None,
            "block_writes": restrictions.access != DatabaseAccess::Full,
            "delete_protection": restrictions.delete_protection,
            "parent": parent,
        }))
    }

    fn describe(&self, database: Database) -> Result<Value, Failure> {
        // The parent has no name if it is gone, if this node does not know it, or if the token may not see it.
        let parent = database
            .parent
            .filter(|it| self.caller.rights(*it) != Rights::NONE);
        let parent_name = parent.and_then(|it| self.gateway.names.name(it));
        let summary = DatabaseSummary {
            uuid: database.uuid,
            name: database.name,
            version: database.version,
            created_at: database.created_at,
            jurisdiction: database.jurisdiction,
            size_limit: database.size_limit,
            parent: database.parent,
            restrictions: database.restrictions,
            running_in_region: Some(database.running_in_region),
            cell: database.cell,
        };
        self.summary(&summary, parent_name.as_deref())
    }
}

fn list_path() -> String {
    format!("/client/v4/accounts/{ACCOUNT}/d1/database")
}

fn path(name: &str) -> Result<String, Failure> {
    check_database(name)?;
    Ok(format!("{}/{name}", list_path()))
}

fn only_reads_blocked() -> Failure {
    unsupported("block_reads without block_writes", "block both, or neither")
}

fn configuration(database: &Database) -> Value {
    let access = database.restrictions.access;
    json!({
        "size_limit": database.size_limit.map(|it| it.to_string()).unwrap_or_default(),
        "block_reads": access == DatabaseAccess::None,
        "block_writes": access != DatabaseAccess::Full,
        "allow_attach": false,
        "delete_protection": database.restrictions.delete_protection,
    })
}

/// Refuses unsupported properties that are set. Clients also send unused ones, as null, false or empty.
fn refuse_unsupported(properties: &Map<String, Value>) -> Result<(), Failure> {
    let is_unused =
        |value: &Value| value.is_null() || *value == json!(false) || *value == json!("");
    // Turso's CLI sends `image: "latest"` by default.
    let asked = properties
        .iter()
        .find(|(name, value)| !(is_unused(value) || (*name == "image" && *value == "latest")));
    let Some((name, _)) = asked else {
        return Ok(());
    };
    let advice = match name.as_str() {
        "schema" | "is_schema" => {
            "create databases from a seed, and change them with `tidemark migrations apply 'PATTERN'`"
        }
        _ => "leave it out",
    };
    Err(unsupported(&format!("the property '{name}'"), advice))
}

/// Parses a size in bytes, with an optional unit. Null, an empty string and zero mean no per-database limit.
fn size_limit(given: &Value) -> Result<Option<u64>, Failure> {
    let text = match given.as_str() {
        Some(text) => text.trim().to_ascii_lowercase(),
        None if given.is_null() => String::new(),
        None => given.to_string(),
    };
    if text.is_empty() {
        return Ok(None);
    }
    let (number, unit) = text.split_at(
        text.find(|it: char| !it.is_ascii_digit())
            .unwrap_or(text.len()),
    );
    let unit = unit.trim_start().trim_end_matches('b');
    let (base, prefix) = unit
        .strip_suffix('i')
        .map_or((1000_u64, unit), |it| (1024, it));
    let power = (0..)
        .zip(["", "k", "m", "g", "t"])
        .find(|(_, it)| *it == prefix);
    let bytes =
        power.and_then(|(power, _)| number.parse::<u64>().ok()?.checked_mul(base.pow(power)));
    let bytes = bytes.ok_or_else(|| {
        invalid_property(
            "size_limit",
            format!("'{text}' is not a size such as 256mb or 1gb"),
        )
    })?;
    Ok(Some(bytes).filter(|it| *it > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_turso_writes_them() {
        let read = [
            json!("256mb"),
            json!("1 GiB"),
            json!("8192"),
            json!(8192),
            json!(""),
            Value::Null,
        ];
        let expected = [
            Some(256_000_000),
            Some(1 << 30),
            Some(8192),
            Some(8192),
            None,
            None,
        ];
        assert_eq!(read.map(|it| size_limit(&it).ok()), expected.map(Some));
        for bad in [
            json!("1.5gb"),
            json!("mb"),
            json!("1pb"),
            json!(-1),
            json!("99999999999tb"),
            json!("é"),
        ] {
            assert!(size_limit(&bad).is_err(), "{bad}");
        }
    }
}
