//! What `baton top` shows, and what each key does. Only [`Ask::Move`] changes anything, and it takes a "y" to come to one.

use std::time::Instant;

use ratatui::{crossterm::event::KeyCode, widgets::TableState};

use super::{
    agent::{Ask, News},
    dialog::Dialog,
};
use baton_api::{
    explain::Explanation,
    health::{GroupHealth, Health},
    status::{GroupStatus, StatusReport},
};
use baton_telemetry::event::Event;

/// Rows of a "page", whatever the terminal's height: what one has just seen stays in sight.
const PAGE: isize = 10;
/// Events that are kept: more than the agent has of each sort.
const EVENTS: usize = 1_000;

/// All that is on the screen.
#[derive(Debug)]
pub(super) struct State {
    /// The newest status.
    pub status: StatusReport,
    /// When it came.
    pub heard: Instant,
    /// Why there is no newer one.
    pub silence: Option<String>,
    /// What was recorded, oldest first.
    pub events: Vec<Event>,
    /// The group that is chosen, by name: it stays so when the order changes.
    pub chosen: Option<String>,
    /// What groups are looked for by.
    pub filter: String,
    /// Whether keys go there.
    pub typing: bool,
    /// What the lower part shows.
    pub pane: Pane,
    /// Whether the arrows move that, and not the choice of a group.
    pub below: bool,
    /// Lines of it that have gone above its edge.
    pub scrolled: usize,
    /// The rows of groups that are in sight.
    pub table: TableState,
    /// A move that is about to be ordered.
    pub dialog: Option<Dialog>,
    /// Whether the help screen is open.
    pub help: bool,
    /// What became of the last order, until the next key.
    pub said: Option<Result<String, String>>,
    /// Whether the terminal takes colours.
    pub colour: bool,
}

/// The lower part.
#[derive(Debug, Default)]
pub(super) enum Pane {
    /// What needs a person, and the newest changes of owner in a line each.
    #[default]
    Overview,
    /// Why the chosen group is where it is; `None`: the agent is still asked.
    Explanation(Option<Result<Box<Explanation>, String>>),
    /// The resources and checks of the selected group.
    Resources,
    /// Changes of owner, phase by phase.
    Failovers,
    /// Everything else that happened.
    Events,
}

/// What a key comes to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Press {
    /// Something else is shown, or nothing happens.
    Nothing,
    /// The agent is asked.
    Ask(Ask),
    /// Enough seen.
    Quit,
}

impl State {
    /// At the begin.
    pub fn new(status: StatusReport, colour: bool) -> Self {
        Self {
            status,
            heard: Instant::now(),
            silence: None,
            events: Vec::new(),
            chosen: None,
            filter: String::new(),
            typing: false,
            pane: Pane::default(),
            below: false,
            scrolled: 0,
            table: TableState::default(),
            dialog: None,
            help: false,
            said: None,
            colour,
        }
    }

    /// Takes what the agent said.
    pub fn hear(&mut self, news: News) {
        match news {
            News::Status(status) => {
                (self.status, self.heard, self.silence) = (*status, Instant::now(), None);
            }
            News::Silence(why) => self.silence = Some(why),
            News::Events { anew, events } => {
                if anew {
                    self.events.clear();
                }
                self.events.extend(events);
                self.events.drain(..self.events.len().saturating_sub(EVENTS));
            }
            News::Explanation(told) => {
                // It may be about the group that was chosen before.
                let current = told.as_ref().map_or(true, |told| Some(&told.group) == self.chosen.as_ref());
                if let Pane::Explanation(shown) = &mut self.pane
                    && current
                {
                    *shown = Some(told);
                }
            }
            News::Outlook(order, told) => {
                if let Some(dialog) = &mut self.dialog {
                    dialog.hear(&order, told);
                }
            }
            News::Ordered(told) => self.said = Some(told),
        }
    }

    /// The groups that are looked for, the gravest first.
    fn groups(&self) -> Vec<(GroupHealth, &GroupStatus)> {
        self.groups_in(&Health::of(&self.status))
    }

    /// Like [`Self::groups`], for a caller that has already evaluated the status.
    pub fn groups_in(&self, health: &Health) -> Vec<(GroupHealth, &GroupStatus)> {
        let wanted = self.filter.to_lowercase();
        let has = |text: &str| text.to_lowercase().contains(&wanted);
        let fits = |g: &GroupStatus| {
            has(&g.name) || g.owner.as_deref().is_some_and(has) || g.vips.iter().any(|vip| has(&vip.address))
        };
        let mut groups = health.worst_first(&self.status);
        groups.retain(|(_, group)| fits(group));
        groups
    }

