//! The task for work that recurs over hours and weeks: the scrub, and replacing the WAL files. Its progress
//! is in a small file, so that a log that is restarted often gets it done too.

use std::rc::Rc;

use thalweg_io::{BLOCK, Op, OpenMode};

use crate::files::reread::read;
use crate::ids::FileNumber;
use crate::maintain::clock::ClockFile;
use crate::maintain::scrub::scrub_segment;
use crate::maintain::space::Space;
use crate::maintain::wait_for_work;
use crate::planted::{Planted, planted};
use crate::state::segments::{Queue, Segments};
use crate::state::{Core, SegmentState, State};
use crate::wire::Fields;

pub(crate) const SCHEDULE_NAME: &str = "SCHEDULE";
const MAGIC: [u8; 8] = *b"TLWSCH\x00\x01";
/// Progress is stored at most this often, ms, and after a sixteenth of the shortest period at the latest.
const STORE_INTERVAL_MS: u64 = 60_000;
/// The first store comes sooner, in case the program is always killed within that interval.
const FIRST_STORE_MS: u64 = 5000;
/// The most corrupt segments that fit in the file's block. The next pass finds the others again.
const CORRUPT_MAX: usize = 500;

/// Times are wall clock, ms. Source: `docs/internals/format.md`, "The schedule".
#[derive(Clone, Debug, PartialEq, Eq)]
struct Schedule {
    scrub_started_ms: i64,
    /// The current pass has checked the segments before this one.
    scrub_next: FileNumber,
    wal_replaced_ms: i64,
    /// Segments that are corrupt and not repaired yet.
    corrupt: Vec<FileNumber>,
}

impl Schedule {
    fn encode(&self) -> Vec<u8> {
        let count = self.corrupt.len() as u64;
        let fields = [self.scrub_started_ms as u64, self.scrub_next.0, self.wal_replaced_ms as u64, count];
        let fields = fields.into_iter().chain(self.corrupt.iter().map(|file| file.0));
        let mut bytes = Vec::from_iter(MAGIC.into_iter().chain(fields.flat_map(u64::to_le_bytes)));
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Schedule> {
        let mut fields = Fields::new(bytes.strip_prefix(&MAGIC)?);
        let schedule = Schedule {
            scrub_started_ms: fields.i64("scrub_started_ms").ok()?,
            scrub_next: FileNumber(fields.u64("scrub_next").ok()?),
            wal_replaced_ms: fields.i64("wal_replaced_ms").ok()?,
            corrupt: (0..fields.u64("count").ok()?)
                .map(|_| fields.u64("corrupt").ok().map(FileNumber))
                .collect::<Option<_>>()?,
        };
        bytes.starts_with(&schedule.encode()).then_some(schedule)
    }

    fn unchecked<'a>(&self, segments: &'a Segments) -> impl Iterator<Item = &'a SegmentState> + use<'a> {
        segments.range(self.scrub_next).filter(|segment| segment.live_runs > 0)
    }

    /// When the scrub reads its next segment, or ends the pass. It spreads the bytes evenly over the period.
    fn scrub_time_ms(&self, segments: &Segments, period_ms: u64) -> i64 {
        let mut rest = self.unchecked(segments).map(SegmentState::disk_bytes);
        // Each segment is read in the middle of its share of the time.
        let left = rest.next().map_or(0, |next| rest.fold(next / 2, u64::saturating_add));
        let all = segments.totals().disk_bytes.max(left).max(1);
        let elapsed_ms = u128::from(period_ms) * u128::from(all - left) / u128::from(all);
        self.scrub_started_ms.saturating_add_unsigned(elapsed_ms as u64)
    }
}

