//! The state of `baton top` and its key bindings. Only [`PollerCommand::Move`] changes the cluster,
//! and it requires a confirmation with "y".

use std::time::Instant;

use ratatui::{crossterm::event::KeyCode, widgets::TableState};

use super::{
    dialog::Dialog,
    poller::{PollerCommand, Update},
};
use baton_api::{
    explain::Explanation,
    health::{GroupHealth, Health},
    status::{GroupStatus, StatusReport},
};
use baton_telemetry::event::Event;

/// The number of rows that PgUp and PgDn move. It is small enough to keep the previous position
/// visible.
const PAGE_ROWS: isize = 10;
/// The number of events that are kept. This is more than the agent keeps of each kind.
const EVENTS_MAX: usize = 1_000;

/// Everything that the screen shows.
#[derive(Debug)]
pub(super) struct State {
    /// The latest status.
    pub status: StatusReport,
    /// The time at which `status` was received.
    pub updated_at: Instant,
    /// The error of the last poll, if it failed.
    pub agent_error: Option<String>,
    /// The recorded events, oldest first.
    pub events: Vec<Event>,
    /// The name of the selected group. Using the name keeps the selection when the rows are
    /// reordered.
    pub selected: Option<String>,
    /// The text that a group's name, owner or VIP must contain.
    pub filter: String,
    /// Whether keys edit `filter`.
    pub editing_filter: bool,
    /// The contents of the lower pane.
    pub pane: Pane,
    /// Whether the arrow keys scroll the lower pane instead of selecting a group.
    pub pane_focused: bool,
    /// The number of lines by which the lower pane is scrolled.
    pub scroll_offset: usize,
    /// The scroll position of the group table.
    pub table: TableState,
    /// The move dialog, if it is open.
    pub dialog: Option<Dialog>,
    /// Whether the help screen is open.
    pub help: bool,
    /// The result of the last move, shown until the next key press.
    pub move_result: Option<Result<String, String>>,
    /// Whether colors are enabled.
    pub color: bool,
}

/// The views of the lower pane.
#[derive(Debug, Default)]
pub(super) enum Pane {
    /// The current problems, and one line for each recent failover.
    #[default]
    Overview,
    /// The explanation of the selected group, or `None` while it is loading.
    Explanation(Option<Result<Box<Explanation>, String>>),
    /// The resources and checks of the selected group.
    Resources,
    /// The failovers and switchovers, phase by phase.
    Failovers,
    /// All other events.
    Events,
}

/// The effect of a key press.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeyAction {
    /// At most the display changes.
    Nothing,
    /// A command must be sent to the poller.
    Send(PollerCommand),
    Quit,
}

impl State {
    pub fn new(status: StatusReport, color: bool) -> Self {
        Self {
            status,
            updated_at: Instant::now(),
            agent_error: None,
            events: Vec::new(),
            selected: None,
            filter: String::new(),
            editing_filter: false,
            pane: Pane::default(),
            pane_focused: false,
            scroll_offset: 0,
            table: TableState::default(),
            dialog: None,
            help: false,
            move_result: None,
            color,
        }
    }

    /// Applies an update from the poller.
    pub fn apply(&mut self, update: Update) {
        match update {
            Update::Status(status) => {
                (self.status, self.updated_at, self.agent_error) = (*status, Instant::now(), None);
            }
            Update::Unreachable(error) => self.agent_error = Some(error),
            Update::Events { reset, events } => {
                if reset {
                    self.events.clear();
                }
                self.events.extend(events);
                self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
            }
            Update::Explanation(result) => {
                // The explanation may belong to a group that is no longer selected.
                let current = result.as_ref().map_or(true, |result| Some(&result.group) == self.selected.as_ref());
                if let Pane::Explanation(shown) = &mut self.pane
                    && current
                {
                    *shown = Some(result);
                }
            }
            Update::MovePreview(request, result) => {
                if let Some(dialog) = &mut self.dialog {
                    dialog.set_preview(&request, result);
                }
            }
            Update::MoveResult(result) => self.move_result = Some(result),
        }
    }

