//! Reads a database's migration settings from the configuration file of wrangler, Cloudflare's CLI.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde::Deserialize;

use crate::dotenv;
use crate::folder::Folder;

/// wrangler's configuration files, in order of precedence. Each is searched for in all parent directories.
const FILES: [&str; 3] = ["wrangler.json", "wrangler.jsonc", "wrangler.toml"];
const FOLDER_DEFAULT: &str = "migrations";

#[derive(Default, Debug, Deserialize)]
#[serde(default)]
struct Config {
    d1_databases: Vec<Binding>,
    env: BTreeMap<String, Config>,
}

/// An entry of `d1_databases`. The default stands for a project without one.
#[derive(Clone, Default, Debug, Deserialize)]
pub struct Binding {
    binding: Option<String>,
    database_name: Option<String>,
    database_id: Option<String>,
    migrations_dir: Option<String>,
    migrations_pattern: Option<String>,
    pub migrations_table: Option<String>,
    /// Paths are relative to this folder, which holds the configuration.
    #[serde(skip)]
    root: PathBuf,
    /// The configuration has several entries, and none is for the database.
    #[serde(skip)]
    is_ambiguous: bool,
    /// The entry's environment as a suffix for messages, such as ` (environment staging)`.
    #[serde(skip)]
    environment: Option<String>,
    /// The configuration has the database, at its top level or in any environment.
    #[serde(skip)]
    is_listed: bool,
}

/// Finds the entry that applies to a database. Without an `environment`, the `.env` files may name one.
pub fn binding(
    file: Option<&Path>,
    environment: Option<&str>,
    env_files: &[PathBuf],
    database: Option<&str>,
) -> anyhow::Result<Binding> {
    let here = std::env::current_dir().context("find the current directory")?;
    let above = |name| here.ancestors().map(move |folder| folder.join(name));
    let nearest = || FILES.iter().flat_map(above).find(|path| path.is_file());
    let Some(path) = file.map(Path::to_owned).or_else(nearest) else {
        ensure!(
            environment.is_none_or(str::is_empty),
            "--env needs wrangler's configuration: name the file with --config"
        );
        return Ok(Binding::default());
    };
    let path = path.strip_prefix(&here).unwrap_or(&path);
    let config = Config::read(path).with_context(|| path.display().to_string())?;
    let (name, source) = match environment {
        Some(name) => (name.to_owned(), String::new()),
        // Like wrangler, ignore `CLOUDFLARE_ENV` in `.env` files if the configuration has no environments.
        None if config.env.is_empty() => Default::default(),
        None => dotenv::environment(env_files)?
            .map(|(name, file)| (name, format!(", from {}", file.display())))
            .unwrap_or_default(),
    };
    let name = Some(name.as_str()).filter(|name| !name.is_empty());
    let environment = name.map(|name| format!(" (environment {name}{source})"));
    let context = format!("{}{}", path.display(), environment.as_deref().unwrap_or(""));
    Ok(Binding {
        root: path.parent().map(Path::to_owned).unwrap_or_default(),
        environment,
        is_listed: database.is_some_and(|it| config.lists(it)),
        ..config.choose(name, database).context(context)?
    })
}

impl Config {
    fn read(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(path)?;
        let text = text.trim_start_matches('\u{feff}');
        if path.extension().is_some_and(|it| it == "toml") {
            // The file's other tables may hold secrets.
            return toml::from_str(text).map_err(|error| {
                let offset = error.span().map(|it| it.start);
                anyhow::Error::msg(tidemark_host::redact::toml_error(
                    text,
                    offset,
                    error.message(),
                ))
            });
        }
        Ok(jsonc_parser::parse_to_serde_value(
            text,
            &Default::default(),
        )?)
    }

    fn lists(&self, database: &str) -> bool {
        self.d1_databases.iter().any(|it| it.is_for(database))
            || self.env.values().any(|it| it.lists(database))
    }

    fn choose(&self, environment: Option<&str>, database: Option<&str>) -> anyhow::Result<Binding> {
        if let Some(name) = environment {
            let config = self.env.get(name).filter(|it| !it.d1_databases.is_empty());
            let config = config.with_context(|| format!("no environment {name} has a database"))?;
            return config.choose(None, database);
        }
        let own = &self.d1_databases;
        if let Some(name) = database {
            let is_named = |it: &&Binding| it.is_for(name);
            // Binding names repeat across environments, so match other environments only by database name or id.
            let mut of_environments = self.env.values().flat_map(|it| &it.d1_databases);
            let found = (own.iter().find(is_named))
                .or_else(|| own.iter().find(|it| it.binding.as_deref() == database))
                .or_else(|| of_environments.find(is_named));
            if let Some(found) = found {
                return Ok(found.clone());
            }
        }
        match (own.as_slice(), database) {
            ([], _) => Ok(Binding::default()),
            // Another database, such as a branch, gets the migrations of the project's only one.
            ([only], _) => Ok(only.clone()),
            (several, None) => {
                let names: Vec<&str> = several.iter().filter_map(|it| it.database(None)).collect();
                bail!("say which database with --database: {}", names.join(", "))
            }
            (_, Some(_)) => Ok(Binding {
                is_ambiguous: true,
                ..Binding::default()
            }),
        }
    }
}

impl Binding {
    /// Resolves `named` to a database: this entry's database if `named` is absent or is the binding's name.
    pub fn database<'a>(&'a self, named: Option<&'a str>) -> Option<&'a str> {
        if named.is_some() && named != self.binding.as_deref() {
            return named;
        }
        // Prefer the name: the id may be from Cloudflare, or stale because undeleting a database changes its id.
        let own = self.database_name.as_ref().or(self.database_id.as_ref());
        own.map(String::as_str).or(named)
    }