pub(super) async fn keep_schedule(core: Rc<Core>, mut clock_file: ClockFile) {
    let (opened_ms, mut stored) = (core.reactor.wall_ms(), load(&core).await);
    let mut schedule = stored.clone().unwrap_or(Schedule {
        scrub_started_ms: opened_ms,
        scrub_next: FileNumber(0),
        wal_replaced_ms: opened_ms,
        corrupt: Vec::new(),
    });
    for file in std::mem::take(&mut schedule.corrupt).into_iter().take_while(|_| !core.is_closing()) {
        if scrub_segment(&core, file).await.is_none() {
            core.state_mut().segments.update(file, |segment| segment.is_corrupt = true);
        }
    }
    // Closing may have cut short the check of a segment that is still corrupt.
    let has_rechecked = !core.is_closing() || stored.is_none();
    let (mut stored_at, mut pause_max_ms) = (core.reactor.now(), FIRST_STORE_MS);
    let (mut scrub, mut activity) = (ScrubPace::default(), None);
    while !core.is_stopping() {
        clock_file.store_changes(&core).await;
        let (config, now_ms) = (core.mailbox.maintenance(), core.reactor.wall_ms());
        // The clock may have been set back.
        schedule.scrub_started_ms = schedule.scrub_started_ms.min(now_ms);
        if now_ms.abs_diff(schedule.wal_replaced_ms) >= config.purge_within_ms / 4
            && retire_wal(&core, &mut activity)
        {
            schedule.wal_replaced_ms = now_ms;
        }
        let has_scrubbed = scrub.step(&core, &mut schedule, config.scrub_period_ms).await;
        let periods = [config.purge_within_ms, config.scrub_period_ms].into_iter().filter(|ms| *ms > 0);
        let interval_ms = periods.fold(pause_max_ms, |shortest, ms| shortest.min(ms / 16));
        if core.reactor.now() >= stored_at.plus_us(interval_ms * 1000)
            && store(&core, &schedule, &mut stored).await
        {
            (stored_at, pause_max_ms) = (core.reactor.now(), STORE_INTERVAL_MS);
        }
        if has_scrubbed {
            core.reactor.yield_now().await;
        } else {
            wait_for_work(&core, core.config.segment.check_interval_ms * 1000).await;
        }
    }
    clock_file.store_changes(&core).await;
    if has_rechecked && core.state().halt_error().is_none() {
        store(&core, &schedule, &mut stored).await;
    }
    core.task_ended();
}

/// Returns whether there was any progress to store.
async fn store(core: &Core, schedule: &Schedule, stored: &mut Option<Schedule>) -> bool {
    let progress = durable_progress(&core.state(), schedule, stored.as_ref());
    if stored.as_ref() == Some(&progress) {
        return false;
    }
    // On a full disk the work goes on, and a restart repeats some of it.
    if core.scheduler.write_file(core.dir.join(SCHEDULE_NAME), &progress.encode()).await.is_ok() {
        *stored = Some(progress);
    }
    true
}

/// The progress that a restart may rely on.
fn durable_progress(state: &State, schedule: &Schedule, stored: Option<&Schedule>) -> Schedule {
    // Until the WAL files are gone, a restart must start their replacement again.
    let wal_replaced_ms =
        stored.filter(|_| !state.wal.retiring.is_empty()).unwrap_or(schedule).wal_replaced_ms;
    let corrupt = state.segments.queue(Queue::Corrupt).take(CORRUPT_MAX).map(|it| it.meta.file).collect();
    Schedule { wal_replaced_ms, corrupt, ..*schedule }
}

/// None if the schedule file is missing or unreadable.
async fn load(core: &Core) -> Option<Schedule> {
    Schedule::decode(&read_block(core, SCHEDULE_NAME).await?)
}

/// The first block of a small file of the shard. None if it is missing or unreadable.
pub(super) async fn read_block(core: &Core, name: &str) -> Option<Vec<u8>> {
    let (file, _) = core.reactor.open(core.dir.join(name), OpenMode::Read).await.ok()?;
    let bytes = read(&core.reactor, file, 0, BLOCK).await;
    let _ = core.reactor.run(Op::Close { file }).await;
    Some(bytes.ok()?.to_vec())
}

