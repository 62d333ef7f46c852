//! Parses the name of a migration file into its kind and its sort order.

/// A file whose name has one of these words may undo a migration.
const DOWN: [&str; 4] = ["down", "undo", "rollback", "revert"];
const UP: [&str; 2] = ["up", "do"];
/// File managers and people add these words to the name of a copy.
const COPY: [&str; 7] = ["copy", "copia", "cópia", "copie", "kopie", "bak", "orig"];
/// `git mergetool`, Syncthing and ownCloud add these to the name of a copy, before a number.
const CONFLICT: [&str; 6] = [
    "_BACKUP_",
    "_BASE_",
    "_LOCAL_",
    "_REMOTE_",
    ".sync-conflict-",
    "_conflict-",
];
/// Extensions of programming languages in which other tools allow migrations, mixed with SQL ones.
const CODE_EXTENSIONS: [&str; 11] = [
    "cjs", "fizz", "go", "java", "js", "kt", "mjs", "py", "rb", "rs", "ts",
];
/// Notes, settings and data with these extensions often lie beside migrations, under similar names.
const DATA_EXTENSIONS: [&str; 10] = [
    "conf", "csv", "db", "json", "md", "sqlite", "sqlite3", "toml", "yaml", "yml",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `1_name.sql` or `name.sql`, as wrangler, goose and most other tools have it.
    Plain,
    /// `1_name.up.sql`, or `1.do.name.sql`.
    Up,
    /// `1_name.down.sql`, `1_name/down.sql`, `1.name.rollback.sql` and the like.
    Down,
    /// `1_name/migration.sql` or `1_name/up.sql`.
    Nested,
    /// One of Flyway's `V1__name.sql`, `U1__name.sql`, `B1__name.sql` and `R__name.sql`, by its letter.
    Flyway(char),
    /// A numbered file in a programming language.
    Program,
    /// Any other SQL file in a subfolder.
    Elsewhere,
}

#[derive(Clone, Debug)]
pub struct FileName {
    /// The path within the folder, with slashes.
    pub path: String,
    pub kind: Kind,
    /// The parts of the version number. Empty if the name has none.
    pub version: Vec<u128>,
    /// The words after the version, in lower case, without direction words such as "up" and "down".
    pub words: Vec<String>,
    /// The number of `DOWN` words at the start and end of the name. Only a hint: `5_scale_down.sql` may undo nothing.
    pub(crate) down_words: usize,
}

/// Returns a path or a recorded name without its folders.
pub fn base_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Returns the name that a file such as `2_name.sql.txt`, `2_name.slq` or `2_name` would need, if it looks like a migration.
pub(crate) fn intended_name(path: &str) -> Option<String> {
    let name = base_name(path);
    let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
    let extension = extension.to_ascii_lowercase();
    if name.starts_with(['.', '#'])
        || stem.to_ascii_lowercase().ends_with("readme")
        || DATA_EXTENSIONS.contains(&&*extension)
        || CODE_EXTENSIONS.contains(&&*extension)
    {
        return None;
    }
    let folders = &path[..path.len() - name.len()];
    if let Some(at) = name.to_ascii_lowercase().rfind(".sql") {
        return Some(format!("{folders}{}", &name[..at + ".sql".len()]));
    }
    let is_numbered = |name: &str| name.starts_with(|it: char| it.is_ascii_digit());
    let is_like_migration = match folders {
        "" => is_numbered(name),
        _ => is_numbered(folders) && ["migration", "up"].contains(&stem),
    };
    (is_like_migration || flyway_letter(name).is_some()).then(|| format!("{folders}{stem}.sql"))
}

