//! Predicts the column chunks of Parquet files. A scan reads the same columns in each row group of each file, whereas
//! a filter skips row groups or files, and reads some columns only where a row matches.

use std::{ops::Range, sync::Arc, time::Instant};

use super::{
    Limits, MAX_RUN, MIN_RUN, Name, Predictor,
    column_use::Cursor,
    dataset::{File, total_length},
    plan::Plan,
};
use crate::cache::prefetch::footer::Chunk;

impl Predictor {
    /// Points the dataset's cursor at the last row group that `range` reads, or at the first of a file that it opens.
    pub(super) fn move_cursor(&mut self, name: &Name, range: &Range<u64>, limits: Limits, now: Instant) {
        if let Some(cursor) = (limits.requests > 0).then(|| self.find_cursor(name, range)).flatten()
            && let Some((_, dataset)) = self.entry(name, now)
        {
            dataset.cursor = Some(cursor);
        }
    }

    fn find_cursor(&self, name: &Name, range: &Range<u64>) -> Option<Cursor> {
        let file = self.files.get(name).filter(|file| file.is_opened())?;
        let groups = &file.layout()?.groups;
        let columns = &self.datasets.get(&file.dataset)?.columns;
        let scanned_run = columns.scanned_run() * groups.len();
        let Some((group, column)) = last_read_chunk(file, range) else {
            return (scanned_run >= MIN_RUN).then(|| Cursor {
                name: Arc::clone(name),
                group: 0,
                run: scanned_run,
            });
        };
        let was_read = |file: &File, group: &[Chunk]| {
            group.iter().any(|chunk| chunk.column == column && file.is_read_at(chunk.middle()))
        };
        let in_file = groups[..=group].iter().rev().map(|group| was_read(file, group));
        let earlier_files = self.previous_files(name).map_while(|(_, file)| Some((file, file.layout()?)));
        let earlier = earlier_files
            .flat_map(|(file, layout)| layout.groups.iter().rev().map(move |group| was_read(file, group)));
        let run = in_file.chain(earlier).take(MAX_RUN).take_while(|was_read| *was_read).count();
        // A client that reads several files at once has holes in its run.
        let earlier_run = if run < MIN_RUN { scanned_run } else { columns.scanned_files * groups.len() };
        Some(Cursor { name: Arc::clone(name), group, run: run.max(earlier_run) })
    }

    /// Plans the usual columns of the row group that `range` reads, and of those from the cursor on.
    pub(super) fn plan_columns(&self, name: &Name, range: &Range<u64>, plan: &mut Plan<'_>) -> Option<()> {
        let file = self.files.get(name)?;
        let columns = &plan.dataset.columns;
        if let Some((group, _)) = last_read_chunk(file, range) {
            let ranges = columns.usual_ranges(&file.layout()?.groups[group], file.size);
            plan.open_window(MIN_RUN, total_length(ranges.iter().cloned()));
            ranges.into_iter().try_for_each(|range| plan.add_range(name, file, range));
        }
        let Cursor { name, group, run } = plan.dataset.cursor.as_ref()?;
        let file = self.files.get(name)?;
        let groups = &file.layout()?.groups;
        let group_bytes = total_length(columns.usual_ranges(groups.get(*group)?, file.size));
        let mut window = plan.open_window(*run, group_bytes + plan.dataset.tail_bytes / groups.len() as u64);
        if columns.may_filter() {
            plan.expect_filter();
        }
        let is_in_order = self.previous_files(name).next().is_none_or(|(_, previous)| previous.is_opened());
        let later = self.next_files(name, plan.limits).take_while(|_| is_in_order);
        for (name, file, first) in
            [(name, file, *group)].into_iter().chain(later.map(|(name, file)| (name, file, 0)))
        {
            let Some(layout) = file.layout() else {
                // Until its footer arrives, a file is taken to be like the current one.
                window = window.checked_sub(1)?.saturating_sub(groups.len() - 1);
                plan.add_tail(name, file)?;
                continue;
            };
            for group in &layout.groups[first..] {
                window = window.checked_sub(1)?;
                columns
                    .usual_ranges(group, file.size)
                    .into_iter()
                    .try_for_each(|range| plan.add_range(name, file, range))?;
            }
        }
        Some(())
    }
}

/// Returns the row group and the column of the last chunk that `range` reads. A read of the footer has none,
/// although it may include small chunks.
fn last_read_chunk(file: &File, range: &Range<u64>) -> Option<(usize, u64)> {
    let groups = file.layout().filter(|_| range.end < file.size)?.groups.iter().enumerate();
    groups.rev().find_map(|(index, group)| {
        Some((index, group.iter().rfind(|chunk| range.contains(&chunk.middle()))?.column))
    })
}
