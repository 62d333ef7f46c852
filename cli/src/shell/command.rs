//! Parses the shell's own commands, which begin with a dot.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum as _;
use tidemark_client::SessionStart;
use tidemark_protocol::{Bookmark, Moment};

use super::mode::Mode;
use crate::moment::BadMoment;

/// What `.help` prints.
pub(crate) const HELP: &str = "\
.at [MOMENT]          Read the past, as of a moment; alone: the present again
.branch NAME [MOMENT] Make a database out of this one, as of now or of a moment, and open it
.bookmark             The newest state this session has seen, as text
.create NAME          Make a database and open it
.databases            All databases
.drop NAME            Delete a database; asks for its name
.dump [TABLE]         The database, or one table, as SQL
.explain SQL          How SQLite would run a statement
.export FILE [TABLE]  Write a file: SQL, a SQLite file, CSV or JSON; --help tells more
.help                 This text
.history [schema]     The last transactions, or those that changed the schema
.import FILE [TABLE]  Bring in a file: SQL, a SQLite file, CSV or JSON; --help tells more
.mode [MODE]          How rows look: table, csv, json, line or markdown
.open NAME            Go on with another database, by name or UUID; so does .use
.pager [on|off]       Read what is longer than the screen in $PAGER, or less
.preview MOMENT       What a restore of that moment would change, by table; changes nothing
.quit                 Leave; so do .exit and Ctrl-D
.read FILE            Run the SQL of a file as one transaction
.restore [MOMENT]     Bring the database back to a moment; alone: to that of the last .preview or .at
.schema [TABLE]       The statements that made the tables, or one of them
.session HOW          Begin a new session: unconstrained (the nearest copy, then never back in time),
                      primary (everything committed so far), a bookmark (not before that state),
                      or none (no session: each read sees every acknowledged write)
.status               What the node that answers says of itself
.tables               Tables and views
.timer [on|off]       Show what each request cost; so does .timing
.undo                 Undo the last .restore
.watch [TIME] SQL     Show a query's answer whenever it changes, until Ctrl-C; with a time such as 5s,
                      run it that often

A moment is 5m ago, 2026-12-26 09:46, a bookmark, or its short form such as 1.42.
help, exit and quit need no dot. SQL ends with a semicolon and may span lines.
Statements on one line are one transaction. BEGIN opens one that lasts until COMMIT or ROLLBACK.
Tab completes commands, tables and columns.";

/// These commands may be typed without a dot. No SQL statement is one of these words.
const WITHOUT_DOT: [&str; 3] = ["help", "exit", "quit"];

/// Whether the text is a shell command rather than SQL.
pub(crate) fn is_dot_command(text: &str) -> bool {
    let text = text.trim();
    let word = text.trim_end_matches(';');
    text.starts_with('.')
        || WITHOUT_DOT
            .iter()
            .any(|command| command.eq_ignore_ascii_case(word))
}

/// A command of the shell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum DotCommand {
    /// The past moment at which to read, or `None` to return to the present.
    At(Option<Moment>),
    Bookmark,
    /// The branch's name and moment. The default is the moment set by `.at`, or else the present.
    Branch(String, Option<Moment>),
    Create(String),
    Databases,
    Drop(String),
    Dump(Option<String>),
    Explain(String),
    /// The words are the command's arguments.
    Export(Vec<String>),
    Help,
    History {
        schema_only: bool,
    },
    /// The words are the command's arguments.
    Import(Vec<String>),
    /// `None` shows the current mode.
    Mode(Option<Mode>),
    Open(String),
    /// `None` toggles the pager.
    Pager(Option<bool>),
    Preview(Moment),
    Quit,
    Read(PathBuf),
    /// `None` means the moment of the last `.preview` or `.at`.
    Restore(Option<Moment>),
    Schema(Option<String>),
    Session(SessionMode),
    Status,
    Tables,
    /// `None` toggles the timer.
    Timing(Option<bool>),
    Undo,
    /// The polling interval (`None` to rerun after each write), and the query.
    Watch(Option<Duration>, String),
}

/// How fresh reads are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum SessionMode {
    /// A session whose first read may see any state, however stale.
    Unconstrained,
    /// A session whose first read sees all committed writes.
    Primary,
    /// A session that starts from a known state.
    From(Bookmark),
    /// No session: the primary answers.
    None,
}

/// The reason why a text is not a valid command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum DotCommandError {
    #[error("'{name}' is not a command of this shell: see .help")]
    Unknown { name: String },
    #[error(transparent)]
    Moment(#[from] BadMoment),
    #[error("{name} takes {wants}, got '{got}'")]
    Argument {
        name: &'static str,
        wants: &'static str,
        got: String,
    },
}

impl SessionMode {
    pub(crate) fn start(&self) -> Option<SessionStart> {
        match self {
            Self::Unconstrained => Some(SessionStart::Unconstrained),
            Self::Primary => Some(SessionStart::Primary),
            Self::From(bookmark) => Some(SessionStart::Bookmark(bookmark.to_string())),
            Self::None => None,
        }
    }
}