impl FileName {
    /// Returns `None` for a file that cannot be a migration.
    pub fn of(path: &str) -> Option<Self> {
        let (folders, file) = path.rsplit_once('/').unwrap_or(("", path));
        let (stem, extension) = file.rsplit_once('.')?;
        let stem = strip_copy_suffix(stem);
        let lower = stem.to_ascii_lowercase();
        let has_part = |words: &[&str]| lower.split('.').skip(1).any(|it| words.contains(&it));
        let flyway = flyway_letter(stem);
        let (kind, name) = if !extension.eq_ignore_ascii_case("sql") {
            let is_numbered = flyway.is_some() || stem.starts_with(|it: char| it.is_ascii_digit());
            let is_test = lower.ends_with("_test") || has_part(&["test", "spec", "d"]);
            let is_program = CODE_EXTENSIONS.contains(&extension) && folders.is_empty();
            (is_program && is_numbered && !is_test).then_some((Kind::Program, stem))?
        } else if DOWN.contains(&&*lower)
            || has_part(&DOWN)
            || folders
                .to_ascii_lowercase()
                .split('/')
                .any(|it| DOWN.contains(&strip_copy_suffix(it)))
        {
            (Kind::Down, stem)
        } else if let Some(letter) = flyway {
            (Kind::Flyway(letter), stem)
        } else if folders.is_empty() {
            (if has_part(&UP) { Kind::Up } else { Kind::Plain }, stem)
        } else if ["migration", "up"].contains(&&*lower) && !folders.contains('/') {
            (Kind::Nested, folders)
        } else {
            (Kind::Elsewhere, &path[..path.len() - ".sql".len()])
        };
        let (version, rest) = split_version(name, kind == Kind::Nested);
        let rest = rest.to_lowercase();
        let words = rest.split(|it: char| !it.is_alphanumeric());
        let words = words.filter(|word| !word.is_empty());
        let is_down = |word: &&str| DOWN.contains(word);
        let is_descriptive = |word: &&str| !UP.contains(word) && !is_down(word);
        Some(Self {
            path: path.to_owned(),
            kind,
            version,
            down_words: words.clone().take_while(is_down).count()
                + words.clone().rev().take_while(is_down).count(),
            words: words.filter(is_descriptive).map(str::to_owned).collect(),
        })
    }

    /// Sorts by the version, and then by the name with its numbers. Names without a version come last. Flyway orders its repeatable
    /// files by their descriptions, whichever folder they are in.
    pub fn order(&self) -> impl Ord + use<> {
        let is_digit = |byte: &u8| byte.is_ascii_digit();
        let runs = self
            .path
            .as_bytes()
            .chunk_by(|a, b| is_digit(a) && is_digit(b));
        let runs = runs.map(|run| match number(&String::from_utf8_lossy(run)) {
            Some(number) => (b'0', number),
            None => (run[0], 0),
        });
        (
            (self.kind == Kind::Flyway('R')).then(|| {
                base_name(&self.path)
                    .rsplit_once('.')
                    .map(|it| it.0.replace('_', " "))
            }),
            self.version.is_empty(),
            self.version.clone(),
            runs.collect::<Vec<_>>(),
            self.path.clone(),
        )
    }

    pub(crate) fn is_at_top(&self) -> bool {
        !self.path.contains('/')
    }

    /// Whether both names have a version, and the same one. The numbers right after it count too, as in `2026_01_15_name.sql`.
    pub(crate) fn has_number_of(&self, other: &Self) -> bool {
        let own = self.words.iter().map_while(|it| number(it));
        let others = other.words.iter().map_while(|it| number(it));
        !self.version.is_empty() && self.version == other.version && own.eq(others)
    }

    /// Whether `other` may be this file renamed: it has the same number (also as in `v1_name.sql`) or description.
    pub fn may_be_renamed_to(&self, other: &Self) -> bool {
        let has_digit = |word: &&String| word.contains(|it: char| it.is_ascii_digit());
        let [own, others] = [self, other].map(|name| {
            let label = name
                .words
                .first()
                .filter(|it| name.version.is_empty() && has_digit(it));
            let numbers = name.words.iter().map_while(|it| number(it)).count();
            (
                label,
                name.words[numbers.max(label.iter().len())..].concat(),
            )
        });
        self.has_number_of(other)
            || (own.0.is_some() && own.0 == others.0)
            || (!own.1.is_empty() && own.1 == others.1)
    }

