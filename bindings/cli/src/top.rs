//! `fencelock top`: a live view of holders and waiters.

use std::time::{Duration, Instant};

use fencelock::{Client, LockInfo, Result};
use fencelock_shared::model::ToModel;
use fencelock_shared::{Runtime, runtime};
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Modifier, Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table, TableState, Wrap};
use ratatui::{DefaultTerminal, Frame};

use crate::exit::{CliError, Exit, SUCCESS};
use crate::options::Top;
use crate::output::{self, escape};
use crate::{connect, inspect, time};

const HEADER: [&str; 6] = ["NAME", "WAITING", "LONGEST", "HELD", "HOLDER", "NEXT"];
const COLUMN_SPACING: u16 = 2;
/// The longest delay between a key press and its effect.
const INPUT_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn top(url: &str, options: &Top) -> Result<Exit, CliError> {
    let runtime = Runtime::current()?;
    let client = runtime.block_on(connect::connect(url))?;
    if options.once {
        let mut locks = runtime.block_on(client.list())?;
        sort(&mut locks);
        let text = if options.format.json {
            format!("{}\n", locks.to_json())
        } else {
            plain_table(&locks)
        };
        output::print(&text)?;
        return Ok(Exit::Code(SUCCESS));
    }
    let mut terminal = ratatui::try_init().map_err(|e| {
        CliError::system("top needs a terminal, so add --once to print the table instead", e)
    })?;
    let ended = watch(&mut terminal, runtime, &client, options.every);
    ratatui::restore();
    ended.map_err(|e| CliError::system("the terminal", e))
}

/// Sorts by the longest wait, then by the longest hold.
fn sort(locks: &mut [LockInfo]) {
    locks.sort_by_key(|lock| std::cmp::Reverse((longest_wait(lock), lock.held)));
}

fn longest_wait(lock: &LockInfo) -> Option<Duration> {
    lock.queue.iter().map(|waiter| waiter.waiting).max()
}

fn cells(lock: &LockInfo) -> [String; 6] {
    let shown = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let others = lock.holders.len().saturating_sub(1);
    let more = if others > 0 { format!(" and {others} more") } else { String::new() };
    [
        escape(&lock.name),
        lock.queue.len().to_string(),
        shown(longest_wait(lock).map(time::format)),
        shown(lock.holders.first().and_then(output::held)),
        shown(lock.holders.first().map(|holder| escape(&holder.to_string()) + &more)),
        shown(lock.queue.first().map(|waiter| escape(&waiter.to_string()))),
    ]
}

fn plain_table(locks: &[LockInfo]) -> String {
    let rows: Vec<_> =
        std::iter::once(HEADER.map(str::to_owned)).chain(locks.iter().map(cells)).collect();
    let widths: Vec<_> = widths(&rows);
    let line = |row: &[String; 6]| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| cell.clone() + &" ".repeat(width - display_width(cell)));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

fn widths(rows: &[[String; 6]]) -> Vec<usize> {
    let width = |column: usize| rows.iter().map(|row| display_width(&row[column])).max();
    (0..HEADER.len()).map(|column| width(column).unwrap_or(0)).collect()
}

fn display_width(text: &str) -> usize {
    Line::raw(text).width()
}

/// Narrows the columns to fit a screen: first HOLDER and NEXT, and then NAME. If that isn't enough,
/// drops columns from the right.
fn fit(mut widths: Vec<usize>, screen: usize) -> Vec<usize> {
    let spacing = usize::from(COLUMN_SPACING);
    let is_too_wide = |widths: &[usize]| {
        widths.iter().map(|width| width + spacing).sum::<usize>() > screen + spacing
    };
    for columns in [4..6, 0..1] {
        while is_too_wide(&widths)
            && let Some(widest) = widths[columns.clone()].iter_mut().max()
            && *widest > "HOLDER".len()
        {
            *widest -= 1;
        }
    }
    while is_too_wide(&widths) {
        widths.pop();
    }
    widths
}

/// Cuts the text to a width, and marks the cut.
fn truncate(mut text: String, width: usize) -> String {
    if display_width(&text) <= width {
        return text;
    }
    while display_width(&text) >= width && text.pop().is_some() {}
    text + "…"
}

/// The state of the screen.
#[derive(Default)]
struct TopScreen {
    locks: Vec<LockInfo>,
    /// The error of the last request, if it failed.
    error: Option<String>,
    filter: String,
    is_typing: bool,
    selected: TableState,
    /// The name of the lock whose details fill the screen.
    detail_of: Option<String>,
}