impl FromStr for SessionMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "unconstrained" => Ok(Self::Unconstrained),
            "primary" => Ok(Self::Primary),
            "none" => Ok(Self::None),
            bookmark => bookmark.parse().map(Self::From).map_err(|_| {
                format!("'{text}' is none of unconstrained, primary, none, or a bookmark")
            }),
        }
    }
}

impl FromStr for DotCommand {
    type Err = DotCommandError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, argument) = match text.trim().split_once(char::is_whitespace) {
            Some((name, argument)) => (name, argument.trim()),
            None => (text.trim(), ""),
        };
        // Accept a trailing semicolon, which users type out of habit.
        let argument = argument.trim_end_matches(';').trim_end();
        let name = name.trim_end_matches(';').to_ascii_lowercase();
        let wrong = |name, wants| DotCommandError::Argument {
            name,
            wants,
            got: argument.to_owned(),
        };
        let nothing = |name, command| match argument {
            "" => Ok(command),
            _ => Err(wrong(name, "nothing")),
        };
        let word = |name| match argument {
            "" => Err(wrong(name, "a name")),
            word if word.contains(char::is_whitespace) => Err(wrong(name, "one name")),
            word => Ok(word.to_owned()),
        };
        let switch = |name| match argument {
            "" => Ok(None),
            "on" => Ok(Some(true)),
            "off" => Ok(Some(false)),
            _ => Err(wrong(name, "on or off")),
        };
        let words = |name| match shlex::split(argument) {
            Some(words) if !words.is_empty() => Ok(words),
            Some(_) => Err(wrong(name, "a file")),
            None => Err(wrong(name, "words with closed quotes")),
        };
        let optional = || (!argument.is_empty()).then(|| argument.to_owned());
        match name.as_str() {
            ".at" => Ok(Self::At(moment(argument)?)),
            ".bookmark" => nothing(".bookmark", Self::Bookmark),
            ".branch" => match argument.split_once(char::is_whitespace) {
                Some((name, at)) => Ok(Self::Branch(name.to_owned(), moment(at)?)),
                None => Ok(Self::Branch(word(".branch")?, None)),
            },
            ".create" => word(".create").map(Self::Create),
            ".databases" => nothing(".databases", Self::Databases),
            ".drop" => word(".drop").map(Self::Drop),
            ".dump" => Ok(Self::Dump(optional())),
            ".explain" => optional()
                .map(Self::Explain)
                .ok_or_else(|| wrong(".explain", "a statement")),
            ".help" | "help" => nothing(".help", Self::Help),
            ".history" => match argument.trim_start_matches('-') {
                "" => Ok(Self::History { schema_only: false }),
                "schema" => Ok(Self::History { schema_only: true }),
                _ => Err(wrong(".history", "nothing or 'schema'")),
            },
            ".export" => words(".export").map(Self::Export),
            ".import" => words(".import").map(Self::Import),
            ".mode" if argument.is_empty() => Ok(Self::Mode(None)),
            ".mode" => Mode::from_str(argument, true)
                .map(|mode| Self::Mode(Some(mode)))
                .map_err(|_| wrong(".mode", "table, csv, json, line or markdown")),
            ".open" | ".use" => word(".open").map(Self::Open),
            ".pager" => switch(".pager").map(Self::Pager),
            ".preview" => moment(argument)?
                .map(Self::Preview)
                .ok_or_else(|| wrong(".preview", "a moment such as 5m ago")),
            ".quit" | ".exit" | "quit" | "exit" => nothing(".quit", Self::Quit),
            ".read" if argument.is_empty() => Err(wrong(".read", "a file")),
            ".read" => Ok(Self::Read(PathBuf::from(argument))),
            ".restore" => Ok(Self::Restore(moment(argument)?)),
            ".schema" => Ok(Self::Schema(optional())),
            ".session" => argument
                .parse()
                .map(Self::Session)
                .map_err(|_| wrong(".session", "unconstrained, primary, none or a bookmark")),
            ".status" => nothing(".status", Self::Status),
            ".tables" => nothing(".tables", Self::Tables),
            ".timer" | ".timing" => switch(".timing").map(Self::Timing),
            ".undo" => nothing(".undo", Self::Undo),
            ".watch" => parse_watch(argument)
                .ok_or_else(|| wrong(".watch", "a query, perhaps after a time such as 5s")),
            _ => Err(DotCommandError::Unknown { name }),
        }
    }
}

/// Reads the argument of `.parse_watch`. As in psql, a time without a unit is in seconds.
fn parse_watch(text: &str) -> Option<DotCommand> {
    if !text.chars().next()?.is_ascii_digit() {
        return Some(DotCommand::Watch(None, text.to_owned()));
    }
    let (time, sql) = text.split_once(char::is_whitespace)?;
    let every = match time.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok()?,
        Err(_) => humantime::parse_duration(time).ok()?,
    };
    Some(DotCommand::Watch(Some(every), sql.trim().to_owned()))
}

