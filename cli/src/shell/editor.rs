//! Typing at a terminal: line editing, history, completion, statements over several lines.

use std::path::PathBuf;

use rustyline::completion::{Completer, FilenameCompleter, Pair, unescape};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Editor, Helper};

use super::command::is_dot_command;
use super::completion::{SharedNames, candidates};
use super::statement::is_complete;

/// Name of the history file in the home directory.
const HISTORY_FILE: &str = ".tidemark_history";
/// Entries the history keeps.
const HISTORY_LENGTH: usize = 2000;
/// The prompt for the continuation lines of a statement. It is padded to the main prompt's width.
const CONTINUATION: &str = "...> ";

/// The result of reading from the terminal.
pub(crate) enum Input {
    /// A dot command or complete SQL.
    Text(String),
    /// Ctrl-C: what was typed is dropped.
    Cancelled,
    /// Ctrl-D.
    End,
}

/// The kind of input that the shell expects next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InputKind {
    /// A dot command or complete SQL, on as many lines as it takes.
    Statement,
    /// Any single line: the reply to a confirmation prompt.
    Line,
}

/// Reads statements from the terminal.
pub(crate) struct LineEditor {
    editor: Editor<TabCompleter, FileHistory>,
    /// The history file, or `None` if there is no home directory.
    history: Option<PathBuf>,
}

impl LineEditor {
    /// Opens the editor, and loads the history file.
    pub(crate) fn open(known: SharedNames) -> rustyline::Result<Self> {
        let config = Config::builder()
            .max_history_size(HISTORY_LENGTH)?
            // A leading space keeps a statement with a secret out of the history.
            .history_ignore_space(true)
            .completion_type(CompletionType::List)
            .build();
        let mut editor = Editor::with_config(config)?;
        editor.set_helper(Some(TabCompleter {
            known,
            files: FilenameCompleter::new(),
        }));
        let history = std::env::home_dir().map(|home| home.join(HISTORY_FILE));
        if let Some(path) = &history {
            // The history file does not exist on first use.
            let _ = editor.load_history(path);
        }
        Ok(Self { editor, history })
    }

    /// Reads one statement or one line from the terminal. Blocks the thread.
    pub(crate) fn read(&mut self, prompt: &str, wanted: InputKind) -> rustyline::Result<Input> {
        let further = format!("{CONTINUATION:>width$}", width = prompt.chars().count());
        let mut text = String::new();
        loop {
            let prompt = if text.is_empty() { prompt } else { &further };
            match self.editor.readline(prompt) {
                Ok(line) => text.push_str(&line),
                Err(ReadlineError::Interrupted) => return Ok(Input::Cancelled),
                Err(ReadlineError::Eof) => return Ok(Input::End),
                Err(error) => return Err(error),
            }
            if wanted == InputKind::Line {
                return Ok(Input::Text(text));
            }
            let typed = text.trim();
            if typed.is_empty() || is_dot_command(typed) || is_complete(typed) {
                self.add_to_history(&text)?;
                return Ok(Input::Text(text));
            }
            text.push('\n');
        }
    }

    /// Adds a statement to the history, with all its lines as one entry.
    fn add_to_history(&mut self, text: &str) -> rustyline::Result<()> {
        self.editor.add_history_entry(text)?;
        if let Some(path) = &self.history {
            // Save now, so that a killed shell loses no history. Errors are ignored.
            let _ = self.editor.append_history(path);
        }
        Ok(())
    }
}

/// Completes names, keywords and file names.
struct TabCompleter {
    known: SharedNames,
    files: FilenameCompleter,
}

impl Completer for TabCompleter {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _context: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, mut found) = self.find(line, at)?;
        // Drop candidates with control characters, because the editor prints them unescaped.
        found.retain(|pair| crate::terminal::escape_line(&pair.replacement) == pair.replacement);
        Ok((start, found))
    }
}

impl TabCompleter {
    fn find(&self, line: &str, at: usize) -> rustyline::Result<(usize, Vec<Pair>)> {
        let typed = &line[..at];
        if typed.starts_with(".import ") || typed.starts_with(".export ") {
            return self.files.complete_path(line, at);
        }
        if typed.starts_with(".read ") {
            // `.read` takes the rest of the line as the file name, so undo the escaping of spaces.
            let (start, mut files) = self.files.complete_path(line, at)?;
            for file in &mut files {
                file.replacement = unescape(&file.replacement, Some('\\')).into_owned();
            }
            return Ok((start, files));
        }
        let (start, words) = candidates(typed, &self.known.get());
        let pair = |word: String| Pair {
            display: word.clone(),
            replacement: word,
        };
        Ok((start, words.into_iter().map(pair).collect()))
    }
}

impl Hinter for TabCompleter {
    type Hint = String;
}

impl Highlighter for TabCompleter {}

impl Validator for TabCompleter {}

impl Helper for TabCompleter {}
