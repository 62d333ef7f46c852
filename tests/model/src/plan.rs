//! What a seed turns on.

use std::collections::BTreeSet;
use std::fmt::Debug;

use crate::action::Action;
use crate::entrance::Entrance;
use crate::random::Random;
use crate::sql::Topic;

/// These actions change what later ones find, so they are chosen more often.
const FREQUENT: [Action; 8] = [
    Action::Restore,
    Action::Restore,
    Action::Restore,
    Action::Migrate,
    Action::Commit,
    Action::WriteLate,
    Action::RollBack,
    Action::Edit,
];

/// Connections keep something of these between requests, so they are chosen more often.
const CACHED: [Topic; 2] = [Topic::Cascades, Topic::Search];

/// What a run does, or what one of its clients does for a while.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    pub(crate) topics: Vec<Topic>,
    pub(crate) entrances: Vec<Entrance>,
}

impl Plan {
    /// Has all actions, topics and entrances. If `only` names some of a list, that list has no others.
    pub(crate) fn limited_to(only: &[String]) -> Self {
        let name = |it: &dyn Debug| format!("{it:?}");
        Self {
            actions: named(
                [Action::ALL, &FREQUENT, &FREQUENT, &FREQUENT].concat(),
                only,
                |it| name(it),
            ),
            topics: named([Topic::ALL, &CACHED, &CACHED].concat(), only, |it| name(it)),
            entrances: named(Entrance::ALL.to_vec(), only, |it| name(it)),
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

    /// Keeps only two or three actions, one or two topics, and often one entrance.
    pub(crate) fn focused(&self, random: &Random) -> Self {
        Self {
            actions: (0..2 + random.below(2))
                .map(|_| random.pick(&self.actions))
                .collect(),
            topics: (0..1 + random.below(2))
                .map(|_| random.pick(&self.topics))
                .collect(),
            entrances: match random.one_in(4) {
                true => self.entrances.clone(),
                false => vec![random.pick(&self.entrances)],
            },
        }
    }
}

/// Returns the items that `only` names, or all if it names none of them.
pub(crate) fn named<T>(mut items: Vec<T>, only: &[String], name: impl Fn(&T) -> String) -> Vec<T> {
    if items.iter().any(|it| only.contains(&name(it))) {
        items.retain(|it| only.contains(&name(it)));
    }
    items
}

/// Returns the names of all actions, topics and entrances.
pub(crate) fn operations() -> BTreeSet<String> {
    let actions = Action::ALL.iter().map(|it| format!("{it:?}"));
    let topics = Topic::ALL.iter().map(|it| format!("{it:?}"));
    let entrances = Entrance::ALL.iter().map(|it| format!("{it:?}"));
    actions.chain(topics).chain(entrances).collect()
}