/// The effect of a key press on the main loop.
#[derive(Debug, PartialEq, Eq)]
enum KeyAction {
    Continue,
    Quit,
}

fn watch(
    terminal: &mut DefaultTerminal,
    runtime: &Runtime,
    client: &Client,
    every: Duration,
) -> std::io::Result<Exit> {
    let mut screen = TopScreen::default();
    loop {
        let begun = Instant::now();
        let mut listing = Box::pin(client.list());
        let mut is_listed = false;
        // A slow or unreachable server must not delay a key press.
        while !is_listed || begun.elapsed() < every {
            if !is_listed
                && let Some(found) =
                    runtime.block_on_with_timeout(INPUT_POLL_INTERVAL, listing.as_mut())
            {
                is_listed = true;
                screen.show(found);
            }
            terminal.draw(|frame| screen.draw(frame))?;
            if event::poll(if is_listed { INPUT_POLL_INTERVAL } else { Duration::ZERO })?
                && let Event::Key(key) = event::read()?
                && screen.press(key) == KeyAction::Quit
            {
                return Ok(Exit::Code(SUCCESS));
            }
            if runtime::check_open().is_err() {
                return Ok(Exit::Code(SUCCESS));
            }
        }
    }
}

impl TopScreen {
    fn show(&mut self, found: Result<Vec<LockInfo>>) {
        match found {
            Ok(mut locks) => {
                sort(&mut locks);
                self.locks = locks;
                self.error = None;
            }
            Err(error) => self.error = Some(error.to_string()),
        }
    }

    fn visible(&self) -> Vec<&LockInfo> {
        self.locks.iter().filter(|lock| lock.name.contains(&self.filter)).collect()
    }