    /// Returns the groups that match the filter, the least healthy first.
    fn groups(&self) -> Vec<(GroupHealth, &GroupStatus)> {
        self.groups_in(&Health::evaluate(&self.status))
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

    /// Returns the index of the selected group in `groups`, or 0 if it is not among them.
    pub fn selected_index(&self, groups: &[(GroupHealth, &GroupStatus)]) -> usize {
        groups.iter().position(|(_, group)| Some(&group.name) == self.selected.as_ref()).unwrap_or(0)
    }

    /// Moves the selection down by `rows`.
    fn move_selection(&mut self, rows: isize) -> KeyAction {
        let groups = self.groups();
        let index = self.selected_index(&groups).saturating_add_signed(rows).min(groups.len().saturating_sub(1));
        self.selected = groups.get(index).map(|(_, group)| group.name.clone());
        self.explain()
    }

    /// Requests the explanation of the selected group, if the pane shows explanations.
    fn explain(&mut self) -> KeyAction {
        let Pane::Explanation(shown) = &mut self.pane else { return KeyAction::Nothing };
        if !matches!(shown, Some(Ok(result)) if Some(&result.group) == self.selected.as_ref()) {
            (*shown, self.scroll_offset) = (None, 0);
        }
        KeyAction::Send(PollerCommand::Explain(self.selected.clone()))
    }

    fn open(&mut self, pane: Pane) -> KeyAction {
        let explained = matches!(self.pane, Pane::Explanation(_));
        (self.pane, self.scroll_offset, self.pane_focused) = (pane, 0, false);
        if matches!(self.pane, Pane::Explanation(_)) {
            return self.move_selection(0);
        }
        if explained { KeyAction::Send(PollerCommand::Explain(None)) } else { KeyAction::Nothing }
    }

    /// Scrolls the lower pane or moves the selection, depending on the focus.
    fn navigate(&mut self, rows: isize) -> KeyAction {
        if !self.pane_focused {
            return self.move_selection(rows);
        }
        // The offset is clamped to the pane's length when it is drawn.
        self.scroll_offset = self.scroll_offset.saturating_add_signed(rows);
        KeyAction::Nothing
    }

    /// Handles a key press.
    pub fn press(&mut self, key: KeyCode) -> KeyAction {
        self.move_result = None;
        if std::mem::take(&mut self.help) {
            return KeyAction::Nothing;
        }
        if let Some(dialog) = self.dialog.take() {
            let (dialog, command) = dialog.press(key);
            self.dialog = dialog;
            return command.map_or(KeyAction::Nothing, KeyAction::Send);
        }
        if self.editing_filter {
            return self.edit_filter(key);
        }
        match key {
            KeyCode::Char('q') => return KeyAction::Quit,
            KeyCode::Esc if !self.filter.is_empty() => self.filter.clear(),
            KeyCode::Esc | KeyCode::Char('o') => return self.open(Pane::Overview),
            KeyCode::Enter | KeyCode::Char('e') => return self.open(Pane::Explanation(None)),
            KeyCode::Char('r') => return self.open(Pane::Resources),
            KeyCode::Char('?') | KeyCode::F(1) => self.help = true,
            KeyCode::Char('f') => return self.open(Pane::Failovers),
            KeyCode::Char('l') => return self.open(Pane::Events),
            KeyCode::Char('/') => self.editing_filter = true,
            KeyCode::Char('m') => {
                let groups = self.groups();
                let group = groups.get(self.selected_index(&groups));
                self.dialog = group.map(|(_, group)| Dialog::new(group, &self.status));
            }
            KeyCode::Tab | KeyCode::BackTab => self.pane_focused = !self.pane_focused,
            KeyCode::Down | KeyCode::Char('j') => return self.navigate(1),
            KeyCode::Up | KeyCode::Char('k') => return self.navigate(-1),
            KeyCode::PageDown | KeyCode::Char(' ') => return self.navigate(PAGE_ROWS),
            KeyCode::PageUp => return self.navigate(-PAGE_ROWS),
            KeyCode::Home | KeyCode::Char('g') => return self.navigate(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => return self.navigate(isize::MAX),
            _ => {}
        }
        KeyAction::Nothing
    }

    /// Handles a key press while the filter is being edited.
    fn edit_filter(&mut self, key: KeyCode) -> KeyAction {
        match key {
            KeyCode::Char(letter) => self.filter.push(letter),
            KeyCode::Backspace => drop(self.filter.pop()),
            KeyCode::Esc => {
                self.filter.clear();
                self.editing_filter = false;
            }
            KeyCode::Enter | KeyCode::Tab => self.editing_filter = false,
            KeyCode::Down => return self.move_selection(1),
            KeyCode::Up => return self.move_selection(-1),
            _ => return KeyAction::Nothing,
        }
        // Keep the selection on a group that matches the filter.
        self.move_selection(0)
    }
}