    fn is_for(&self, database: &str) -> bool {
        [self.database_name.as_deref(), self.database_id.as_deref()].contains(&Some(database))
    }

    /// Returns a suffix for messages, such as ` (environment staging)`, if the database belongs to the selected wrangler environment.
    ///
    /// Fails if `named` belongs to another environment. A database that the configuration does not list, such as a branch, is
    /// accepted from the command line, but not from `TIDEMARK_DATABASE`, which may have been left set by mistake.
    pub fn check_environment(
        &self,
        named: Option<&str>,
        is_from_variable: bool,
    ) -> anyhow::Result<&str> {
        let (Some(environment), Some(name)) = (&self.environment, self.database(named)) else {
            return Ok("");
        };
        if self.is_for(name) {
            return Ok(environment.as_str());
        }
        let has_another = self.is_ambiguous || self.database(None).is_some();
        ensure!(
            !(has_another && is_from_variable),
            "TIDEMARK_DATABASE names {name}, but wrangler's configuration{environment} names another database: unset the \
             variable, or choose the environment of {name} with --env (--env= is the top level)"
        );
        ensure!(
            !(has_another && self.is_listed),
            "the command names {name}, but wrangler's configuration{environment} names another database: name that one, \
             or choose the environment of {name} with --env (--env= is the top level)"
        );
        Ok("")
    }

    pub fn is_configured(&self) -> bool {
        self.database(None).is_some() || self.binding.is_some()
    }

    pub fn folder(&self) -> anyhow::Result<Folder> {
        ensure!(
            !self.is_ambiguous,
            "wrangler's configuration has several databases, but not this one: name its folder with --dir"
        );
        let folder = normalised(self.migrations_dir.as_deref().unwrap_or(FOLDER_DEFAULT));
        let mut path = self.root.join(&folder);
        if path.as_os_str().is_empty() {
            path.push(".");
        }
        let Some(pattern) = &self.migrations_pattern else {
            return Folder::new(path, None);
        };
        match normalised(pattern).strip_prefix(&folder) {
            Ok(within) => Folder::new(path, within.to_str()),
            Err(_) => bail!(
                "migrations_pattern '{pattern}' must begin with migrations_dir '{}'",
                folder.display()
            ),
        }
    }
}

fn normalised(path: &str) -> PathBuf {
    let path = PathBuf::from(path.replace('\\', "/"));
    let parts = path.components();
    parts.filter(|part| *part != Component::CurDir).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const JSONC: &str = r#"{ // A comment.
        "main": "https://example/*", "d1_databases": [
            { "binding": "DB", "database_name": "shop", "migrations_table": "a", },
            { "binding": "LOG", "database_name": "log", "migrations_table": "b",
              "migrations_dir": "./sql/", "migrations_pattern": "sql/**/up.sql" },
        ],
        "env": { "test": { "d1_databases": [{ "binding": "DB", "database_name": "copy", "migrations_table": "c" }] } },
    }"#;
    const TOML: &str = r#"
        d1_databases = [
            { binding = "DB", database_name = "shop", migrations_table = "a" },
            { binding = "LOG", database_name = "log", migrations_table = "b", migrations_dir = "sql", migrations_pattern = "./sql/*/up.sql" },
        ]
        [[env.test.d1_databases]]
        binding = "DB"
        database_name = "copy"
        migrations_table = "c"
    "#;

    #[test]
    fn an_environment_is_named_only_with_its_own_database() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("wrangler.toml");
        std::fs::write(&path, TOML).unwrap();
        let label = Some(" (environment test)");
        for (environment, named, is_from_variable, wanted) in [
            ("test", None, false, label),
            ("test", Some("DB"), true, label),
            ("test", Some("copy"), true, label),
            ("test", Some("shop"), true, None),
            ("test", Some("shop"), false, None),
            ("test", Some("branch"), true, None),
            ("test", Some("branch"), false, Some("")),
            ("", Some("shop"), true, Some("")),
        ] {
            let found = binding(Some(&path), Some(environment), &[], named).unwrap();
            let words = found.check_environment(named, is_from_variable).ok();
            assert_eq!(words, wanted, "{named:?}, {is_from_variable}");
        }
    }

    #[test]
    fn a_database_is_found_by_name_binding_and_environment() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for (name, text) in [("wrangler.jsonc", JSONC), ("wrangler.toml", TOML)] {
            let path = root.join(name);
            std::fs::write(&path, text).unwrap();
            let find = |environment, named| binding(Some(&path), environment, &[], named);
            for (environment, named, database, table) in [
                (None, Some("DB"), "shop", "a"),
                (None, Some("log"), "log", "b"),
                (None, Some("copy"), "copy", "c"),
                (Some("test"), None, "copy", "c"),
                (Some("test"), Some("DB"), "copy", "c"),
                (Some("test"), Some("branch"), "branch", "c"),
            ] {
                let found = find(environment, named).unwrap();
                assert_eq!(found.database(named), Some(database));
                assert_eq!(found.migrations_table.unwrap(), table);
            }
            let folder = find(None, Some("LOG")).unwrap().folder().unwrap();
            let matches = ["1/up.sql", "1/down.sql"].map(|name| folder.matches(name));
            assert_eq!(matches, [Some(true), Some(false)]);
            assert!(find(None, None).is_err());
            assert!(find(Some("typo"), Some("DB")).is_err());
            assert!(find(None, Some("branch")).unwrap().folder().is_err());
        }
    }
}