/// Reads a moment, if there is one. It may be in quotes, as on a command line.
fn moment(text: &str) -> Result<Option<Moment>, BadMoment> {
    let bare = text.trim().trim_matches(['\'', '"']);
    (!text.is_empty())
        .then(|| crate::moment::parse(bare))
        .transpose()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn commands_are_read_with_their_arguments() {
        let check = |text: &str, expected| {
            assert_eq!(text.parse::<DotCommand>().unwrap(), expected, "{text}");
        };
        check(".tables", DotCommand::Tables);
        check("  .open  shop ; ", DotCommand::Open("shop".to_owned()));
        check(".schema", DotCommand::Schema(None));
        check(
            ".schema my table",
            DotCommand::Schema(Some("my table".to_owned())),
        );
        check(".read a b.sql", DotCommand::Read(PathBuf::from("a b.sql")));
        check(".session none", DotCommand::Session(SessionMode::None));
        check(".at", DotCommand::At(None));
        let past = Some(Moment::Time(1000));
        check(".at 1970-01-01T00:00:01Z;", DotCommand::At(past));
        let name = || "copy".to_owned();
        check(
            ".preview 1970-01-01T00:00:01Z",
            DotCommand::Preview(Moment::Time(1000)),
        );
        check(".branch copy", DotCommand::Branch(name(), None));
        check(
            ".branch copy 1970-01-01T00:00:01Z;",
            DotCommand::Branch(name(), past),
        );
        let ago = Some(Moment::Ago(Duration::from_secs(300)));
        check(".branch copy  '5m ago'", DotCommand::Branch(name(), ago));
        check(".restore 5m ago;", DotCommand::Restore(ago));
        check(".timing", DotCommand::Timing(None));
        check(".timing off", DotCommand::Timing(Some(false)));
        check(".pager off", DotCommand::Pager(Some(false)));
        check(".quit;", DotCommand::Quit);
        check(".use shop", DotCommand::Open("shop".to_owned()));
        check(".timer on", DotCommand::Timing(Some(true)));
        check(".mode CSV", DotCommand::Mode(Some(Mode::Csv)));
        let parse_watch = |every| DotCommand::Watch(every, "SELECT 1".to_owned());
        check(".watch SELECT 1;", parse_watch(None));
        check(
            ".watch 1m  SELECT 1",
            parse_watch(Some(Duration::from_secs(60))),
        );
        check(
            ".watch 2 SELECT 1",
            parse_watch(Some(Duration::from_secs(2))),
        );
        check(".dump", DotCommand::Dump(None));
        let words = ["my file.csv", "towns"].map(str::to_owned).to_vec();
        check(".import 'my file.csv' towns", DotCommand::Import(words));
        check(
            ".explain SELECT 1;",
            DotCommand::Explain("SELECT 1".to_owned()),
        );
    }

    /// `exit` must not produce a SQL error, and SQL must not be taken for a command.
    #[test]
    fn some_commands_need_no_dot() {
        for (text, expected) in [
            ("exit", DotCommand::Quit),
            ("Quit;", DotCommand::Quit),
            ("help", DotCommand::Help),
        ] {
            assert!(is_dot_command(text), "{text}");
            assert_eq!(text.parse::<DotCommand>().unwrap(), expected, "{text}");
        }
        for text in ["exits", "help me", "SELECT 1;", "quit; SELECT 1;", ""] {
            assert!(!is_dot_command(text), "{text}");
        }
    }

    #[test]
    fn every_command_of_the_help_is_known() {
        for line in HELP.lines().filter(|line| line.starts_with('.')) {
            let name = line.split_whitespace().next().unwrap();
            let unknown = DotCommandError::Unknown {
                name: name.to_owned(),
            };
            assert_ne!(name.parse::<DotCommand>(), Err(unknown));
        }
    }

    #[test]
    fn what_does_not_fit_is_named() {
        let text = |text: &str| text.parse::<DotCommand>().unwrap_err().to_string();
        assert_eq!(
            text(".frobnicate x"),
            "'.frobnicate' is not a command of this shell: see .help"
        );
        assert_eq!(
            text(".timing maybe"),
            ".timing takes on or off, got 'maybe'"
        );
        for wrong in [".watch", ".watch 5s", ".watch 5x SELECT 1"] {
            assert!(text(wrong).starts_with(".watch takes a query"), "{wrong}");
        }
        assert_eq!(text(".open"), ".open takes a name, got ''");
        assert_eq!(text(".open a b"), ".open takes one name, got 'a b'");
        assert_eq!(text(".branch"), ".branch takes a name, got ''");
        for wrong in ["yesterday", "1970-01-01T00:00:01Z more"] {
            let said = text(&format!(".branch copy {wrong}"));
            assert!(
                said.starts_with(&format!("'{wrong}' is not a moment")),
                "{said}"
            );
        }
        assert_eq!(
            text(".session garbage"),
            ".session takes unconstrained, primary, none or a bookmark, got 'garbage'"
        );
    }
}
