//! `quorate restore --list`: the timelines of a backup location, and what each can restore.

use quorate_backup::{BackupError, Catalog, Folder, Period, Point, Repository, rfc3339};
use quorate_store::TimelineId;
use serde_json::{Value, json};

use crate::interaction::JsonStatus;

/// The timelines of a location.
pub(crate) struct Listing {
    location: Repository,
    timelines: Vec<ListedTimeline>,
    /// No timeline replaces all the others.
    needs_choice: bool,
}

struct ListedTimeline {
    id: TimelineId,
    state: TimelineState,
    /// `None` if nothing can be restored.
    catalog: Option<Catalog>,
    warning: Option<String>,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum TimelineState {
    /// It replaces all the others.
    Latest,
    /// Neither it nor some other timeline is replaced.
    Open,
    Replaced,
    Unused,
    NoCopy,
    Unreadable {
        is_replaced: bool,
    },
}

impl Listing {
    pub(crate) fn read(location: Repository) -> Result<Self, BackupError> {
        let folders = location.timelines()?;
        if folders.iter().all(|folder| folder.end().is_none()) && !folders.has_unread_timeline() {
            return Err(BackupError::NoCopy);
        }
        let open: Vec<_> = folders.open().iter().map(|folder| folder.id()).collect();
        let mut timelines = Vec::new();
        for folder in folders.iter() {
            timelines.push(ListedTimeline::read(&location, folder, &open)?);
        }
        Ok(Self { location, timelines, needs_choice: open.len() > 1 })
    }

    /// The periods of all timelines, with headings if there are several.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for ListedTimeline { id, state, catalog, warning } in &self.timelines {
            let heading = format!("timeline {id}{}", state.remark());
            if matches!(state, TimelineState::Unreadable { .. })
                && let Some(error) = warning
            {
                lines.push(format!("{heading} {error}"));
                continue;
            }
            if self.timelines.len() > 1 {
                lines.push(heading);
            }
            if let Some(catalog) = catalog {
                lines.extend(self.location.timeline(*id).describe_periods(catalog));
            }
            lines.extend(warning.iter().map(|warning| format!("warning: {warning}")));
        }
        if self.needs_choice {
            let advice = "No timeline replaces all the others, so a restore needs --timeline.";
            lines.push(advice.to_owned());
        }
        lines
    }

    /// The fields are documented in docs/rescue.md.
    pub(crate) fn json(&self) -> Value {
        let timelines: Vec<_> =
            self.timelines.iter().map(|timeline| timeline.json(&self.location)).collect();
        json!({"status": JsonStatus::Done.code(), "timelines": timelines})
    }
}

impl ListedTimeline {
    fn read(
        location: &Repository,
        folder: &Folder,
        open: &[TimelineId],
    ) -> Result<Self, BackupError> {
        let id = folder.id();
        let state = TimelineState::of(folder, open);
        if let Some(error) = folder.read_error() {
            return Ok(Self { id, state, catalog: None, warning: Some(error.to_owned()) });
        }
        if state == TimelineState::NoCopy {
            let warning = folder.damage().map(|damage| damage.to_string());
            return Ok(Self { id, state, catalog: None, warning });
        }
        let catalog = Some(location.timeline(id).catalog()?);
        let end = folder.check_end().and_then(|()| folder.check_record());
        Ok(Self { id, state, catalog, warning: end.err().map(|error| error.to_string()) })
    }

    fn json(&self, location: &Repository) -> Value {
        let repository = location.timeline(self.id);
        let periods = self.catalog.iter().flat_map(|catalog| repository.periods(catalog));
        json!({
            "id": self.id.to_string(),
            "state": self.state.code(),
            "ranges": periods.map(range).collect::<Vec<_>>(),
            "warning": self.warning,
        })
    }
}

impl TimelineState {
    fn of(folder: &Folder, open: &[TimelineId]) -> Self {
        if folder.read_error().is_some() {
            Self::Unreadable { is_replaced: !open.contains(&folder.id()) }
        } else if folder.end().is_none() {
            Self::NoCopy
        } else if open == [folder.id()] {
            Self::Latest
        } else if open.contains(&folder.id()) {
            Self::Open
        } else if folder.has_data() {
            Self::Replaced
        } else {
            Self::Unused
        }
    }

    /// The end of a timeline's heading.
    fn remark(self) -> &'static str {
        match self {
            Self::Latest => " (the latest):",
            Self::Open => ":",
            Self::Replaced => " (replaced):",
            Self::Unused => " (never used):",
            Self::NoCopy => ": no full copy",
            Self::Unreadable { is_replaced: false } => ": cannot be read:",
            Self::Unreadable { is_replaced: true } => " (replaced): cannot be read:",
        }
    }

    fn code(self) -> &'static str {
        match self {
            Self::Latest => "latest",
            Self::Open => "open",
            Self::Replaced => "replaced",
            Self::Unused => "unused",
            Self::NoCopy => "no_full_copy",
            Self::Unreadable { .. } => "unreadable",
        }
    }
}

fn range(Period { first, last, history }: Period) -> Value {
    let revisions = history.as_ref().ok().filter(|revisions| !revisions.is_empty());
    json!({
        "from": point(&first),
        "to": point(&last),
        "keys_only_from": revisions.map(|revisions| *revisions.start()),
        "warning": history.as_ref().err().map(|error| error.to_string()),
    })
}

fn point(point: &Point) -> Value {
    json!({"revision": point.revision, "time": rfc3339(point.time).to_string()})
}
