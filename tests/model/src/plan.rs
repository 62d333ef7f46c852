//! What a seed turns on.

use crate::action::Action;
use crate::entrance::Entrance;
use crate::random::Random;
use crate::sql::Topic;

/// These actions change what later ones find, so they are chosen more often.
const FREQUENT: [Action; 7] = [
    Action::Restore,
    Action::Restore,
    Action::Restore,
    Action::Migrate,
    Action::Commit,
    Action::RollBack,
    Action::Edit,
];

/// What a run does, or what one of its clients does for a while.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    pub(crate) topics: Vec<Topic>,
    pub(crate) entrances: Vec<Entrance>,
}

impl Plan {
    pub(crate) fn everything() -> Self {
        Self {
            actions: [Action::ALL, &FREQUENT, &FREQUENT, &FREQUENT].concat(),
            topics: Topic::ALL.to_vec(),
            entrances: Entrance::ALL.to_vec(),
        }
    }

    /// Keeps all or half of each list.
    pub(crate) fn narrowed(&self, random: &Random) -> Self {
        let share = || 1 + random.below(2);
        Self {
            actions: random.subset(&self.actions, share()),
            topics: random.subset(&self.topics, share()),
            entrances: random.subset(&self.entrances, share()),
        }
    }

    /// Keeps only two or three actions, and one or two topics.
    pub(crate) fn focused(&self, random: &Random) -> Self {
        Self {
            actions: (0..2 + random.below(2))
                .map(|_| random.pick(&self.actions))
                .collect(),
            topics: (0..1 + random.below(2))
                .map(|_| random.pick(&self.topics))
                .collect(),
            entrances: self.entrances.clone(),
        }
    }
}