    fn press(&mut self, key: KeyEvent) -> KeyAction {
        if key.kind == KeyEventKind::Release {
            return KeyAction::Continue;
        }
        if key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL) {
            return KeyAction::Quit;
        }
        if self.is_typing {
            match key.code {
                KeyCode::Char(c) => self.filter.push(c),
                KeyCode::Backspace => drop(self.filter.pop()),
                KeyCode::Esc => {
                    self.filter.clear();
                    self.is_typing = false;
                }
                _ => self.is_typing = false,
            }
            return KeyAction::Continue;
        }
        match key.code {
            KeyCode::Char('q') => return KeyAction::Quit,
            KeyCode::Char('/') => (self.is_typing, self.detail_of) = (true, None),
            KeyCode::Esc if self.detail_of.is_some() => self.detail_of = None,
            KeyCode::Esc => self.filter.clear(),
            KeyCode::Down | KeyCode::Char('j') => self.selected.select_next(),
            KeyCode::Up | KeyCode::Char('k') => self.selected.select_previous(),
            KeyCode::Enter => {
                let lock = self.visible().get(self.selected.selected().unwrap_or(0)).copied();
                self.detail_of = lock.map(|lock| lock.name.clone());
            }
            _ => {}
        }
        KeyAction::Continue
    }

    fn draw(&mut self, frame: &mut Frame<'_>) {
        let [head, body, foot] =
            Layout::vertical([Constraint::Length(1), Constraint::Min(1), Constraint::Length(1)])
                .areas(frame.area());
        let line = |text| Line::from(truncate(text, head.width.into()));
        frame.render_widget(line(self.summary()).bold(), head);
        match self.detail_of.clone() {
            Some(name) => {
                let lock = self.locks.iter().find(|lock| lock.name == name);
                let free = || format!("{} is free now\n", escape(&name));
                let details = Paragraph::new(lock.map_or_else(free, inspect::text));
                frame.render_widget(details.wrap(Wrap { trim: false }), body);
            }
            None => self.draw_table(frame, body),
        }
        let keys = match &self.error {
            Some(error) => line(escape(error)).red(),
            None if self.is_typing => Line::from(format!("/{}_", escape(&self.filter))),
            None => Line::from("q quit   / filter   ↑↓ Enter details   Esc back").dim(),
        };
        frame.render_widget(keys, foot);
    }

    fn summary(&self) -> String {
        let held = self.locks.iter().filter(|lock| !lock.holders.is_empty()).count();
        let waiting: usize = self.locks.iter().map(|lock| lock.queue.len()).sum();
        let filter = match self.filter.as_str() {
            "" => String::new(),
            filter => format!(", filtered by {:?}", escape(filter)),
        };
        format!("{held} locks held, {waiting} waiting{filter}")
    }

    fn draw_table(&mut self, frame: &mut Frame<'_>, body: ratatui::layout::Rect) {
        let rows: Vec<_> = self.visible().into_iter().map(cells).collect();
        let mut all = vec![HEADER.map(str::to_owned)];
        all.extend(rows.iter().cloned());
        let widths = fit(widths(&all), body.width.into());
        let row = |cells: [String; 6]| {
            Row::new(cells.into_iter().zip(&widths).map(|(cell, width)| truncate(cell, *width)))
        };
        let columns = widths.iter().map(|width| Constraint::Length(*width as u16));
        let table = Table::new(rows.into_iter().map(row), columns)
            .header(
                row(HEADER.map(str::to_owned))
                    .style(Style::new().add_modifier(Modifier::UNDERLINED)),
            )
            .row_highlight_style(Style::new().reversed())
            .column_spacing(COLUMN_SPACING);
        frame.render_stateful_widget(table, body, &mut self.selected);
    }
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    fn press(screen: &mut TopScreen, code: KeyCode) -> KeyAction {
        screen.press(KeyEvent::new(code, KeyModifiers::NONE))
    }

    fn shown(screen: &mut TopScreen) -> String {
        shown_at(screen, 100)
    }

    fn shown_at(screen: &mut TopScreen, width: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, 12)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        terminal.backend().to_string()
    }

    /// Returns a screen with the locks of a real client, because tests can't construct their types.
    fn screen() -> TopScreen {
        use fencelock::blocking::Client;
        let client = Client::connect("memory:").unwrap();
        let (a, b) = (client.lock("orders/1").unwrap(), client.lock("users/2").unwrap());
        let (_held, _also) = (a.acquire().unwrap(), b.acquire().unwrap());
        let waiting = std::thread::spawn(move || drop(b.acquire()));
        while client.inspect("users/2").unwrap().queue.is_empty() {
            std::thread::yield_now();
        }
        let mut screen = TopScreen::default();
        screen.show(client.list());
        client.close();
        waiting.join().unwrap();
        screen
    }

    #[test]
    fn a_name_is_cut_last_and_never_without_a_mark() {
        let mut screen = screen();
        screen.locks[0].name = "product/123456".into();
        screen.locks[0].holders[0].metadata = Some("order-service-7f9c6d5b8-x2k9p".repeat(4));
        screen.locks[0].queue[0].metadata = screen.locks[0].holders[0].metadata.clone();
        for width in 6..=120 {
            let text = shown_at(&mut screen, width);
            let name = text.lines().nth(2).unwrap().split(['"', ' ']).nth(1).unwrap();
            assert!(name == "product/123456" || width < 70 && name.ends_with('…'), "{text}");
        }
        assert_eq!(shown_at(&mut screen, 80).lines().nth(2).unwrap().matches('…').count(), 2);
        assert_eq!(truncate("商品/一二三".into(), 8), "商品/一…");
    }

    #[test]
    fn the_details_show_a_long_name_in_full() {
        let mut screen = screen();
        screen.locks[0].name = "§".repeat(150);
        press(&mut screen, KeyCode::Enter);
        assert_eq!(shown(&mut screen).matches('§').count(), 150);
    }

    #[test]
    fn locks_with_waiters_come_first_and_keys_select_one_lock() {
        let mut screen = screen();
        let text = shown(&mut screen);
        assert!(text.contains("2 locks held, 1 waiting"), "{text}");
        assert!(text.find("users/2") < text.find("orders/1"), "{text}");
        press(&mut screen, KeyCode::Enter);
        assert!(shown(&mut screen).contains("state     held"));
        press(&mut screen, KeyCode::Esc);
        press(&mut screen, KeyCode::Char('/'));
        "ordq"
            .chars()
            .for_each(|c| assert_eq!(press(&mut screen, KeyCode::Char(c)), KeyAction::Continue));
        press(&mut screen, KeyCode::Backspace);
        press(&mut screen, KeyCode::Enter);
        let text = shown(&mut screen);
        assert!(text.contains("orders/1") && !text.contains("users/2"), "{text}");
        assert_eq!(press(&mut screen, KeyCode::Char('q')), KeyAction::Quit);
    }
}