    /// The place of the chosen group among them; the first, where it is not among them.
    pub fn place(&self, groups: &[(GroupHealth, &GroupStatus)]) -> usize {
        groups.iter().position(|(_, group)| Some(&group.name) == self.chosen.as_ref()).unwrap_or(0)
    }

    /// Chooses the group that stands so many rows further down.
    fn step(&mut self, rows: isize) -> Press {
        let groups = self.groups();
        let place = self.place(&groups).saturating_add_signed(rows).min(groups.len().saturating_sub(1));
        self.chosen = groups.get(place).map(|(_, group)| group.name.clone());
        self.explain()
    }

    /// Has the agent explain the chosen group for as long as the pane shows that.
    fn explain(&mut self) -> Press {
        let Pane::Explanation(shown) = &mut self.pane else { return Press::Nothing };
        if !matches!(shown, Some(Ok(told)) if Some(&told.group) == self.chosen.as_ref()) {
            (*shown, self.scrolled) = (None, 0);
        }
        Press::Ask(Ask::Explain(self.chosen.clone()))
    }

    fn open(&mut self, pane: Pane) -> Press {
        let explained = matches!(self.pane, Pane::Explanation(_));
        (self.pane, self.scrolled, self.below) = (pane, 0, false);
        if matches!(self.pane, Pane::Explanation(_)) {
            return self.step(0);
        }
        if explained { Press::Ask(Ask::Explain(None)) } else { Press::Nothing }
    }

    /// Moves what the arrows are about.
    fn go(&mut self, rows: isize) -> Press {
        if !self.below {
            return self.step(rows);
        }
        // What lies behind the end is cut off when it is drawn.
        self.scrolled = self.scrolled.saturating_add_signed(rows);
        Press::Nothing
    }

    /// Takes a key.
    pub fn press(&mut self, key: KeyCode) -> Press {
        self.said = None;
        if std::mem::take(&mut self.help) {
            return Press::Nothing;
        }
        if let Some(dialog) = self.dialog.take() {
            let (dialog, ask) = dialog.press(key);
            self.dialog = dialog;
            return ask.map_or(Press::Nothing, Press::Ask);
        }
        if self.typing {
            return self.look_for(key);
        }
        match key {
            KeyCode::Char('q') => return Press::Quit,
            KeyCode::Esc if !self.filter.is_empty() => self.filter.clear(),
            KeyCode::Esc | KeyCode::Char('o') => return self.open(Pane::Overview),
            KeyCode::Enter | KeyCode::Char('e') => return self.open(Pane::Explanation(None)),
            KeyCode::Char('r') => return self.open(Pane::Resources),
            KeyCode::Char('?') | KeyCode::F(1) => self.help = true,
            KeyCode::Char('f') => return self.open(Pane::Failovers),
            KeyCode::Char('l') => return self.open(Pane::Events),
            KeyCode::Char('/') => self.typing = true,
            KeyCode::Char('m') => {
                let groups = self.groups();
                let group = groups.get(self.place(&groups));
                self.dialog = group.map(|(_, group)| Dialog::of(group, &self.status));
            }
            KeyCode::Tab | KeyCode::BackTab => self.below = !self.below,
            KeyCode::Down | KeyCode::Char('j') => return self.go(1),
            KeyCode::Up | KeyCode::Char('k') => return self.go(-1),
            KeyCode::PageDown | KeyCode::Char(' ') => return self.go(PAGE),
            KeyCode::PageUp => return self.go(-PAGE),
            KeyCode::Home | KeyCode::Char('g') => return self.go(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => return self.go(isize::MAX),
            _ => {}
        }
        Press::Nothing
    }

    /// A key while somebody types what to look for.
    fn look_for(&mut self, key: KeyCode) -> Press {
        match key {
            KeyCode::Char(letter) => self.filter.push(letter),
            KeyCode::Backspace => drop(self.filter.pop()),
            KeyCode::Esc => {
                self.filter.clear();
                self.typing = false;
            }
            KeyCode::Enter | KeyCode::Tab => self.typing = false,
            KeyCode::Down => return self.step(1),
            KeyCode::Up => return self.step(-1),
            _ => return Press::Nothing,
        }
        // What is chosen is among those that are shown.
        self.step(0)
    }
}
