//! The kinds of programs, and the other client that writes between their steps.

mod expression;
mod generator;
mod listed;
mod long;
mod script;

use fastrand::Rng;

use self::generator::Generator;
pub(crate) use self::script::Script;
use crate::paths::Path;
use crate::program::{Program, Statement, Step};

/// The table of the other client. Every database has it from the start.
pub(crate) const OTHER_TABLE: &str = "CREATE TABLE others (id INTEGER PRIMARY KEY, note TEXT)";

/// Steps of a random program.
const RANDOM_STEPS: usize = 120;
const ALTERATION_STEPS: usize = 60;

/// A kind of program: generated, read from a script, or built from a list that libSQL gives.
#[derive(Clone)]
pub(crate) enum Kind {
    /// Random tables, writes and queries.
    Random,
    /// Random changes of columns and indexes, between writes.
    Alterations,
    /// A file of `scripts/`.
    Script(Script),
    /// Calls of every function that libSQL lists.
    Functions,
    /// Every PRAGMA that libSQL lists, read and set.
    Pragmas,
    /// A virtual table of every module that libSQL lists.
    Modules,
    /// Several texts, each some hundred times with new parameters.
    Repeated,
    /// One text 50,000 times with new parameters.
    Long,
    /// Work on a table of 100,000 rows.
    Large,
}

impl Kind {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Random => "random",
            Self::Alterations => "alterations",
            Self::Script(script) => &script.name,
            Self::Functions => "functions",
            Self::Pragmas => "pragmas",
            Self::Modules => "modules",
            Self::Repeated => "repeated",
            Self::Long => "long",
            Self::Large => "large",
        }
    }

    pub(crate) fn runs_on(&self, path: Path) -> bool {
        let needs_stream = matches!(self, Self::Script(script) if script.needs_stream());
        !needs_stream || matches!(path, Path::Http | Path::Socket | Path::Shell)
    }

    pub(crate) fn program(&self, mut rng: Rng) -> anyhow::Result<Program> {
        // The other client writes once every `period` steps.
        let (own, period, is_survey) = match self {
            Self::Random => {
                let mut generator = Generator::new(rng.fork());
                let steps = (0..RANDOM_STEPS).map(|_| generator.step());
                (steps.collect(), 8, false)
            }
            Self::Alterations => {
                let mut generator = Generator::new(rng.fork());
                let steps = (0..ALTERATION_STEPS).map(|_| generator.alteration());
                (steps.collect(), 8, false)
            }
            Self::Script(script) => (script.steps(&mut rng), 12, true),
            Self::Functions => (listed::functions(&mut rng)?, 50, true),
            Self::Pragmas => (listed::pragmas()?, 50, true),
            Self::Modules => (listed::modules()?, 12, true),
            Self::Repeated => (long::repeated(&mut rng), 40, false),
            Self::Long => (long::long(&mut rng), 10, false),
            Self::Large => (long::large(&mut rng), 4, false),
        };
        let mut steps = Vec::new();
        for step in own {
            steps.push(step);
            if rng.usize(..period) == 0 {
                steps.push(other_client(&mut rng));
            }
        }
        Ok(Program { steps, is_survey })
    }
}

/// Returns a write that changes what SQLite keeps per connection: the last rowid, the counters, and at times a
/// setting. A change of the schema makes SQLite compile cached statements again.
fn other_client(rng: &mut Rng) -> Step {
    let rows: Vec<_> = (0..rng.usize(3..8))
        .map(|_| format!("({}, 'other')", rng.u32(1_000_000..2_000_000)))
        .collect();
    let insert = format!("INSERT OR REPLACE INTO others VALUES {}", rows.join(", "));
    let before = [
        "DELETE FROM others WHERE id % 3 = 0",
        "UPDATE others SET note = 'changed' WHERE id % 2 = 0",
        // Not `case_sensitive_like`: after it libSQL cannot read a schema with LIKE in a generated column.
        "PRAGMA reverse_unordered_selects = ON",
        "PRAGMA recursive_triggers = ON",
        "PRAGMA ignore_check_constraints = ON",
        "CREATE INDEX IF NOT EXISTS others_by_note ON others (note)",
        "DROP INDEX IF EXISTS others_by_note",
    ];
    let before = expression::one(rng, &before);
    Step::Other(vec![Statement::new(before), Statement::new(insert)])
}