/// Marks the current WAL files for replacement by new ones, unless the log is unchanged since `last`. Returns
/// whether it marked them.
fn retire_wal(core: &Core, last: &mut Option<u64>) -> bool {
    let activity = Some(core.metrics.borrow().changes());
    // On a full disk, it may be impossible to replace a removed file.
    if activity == *last || Space::measure(core).is_short || planted(Planted::WalNeverReplaced) {
        return false;
    }
    let wal = &mut core.state_mut().wal;
    let used = wal.active.iter().chain(&wal.full).map(|file| file.number);
    (wal.retiring, *last) = (used.chain(wal.spares.iter().map(|spare| spare.number)).collect(), activity);
    core.maintain.notify(usize::MAX);
    true
}

/// After this many steps in a row that could not read a segment, the scrub leaves it to the next pass.
const FAILED_STEPS_MAX: u8 = 3;

#[derive(Default)]
struct ScrubPace {
    /// When to next check whether a scrub step is due, with the period and pass start that this time is based
    /// on. Computing a step's time visits every segment, so it is not done at each check.
    pause: Option<(i64, (u64, i64))>,
    failed_steps: u8,
}

impl ScrubPace {
    /// Checks the next segment, or starts the next pass, if due. Returns whether it checked a segment.
    async fn step(&mut self, core: &Core, schedule: &mut Schedule, period_ms: u64) -> bool {
        let (now_ms, started_ms) = (core.reactor.wall_ms(), schedule.scrub_started_ms);
        let terms = (period_ms, started_ms);
        let is_paused = self.pause.is_some_and(|(until_ms, known)| known == terms && now_ms < until_ms);
        if period_ms == 0 || is_paused || core.is_closing() {
            return false;
        }
        let due_ms = schedule.scrub_time_ms(&core.state().segments, period_ms);
        if now_ms < due_ms {
            // New segments bring the step forward.
            self.pause = Some((due_ms.min(now_ms.saturating_add_unsigned(period_ms / 256)), terms));
            return false;
        }
        let next = schedule.unchecked(&core.state().segments).next().map(|it| it.meta.file);
        match next {
            Some(file) => {
                if scrub_segment(core, file).await.is_none() {
                    self.failed_steps += 1;
                    if self.failed_steps < FAILED_STEPS_MAX {
                        return false;
                    }
                }
                // Closing cuts a check short.
                schedule.scrub_next =
                    if core.is_closing() { file } else { FileNumber(file.0.saturating_add(1)) };
            }
            None => {
                (schedule.scrub_started_ms, schedule.scrub_next) = (now_ms, FileNumber(0));
                refresh_manifest(core).await;
            }
        }
        (self.pause, self.failed_steps) = (None, 0);
        next.is_some()
    }
}

/// Writes the manifest again from memory, which repairs any corruption before the next start needs it.
async fn refresh_manifest(core: &Core) {
    let pair = &mut *core.manifest.lock().await;
    let Some(file) = &mut pair.file else { return };
    if let Err(error) = file.rewrite(&pair.manifest).await {
        core.halt(&format!("rewriting the manifest: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_has_the_documented_bytes() {
        let (scrub_next, corrupt) = (FileNumber(2), vec![FileNumber(4)]);
        let schedule = Schedule { scrub_started_ms: 1, scrub_next, wal_replaced_ms: 3, corrupt };
        let mut bytes = schedule.encode();
        let fields = [8, 16, 24, 32, 40].map(|at| bytes[at]);
        assert_eq!((&bytes[..8], fields, bytes.len()), (&MAGIC[..], [1, 2, 3, 1, 4], 52));
        assert_eq!(Schedule::decode(&bytes), Some(schedule));
        bytes[9] ^= 1;
        assert_eq!(Schedule::decode(&bytes), None);
    }
}