    /// Whether the name is one that a copy of `original`, or of its folder, would get.
    pub(crate) fn is_copy_of(&self, original: &Self) -> bool {
        // Any non-letter suffix after a whole `1_name.up` or `1_name.down` marks a copy: no real migration is named so.
        let has_direction = matches!(original.kind, Kind::Up | Kind::Down);
        let is_free = has_direction && original.is_at_top();
        let is_addition = |rest: &str| {
            is_copy_suffix(rest) || (is_free && !rest.starts_with(char::is_alphabetic))
        };
        let is_alike = |(own, other): (&str, &str)| match own.strip_prefix(other) {
            Some(rest) => rest.is_empty() || is_addition(rest),
            None => own.strip_prefix("Copy of ") == Some(other),
        };
        self.parts().zip(original.parts()).all(is_alike)
            && self.parts().count() == original.parts().count()
            && self.parts().ne(original.parts())
    }

    /// The folders, and then the file's name without its extension.
    fn parts(&self) -> impl Iterator<Item = &str> {
        let path = self.path.as_str();
        path.rsplit_once('.').map_or(path, |it| it.0).split('/')
    }
}

/// Whether the end of a name is like ` - Copy` in any language, ` (1)`, ` 2`, `_copy2`, `.old`, `_LOCAL_123` or `-DESKTOP-AB12`.
fn is_copy_suffix(end: &str) -> bool {
    let is_filler = |it: char| it.is_ascii_digit() || " _-.".contains(it);
    let word = end.trim_matches(is_filler).to_lowercase();
    let beginnings = [" - ", " – ", " — ", " (", "("];
    let conflict = CONFLICT.iter().find_map(|it| end.strip_prefix(*it));
    // OneDrive adds the name of the computer.
    let is_computer = end.starts_with('-')
        && !word.is_empty()
        && (end.bytes()).all(|it| it == b'-' || it.is_ascii_uppercase() || it.is_ascii_digit());
    is_computer
        || beginnings.iter().any(|it| end.starts_with(*it))
        || conflict.is_some_and(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
        || (end.starts_with('.') && ["old", "backup", "sql"].contains(&word.as_str()))
        || (end.starts_with(' ') && word.is_empty())
        || (end.starts_with(is_filler) && COPY.contains(&word.as_str()))
}

/// Turns `1_name.down - Copy` into `1_name.down`. The copy is a down migration too, even if its original is gone.
fn strip_copy_suffix(name: &str) -> &str {
    let lower = name.to_ascii_lowercase();
    let found = DOWN.iter().flat_map(|word| lower.match_indices(*word));
    let ends = found.map(|(start, word)| start + word.len());
    let end = ends.filter(|end| is_copy_suffix(&name[*end..])).min();
    &name[..end.unwrap_or(name.len())]
}

fn flyway_letter(stem: &str) -> Option<char> {
    let (prefix, _) = stem.split_once("__")?;
    let version = prefix.strip_prefix(['V', 'U', 'B']).unwrap_or_default();
    let is_version = version.split(['.', '_']).all(|part| number(part).is_some());
    prefix
        .chars()
        .next()
        .filter(|_| is_version || prefix == "R")
}

/// Returns the version that a name begins with, and the rest of the name.
pub fn split_version(name: &str, is_folder: bool) -> (Vec<u128>, &str) {
    let (version, rest) = match name.split_once("__") {
        Some((prefix, rest)) if flyway_letter(name).is_some() => (&prefix[1..], rest),
        Some(_) | None => {
            let is_part = |it: char| it.is_ascii_digit() || it == '.' || (is_folder && it == '-');
            name.split_at(name.find(|it| !is_part(it)).unwrap_or(name.len()))
        }
    };
    // Diesel names its folders by the time, with dashes or without, and perhaps with a counter.
    let digits = version.replace('-', "");
    let is_time = version.find('-') == Some(4) && digits.len() >= 8 && !digits.contains('.');
    let mut parts: Vec<u128> = if is_time {
        let time = format!("{digits:0<14}");
        [&time[..14], &time[14..]]
            .into_iter()
            .map_while(number)
            .collect()
    } else {
        version.split(['.', '_', '-']).map_while(number).collect()
    };
    while parts.len() > 1 && parts.last() == Some(&0) {
        parts.pop();
    }
    (parts, rest)
}

fn number(digits: &str) -> Option<u128> {
    let is_number = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u128::MAX))
}
